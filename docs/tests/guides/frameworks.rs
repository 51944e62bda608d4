//! Complete programs that contain a node. Each one runs in its own process.

mod actors;
mod tokio_program;

use std::{
    env,
    error::Error,
    io::{BufRead, BufReader, Read},
    process::{Command, Stdio},
};

/// Runs `program` in a child process that executes only `test`, which must be the calling test. Interrupts
/// the process when it is ready.
fn check(test: &str, program: fn() -> Result<(), Box<dyn Error>>) -> Result<(), Box<dyn Error>> {
    if env::var_os("CHILD_OF_TEST").is_some_and(|parent| parent == test) {
        return program();
    }
    let address = crate::ports::reserve().to_string();
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(env::current_exe()?);
    command
        .args(["--nocapture", "--exact", test])
        .env("CHILD_OF_TEST", test)
        .env("ADDRESS", &address)
        .current_dir(directory.path())
        .stdout(Stdio::piped());
    let mut child = raft_harness::process::Process::spawn(&mut command)?;
    let mut output = BufReader::new(child.stdout.take().expect("the output is piped"));
    let mut line = String::new();
    while !line.ends_with("ready\n") {
        line.clear();
        assert!(output.read_line(&mut line)? > 0, "the program prints `ready`");
    }
    child.signal("INT");
    output.read_to_string(&mut line)?;
    assert!(child.wait()?.success(), "{line}");
    Ok(())
}
