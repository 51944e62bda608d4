//! Processes with the variables of `kubernetes.yaml` follow the book's steps for scaling.

use std::{collections::BTreeMap, process::Command, time::Duration};

use raft_harness::{Processes, any_program::raftctl, ports, wait_for, wait_until};
use serde_json::Value;

use super::PROGRAM;

const MANIFEST: &str = include_str!("../../../docs/deploy/kubernetes.yaml");
const TIMEOUT: Duration = Duration::from_secs(90);

struct Pods {
    processes: Processes,
    peer_addresses: Vec<String>,
}

impl Pods {
    /// Expands the variables as Kubernetes does, and moves the names, ports and paths to this machine.
    fn variables(&self, pod: usize) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::from([("RAFT_NODE_ID".to_owned(), pod.to_string())]);
        let lines = Vec::from_iter(MANIFEST.lines().map(str::trim));
        let pairs =
            lines.windows(2).map(|it| it[0].strip_prefix("- name: ").zip(it[1].strip_prefix("value: ")));
        for (name, value) in pairs.flatten() {
            let mut value = value.trim_matches('"').to_owned();
            for (known, text) in &variables {
                value = value.replace(&format!("$({known})"), text);
            }
            for node in self.processes.nodes() {
                value = value.replace(&format!("raft-{node}.raft:8001"), &self.peer_addresses[node - 1]);
                value = value.replace(&format!("raft-{node}.raft:7001"), &self.processes.address(node));
            }
            value =
                value.replace("0.0.0.0:8001", &self.peer_addresses[pod - 1].replace("127.0.0.1", "0.0.0.0"));
            variables.insert(name.to_owned(), value.replace("/certs", &self.path("certs")));
        }
        variables
    }

    fn path(&self, name: &str) -> String {
        self.processes.path(name).display().to_string()
    }

    fn start(&mut self, pod: usize) {
        assert!(MANIFEST.contains(&format!("mountPath: /certs/node-{pod},")));
        let mut command = Command::new(PROGRAM);
        command.args(["serve", "--address", &self.processes.address(pod), "--data"]);
        command.arg(self.processes.data(pod)).envs(self.variables(pod));
        // A busy machine must cause no elections, and no load balancer needs time here.
        command.args([
            "--election-timeout-min-ms=1500",
            "--election-timeout-max-ms=2500",
            "--drain-period-ms=0",
        ]);
        self.processes.spawn(pod, command).unwrap();
    }

    /// Repeats a command until it succeeds.
    fn run(&self, command: &str) -> String {
        let certs = self.path("certs/operator");
        let words = Vec::from_iter(["--certs", &certs].into_iter().chain(command.split(' ')));
        wait_for(TIMEOUT, command, || raftctl(&self.processes.address(1), &words).ok())
    }

    fn update(&mut self, pods: usize) {
        for pod in 1..=pods {
            assert_eq!(self.processes.signal(pod, "TERM").code(), Some(0));
            self.start(pod);
            self.run("health");
        }
    }

    fn await_voters(&self, count: usize) {
        wait_until(TIMEOUT, &format!("{count} voters"), || {
            let health: Value = serde_json::from_str(&self.run("health --json")).unwrap();
            let members = &health["members"];
            members["voters"] == Value::from_iter(1..=count) && members["learners"] == Value::Array(vec![])
        });
    }
}

#[test]
fn one_template_scales_from_three_pods_to_five_and_back() {
    let peer_addresses = Vec::from_iter((0..5).map(|_| ports::reserve().to_string()));
    let mut pods = Pods { processes: Processes::new(5), peer_addresses };
    let nodes = (1..=5).map(|node| format!("--node={node}=127.0.0.1"));
    let new = ["raftctl", "certs", "new", "--cluster=1", &pods.path("certs")].map(str::to_owned);
    raftctl::commands::run(new.into_iter().chain(nodes).map(Into::into), &mut Vec::new()).unwrap();
    (1..=3).for_each(|pod| pods.start(pod));
    pods.run("init");
    pods.await_voters(3);

    (4..=5).for_each(|pod| pods.start(pod));
    pods.run("resize 5");
    pods.await_voters(5);

    pods.run("resize 3 --remove 4,5");
    (4..=5).for_each(|pod| pods.processes.kill(pod));
    pods.update(3);
    pods.await_voters(3);
}
