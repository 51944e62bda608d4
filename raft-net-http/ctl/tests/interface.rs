//! Pins the command line and the exit codes of `raftctl`.

use std::{io::Read, net::TcpListener, process::Command, thread};

use raft_harness::pins;
use raftctl::commands::command_line;

use crate::support::Nodes;

#[test]
fn subcommands_flags_and_environment_variables_are_pinned() {
    let root = command_line();
    let variables = root.get_arguments().filter_map(|flag| Some((flag.get_long()?, flag.get_env()?)));
    let variables =
        variables.map(|(flag, variable)| format!("raftctl: --{flag} reads {}", variable.display()));
    pins::check("tests/interface.txt", variables.chain(pins::command_line(command_line())));
}

#[test]
fn the_process_returns_each_exit_code() {
    let code = |node: &str, line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
        command.args(["--node", node]).args(line.split(' ')).output().unwrap().status.code()
    };
    let mut nodes = Nodes::start(2, 0);
    assert_eq!(code(&nodes.address(1), "status"), Some(0));
    assert_eq!(code(&nodes.address(1), "member add 3 no-port"), Some(1));
    assert_eq!(code(&nodes.address(1), "unknown"), Some(2));
    nodes.stop(2);
    nodes.wait_until("the node to be missed", |cluster| !cluster.is_healthy);
    assert_eq!(code(&nodes.address(1), "health"), Some(10));

    // This server closes each connection without a response.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || listener.incoming().flatten().for_each(|mut stream| drop(stream.read(&mut [0]))));
    assert_eq!(code(&address, "status"), Some(3));
    assert_eq!(code(&address, "snapshot --group 0"), Some(4));
}
