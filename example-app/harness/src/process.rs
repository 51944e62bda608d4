//! A child process, and signals.

use std::{
    io::{self, BufRead, BufReader, Lines},
    ops::{Deref, DerefMut},
    process::{Child, ChildStdout, Command, ExitStatus},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::wait::{INTERVAL, poll};

/// A child process. Dropping this kills it with SIGKILL, and waits until it has exited.
pub struct Process(Child);

impl Process {
    pub fn spawn(command: &mut Command) -> io::Result<Process> {
        let name = command.get_program().display().to_string();
        let explain =
            |error: io::Error| io::Error::new(error.kind(), format!("cannot start {name}: {error}"));
        command.spawn().map(Process).map_err(explain)
    }

    /// Takes the standard output, which must be piped.
    pub fn lines(&mut self) -> Lines<BufReader<ChildStdout>> {
        BufReader::new(self.0.stdout.take().expect("the output is piped")).lines()
    }

    /// Sends a signal by name, and does not wait.
    pub fn signal(&self, name: &str) {
        signal(self.id(), name).expect("the process exists");
    }

    /// Waits until the process exits. Returns `None` if it still runs after `at_most`.
    pub fn exit_within(&mut self, at_most: Duration) -> Option<ExitStatus> {
        poll(at_most, INTERVAL, || self.0.try_wait().expect("the process is a child"))
    }

    /// Waits until the process exits. Panics if this takes longer than `at_most`.
    pub fn wait_for_exit(mut self, at_most: Duration) -> ExitStatus {
        self.exit_within(at_most).unwrap_or_else(|| panic!("the process did not exit within {at_most:?}"))
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a signal such as `TERM` to the process with this id.
pub fn signal(process: u32, name: &str) -> io::Result<()> {
    let signal = match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => panic!("the harness does not know the signal {name}"),
    };
    let process = i32::try_from(process).ok().and_then(Pid::from_raw).expect("a process id is positive");
    Ok(kill_process(process, signal)?)
}
