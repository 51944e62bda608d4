//! What the library changes for the whole process: the panic hook, and SIGHUP.

use std::{
    env,
    io::{Write, pipe},
    panic,
    process::{self, Command, Stdio},
    thread,
};

use raft_harness::process::Process;
use raft_net_http::{LogWriter, run::catch_sighup};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use crate::support::PATIENCE;

/// If this variable is set, the test below is the child process.
const CASE: &str = "PANIC_CASE";

fn panic_in_a_thread(case: &str) -> ! {
    if case == "own hook" {
        panic::set_hook(Box::new(|_| eprintln!("the program's hook")));
    }
    let mut log = LogWriter::stderr();
    if case == "full pipe" {
        log.write_all(&[b'\n'; 1 << 20]).unwrap();
        LogWriter::drain();
    }
    log.write_all(b"the last line\n").unwrap();
    assert!(thread::spawn(|| panic!("on purpose")).join().is_err());
    process::exit(42)
}

#[test]
fn a_panic_is_reported_and_never_hangs() {
    if let Ok(case) = env::var(CASE) {
        panic_in_a_thread(&case);
    }
    let child = |case: &str| {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "process::a_panic_is_reported_and_never_hangs", "--nocapture"]);
        command.env(CASE, case).stdout(Stdio::null());
        command
    };
    for (case, expected) in [("default hook", "on purpose"), ("own hook", "the program's hook")] {
        let log = String::from_utf8(child(case).output().unwrap().stderr).unwrap();
        assert!(log.contains("the last line") && log.contains(expected), "{case}: {log}");
    }

    let (_reader, writer) = pipe().unwrap();
    let blocked = Process::spawn(child("full pipe").stderr(writer)).unwrap();
    assert_eq!(blocked.wait_for_exit(PATIENCE).code(), Some(42));
}

#[tokio::test]
async fn a_program_still_receives_sighup() {
    let mut own = signal(SignalKind::hangup()).unwrap();
    catch_sighup();
    raft_harness::process::signal(process::id(), "HUP").unwrap();
    assert_eq!(timeout(PATIENCE, own.recv()).await, Ok(Some(())));
}
