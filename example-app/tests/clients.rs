//! Programs that were made for etcd work with the service. They are in the folder `clients`.
//!
//! `PYTHON` selects the interpreter. There are slower tests in `operations/clients.rs`.

use std::{
    env,
    io::{BufReader, Lines},
    process::{ChildStdout, Command, Stdio},
};

use raft_harness::process::Process;

use super::{PROGRAM, harness::Cluster};

/// A running program. It is killed when it is dropped.
pub(crate) struct Program {
    process: Process,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    /// Starts a program, with the addresses of the cluster instead of ports 7001 to 7003. Panics if Python
    /// cannot import the package.
    pub(crate) fn start(cluster: &Cluster, package: &str, source: &str) -> Program {
        let python = env::var_os("PYTHON").unwrap_or_else(|| "python3".into());
        let import = Command::new(&python).args(["-c", &format!("import {package}")]).output();
        let import = import.unwrap_or_else(|error| panic!("cannot run {}: {error}", python.display()));
        assert!(import.status.success(), "{}", String::from_utf8_lossy(&import.stderr));
        // Replace all ports in one pass, because a new port such as 17002 can contain an old one.
        let mut parts = source.split("700");
        let mut source = parts.next().unwrap_or_default().to_owned();
        for (node, rest) in parts.map(|part| part.split_at(1)) {
            let address = cluster.address(node.parse().expect("the port names a node"));
            source.extend([address.rsplit(':').next().expect("there is a port"), rest]);
        }
        let mut process = Process::spawn(Command::new(python).args(["-c", &source]).stdout(Stdio::piped()))
            .expect("Python can start");
        let lines = process.lines();
        Program { process, lines }
    }

    /// Returns the next line, or `None` after the last one.
    pub(crate) fn next_line(&mut self) -> Option<String> {
        self.lines.next().map(|line| line.expect("the output is text"))
    }

    /// Waits until the program has ended without an error.
    fn succeed(mut self) {
        while self.next_line().is_some() {}
        assert!(self.process.wait().expect("the program is a child process").success());
    }
}

#[test]
#[ignore = "needs Python with etcd3gw"]
fn a_lock_of_etcd3gw_has_one_holder() {
    let cluster = Cluster::started(PROGRAM, 1);
    let start = || Program::start(&cluster, "etcd3gw", include_str!("clients/lock.py"));
    let mut first = start();
    assert_eq!(first.next_line().as_deref(), Some("working"));
    first.process.signal("STOP");
    let mut second = start();
    assert_eq!(second.next_line().as_deref(), Some("another machine has the lock"));
    first.process.signal("CONT");
    assert_eq!(first.next_line().as_deref(), Some("done"));
    first.succeed();
    while second.next_line().expect("the second program works, too") != "working" {}
    second.succeed();
}

#[test]
#[ignore = "needs Python with tooz and etcd3-py"]
fn tooz_and_etcd3_py_work() {
    let cluster = Cluster::started(PROGRAM, 3);
    for (package, source) in [
        ("tooz.drivers.etcd3gw", include_str!("clients/with_tooz.py")),
        ("etcd3", include_str!("clients/with_etcd3_py.py")),
    ] {
        Program::start(&cluster, package, source).succeed();
    }
}
