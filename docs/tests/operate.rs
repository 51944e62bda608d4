//! Operates the programs that the guides show, like the example application.

use std::{fs, process::Command};

use raft_harness::any_program::{Cluster, operate};

use crate::programs::program;

#[test]
fn the_bank_can_be_operated() {
    operate(&[program("bank")], false);
}

#[test]
fn the_bank_can_be_operated_with_axum_and_tls() {
    operate(&[program("bank-axum")], true);
}

#[test]
fn the_bank_can_be_operated_with_other_parts() {
    operate(&[program("bank-parts")], false);
}

#[test]
fn the_store_can_be_operated() {
    operate(&[program("store")], false);
}

#[test]
fn the_composed_template_can_be_operated() {
    // This program logs to standard output.
    operate(&["sh", "-c", r#"exec "$0" >&2"#, env!("CARGO_BIN_EXE_composed-seats")], false);
}

#[test]
fn a_program_prints_the_version_of_the_framework() {
    let expected = format!("raft-actor framework {}\n", raft_actor::FRAMEWORK_VERSION);
    // A `Service`, a `ShardedService`, and a program that uses only `Settings`.
    for program in ["counter", "shards", "groups"].map(program) {
        let output = Command::new(program).arg("--version").output().expect("the program can start");
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), expected.as_bytes()), "{program}");
    }
}

#[test]
fn a_service_can_be_a_witness() {
    let script = r#"[ "$RAFT_NODE_ID" = 3 ] && export RAFT_WITNESS=true; exec "$0""#;
    let command = ["sh", "-c", script, program("bank-clients")];
    let mut cluster = Cluster::start_with(&command, false, &[("RAFT_WITNESSES", "3")]);
    assert_eq!(cluster.done(1, &["write", r#"{"Deposit":["anna",42]}"#]), "{\"Ok\":42}\n");
    let status = cluster.done(3, &["status"]);
    assert!(status.contains("witness"), "{status}");
    assert_eq!(cluster.stop(3, "TERM").code(), Some(0));
}

#[test]
fn a_service_with_a_corrupt_log_names_it_and_exits_with_70() {
    let data = tempfile::tempdir().expect("a temporary directory can be created");
    fs::create_dir(data.path().join("raft")).expect("the directory can be created");
    fs::write(data.path().join("raft/META"), [7; 8192]).expect("the file can be written");
    let address = crate::ports::reserve().to_string();
    let output = Command::new(program("counter"))
        .args([
            "--trust-loopback",
            "--node-id",
            "1",
            "--address",
            &address,
            "--members",
            &format!("1={address}"),
            "--data",
        ])
        .arg(data.path())
        .env("RUST_LOG", "another_crate=debug")
        .output()
        .expect("the program can start");
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(70) && log.contains("ERROR") && log.contains("raft/META"), "{log}");
}
