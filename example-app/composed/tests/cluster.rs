//! Real processes of the example, which the tests operate with `raftctl`.

use std::{collections::BTreeMap, fs, process::Command, time::Duration};

use raft_harness::{Processes, any_program::raftctl, http, poll, ports, wait_for, wait_until};

/// Only a test that fails waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// Three nodes, and a fourth that can join.
pub struct Cluster {
    pub processes: Processes,
    pub grpc: Vec<String>,
    witness: Option<usize>,
}

impl Cluster {
    /// Creates the cluster, and waits until it is healthy.
    pub fn create(witness: Option<usize>) -> Cluster {
        let grpc = (0..4).map(|_| ports::reserve().to_string()).collect();
        let mut cluster = Cluster { processes: Processes::new(4), grpc, witness };
        (1..=3).for_each(|node| cluster.start(node));
        let run = |command| raftctl(&cluster.processes.address(1), &[command]).is_ok();
        // After a timeout, the cluster may exist nevertheless.
        wait_until(TIMEOUT, "a new cluster", || run("init") || run("health"));
        cluster.wait_for_health(1);
        cluster
    }

    /// The first three nodes never have the addresses of the fourth in their settings.
    pub fn start(&mut self, node: usize) {
        let known = node.max(3);
        let members = Vec::from_iter((1..=known).map(|id| format!("{id}={}", self.grpc[id - 1])));
        let mut command = Command::new(env!("CARGO_BIN_EXE_composed"));
        command
            .env("RAFT_NODE_ID", node.to_string())
            .env("RAFT_TRUST_LOOPBACK", "true")
            .env("RAFT_DATA", self.processes.data(node))
            .env("RAFT_ADDRESS", self.processes.address(node))
            .env("RAFT_MEMBERS", members.join(","))
            .env("RAFT_CLIENT_ADDRESSES", self.processes.members(known))
            // With the default timeouts, a busy machine causes elections.
            .env("RAFT_ELECTION_TIMEOUT_MIN_MS", "1500")
            .env("RAFT_ELECTION_TIMEOUT_MAX_MS", "2500")
            // A node that misses a few writes needs a snapshot, which has several chunks.
            .env("RAFT_SNAPSHOT_ENTRIES", "40")
            .env("RAFT_TRAILING_ENTRIES", "5")
            .env("RAFT_SNAPSHOT_CHUNK_BYTES", "1000");
        if let Some(witness) = self.witness {
            command.env("RAFT_WITNESSES", witness.to_string());
            command.env("RAFT_WITNESS", (node == witness).to_string());
        }
        self.processes.spawn(node, command).expect("the program starts");
    }

    /// Repeats a command of `raftctl` until it succeeds, because an election can fail any command.
    #[track_caller]
    pub fn eventually(&self, node: usize, arguments: &[&str]) -> String {
        let run = || raftctl(&self.processes.address(node), arguments);
        let output = poll(TIMEOUT, Duration::from_millis(200), || run().ok());
        output.map_or_else(run, Ok).unwrap_or_else(|error| panic!("raftctl {arguments:?}: {error}"))
    }

    #[track_caller]
    pub fn wait_for_health(&self, node: usize) {
        let summary = self.eventually(node, &["health"]);
        assert!(summary.contains("can lose one node"), "{summary}");
    }

    /// Waits until health fails, and names the node that is down.
    #[track_caller]
    pub fn wait_for_outage(&self, node: usize, down: usize) {
        let (address, mut output) = (self.processes.address(node), Vec::new());
        let found = poll(TIMEOUT, Duration::from_millis(200), || {
            output.clear();
            let arguments = ["raftctl", "--node", &address, "health"].map(Into::into);
            let code = raftctl::commands::run(arguments, &mut output).err()?.exit_code();
            let is_named =
                String::from_utf8_lossy(&output).contains(&format!("Node {down} does not respond"));
            (code == 10 && is_named).then_some(())
        });
        assert!(
            found.is_some(),
            "health hides that node {down} is down: {}",
            String::from_utf8_lossy(&output)
        );
    }

    /// Asks the application's actor.
    pub fn leader(&self, node: usize) -> usize {
        let address = self.processes.address(node);
        wait_for(TIMEOUT, "a leader", || request("GET", &address, "/leader", "")?.parse().ok())
    }

    /// Repeats a write with its key until the node acknowledges it.
    pub fn write(&self, node: usize, method: &str, name: &str, key: &str) -> u64 {
        let (address, path) = (self.processes.address(node), format!("/counters/{name}"));
        wait_for(TIMEOUT, "a write", || request(method, &address, &path, key)).parse().unwrap()
    }

    /// Increments a counter from `from` to `to`.
    pub fn count(&self, node: usize, name: &str, from: u64, to: u64) {
        for value in from + 1..=to {
            assert_eq!(self.write(node, "POST", name, &format!("{name}-{value}")), value);
        }
    }

    /// Reads the state of this node, with a linearizable read.
    pub fn counters(&self, node: usize) -> BTreeMap<String, u64> {
        let address = self.processes.address(node);
        serde_json::from_str(&wait_for(TIMEOUT, "a read", || request("GET", &address, "/counters", "")))
            .unwrap()
    }

    /// Returns the names of the node's files that contain `text`.
    pub fn files_with(&self, node: usize, text: &str) -> Vec<String> {
        let files = fs::read_dir(self.processes.data(node)).unwrap().map(Result::unwrap);
        let has_text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(text);
        let found = files.filter(|file| has_text(fs::read(file.path()).expect("there is no directory")));
        let mut names = Vec::from_iter(found.map(|file| file.file_name().display().to_string()));
        names.sort();
        names
    }
}

/// Returns the body of a successful response.
pub fn request(method: &str, address: &str, path: &str, key: &str) -> Option<String> {
    let (agent, url) = (http::agent(Duration::from_secs(3)), format!("http://{address}{path}"));
    let response = match method {
        "POST" => agent.post(url).header("Idempotency-Key", key).send_empty(),
        "DELETE" => agent.delete(url).header("Idempotency-Key", key).call(),
        _ => agent.get(url).call(),
    };
    response.ok().filter(|it| it.status().is_success())?.body_mut().read_to_string().ok()
}
