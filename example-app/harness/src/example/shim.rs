//! Loads `shim.c` into a node, to simulate DNS, a late network interface, a wrong clock, a lack of
//! threads, and actors that hang.

use std::{fs, path::PathBuf, process::Command, time::Duration};

use serde_json::json;

use super::{Cluster, agent, wait_until};

pub struct Shim(PathBuf);

impl Shim {
    /// Takes effect at the next start of the node.
    pub fn install(cluster: &mut Cluster, node: usize) -> Shim {
        let directory = cluster.data(node).with_extension("shim");
        let (source, library) = (directory.join("shim.c"), directory.join("shim.so"));
        fs::create_dir(&directory).unwrap();
        fs::write(&source, include_str!("shim.c")).unwrap();
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .arg("-ldl")
            .status();
        assert!(built.expect("a C compiler is installed").success());
        let variables = [("LD_PRELOAD", &library), ("SHIM_DIRECTORY", &directory)];
        cluster
            .variables
            .insert(node, variables.map(|(name, path)| (name, path.display().to_string())).into());
        Shim(directory)
    }

    /// Sets all DNS records, as lines of `NAME ADDRESS DELAY_MS`.
    pub fn set_names(&self, lines: &str) {
        fs::write(self.0.join("new-names"), lines).unwrap();
        fs::rename(self.0.join("new-names"), self.0.join("names")).unwrap();
    }

    /// Makes `bind` fail as if no network interface had the address.
    pub fn remove_address(&self) {
        fs::write(self.0.join("no-address"), "").unwrap();
    }

    pub fn assign_address(&self) {
        fs::remove_file(self.0.join("no-address")).unwrap();
    }

    /// Sets the wall clock ahead by an hour.
    pub fn advance_clock(&self) {
        fs::write(self.0.join("fast-clock"), "").unwrap();
    }

    pub fn correct_clock(&self) {
        fs::remove_file(self.0.join("fast-clock")).unwrap();
    }

    /// Refuses new threads once the process has started `count`, including those that have ended.
    pub fn limit_threads(&self, count: usize) {
        fs::write(self.0.join("threads"), count.to_string()).unwrap();
    }

    pub fn allow_threads(&self) {
        fs::remove_file(self.0.join("threads")).unwrap();
    }

    /// Blocks the actors of node 1 for good.
    pub fn block_actors(&self, cluster: &Cluster) {
        fs::write(self.0.join("blocked"), "").unwrap();
        let (agent, url) =
            (agent(Duration::from_secs(2)), format!("http://{}/v3/kv/put", cluster.address(1)));
        wait_until(Duration::from_secs(60), "the node to block", || {
            !agent
                .post(&url)
                .send_json(json!({ "key": "YQ==" }))
                .is_ok_and(|response| response.status() == 200)
        });
    }
}
