//! `raftctl dev`, with a placeholder instead of a node.

use std::{
    env,
    io::{self, BufReader, Lines},
    process::{self, ChildStdout, Command, Stdio},
    thread,
    time::Duration,
};

use raft_harness::{
    ports::reserve_consecutive,
    process::{Process, signal},
};
use tokio::signal::unix::{self, SignalKind};

/// Returns the command line of a placeholder: this executable, which runs only the test below.
pub(crate) fn placeholder() -> Vec<String> {
    let program = env::current_exe().unwrap().display().to_string();
    let test = "dev::any_program_runs_as_a_cluster_and_is_restarted";
    [&program, "--nocapture", "--exact", test, "{node}"].map(str::to_owned).into()
}

/// Prints the role of the node. Exits with 0 after SIGTERM, and with 1 when the supervisor has exited.
fn run_placeholder() -> ! {
    thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        process::exit(1);
    });
    actix_web::rt::System::new().block_on(async {
        let mut terminate = unix::signal(SignalKind::terminate()).unwrap();
        let [id, address, members] =
            ["RAFT_NODE_ID", "RAFT_ADDRESS", "RAFT_MEMBERS"].map(|it| env::var(it).unwrap());
        // One write keeps the line apart from those of the other nodes.
        let role = format!("{id} {} {address} {members}\n", env::args().next_back().unwrap());
        print!("{role}");
        // With `--no-restart`, the timeout ends a test that waits for a line in vain.
        let _ = actix_web::rt::time::timeout(Duration::from_secs(60), terminate.recv()).await;
    });
    process::exit(0)
}

struct Supervisor {
    process: Process,
    port: u16,
    output: Lines<BufReader<ChildStdout>>,
    directory: tempfile::TempDir,
}

impl Supervisor {
    fn start(program: &[String]) -> Supervisor {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let port = reserve_consecutive(2).port();
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
        command.args(["dev", "--nodes", "2", "--port", &port.to_string(), "--logs", "--data"]);
        command.arg(directory.path()).arg("--").args(program).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command).expect("the program can start");
        Supervisor { output: process.lines(), process, port, directory }
    }

    /// Reads lines until each of `expected` was part of one. Their order does not matter, because the nodes
    /// and the supervisor print at the same time. Returns the line with the first of `expected`.
    fn read_until(&mut self, expected: &[&str]) -> String {
        let mut lines = Vec::new();
        let has = |lines: &[String], words: &str| lines.iter().any(|line| line.contains(words));
        while !expected.iter().all(|words| has(&lines, words)) {
            let line = self.output.next().unwrap_or_else(|| panic!("no {expected:?} in {lines:?}"));
            lines.push(line.expect("the output is text"));
        }
        lines.into_iter().find(|line| line.contains(expected[0])).unwrap_or_default()
    }
}

#[test]
fn any_program_runs_as_a_cluster_and_is_restarted() {
    if env::var_os("RAFT_EXIT_WITH_PARENT").is_some() {
        run_placeholder();
    }
    let mut supervisor = Supervisor::start(&placeholder());
    let [one, two] = [0, 1].map(|offset| format!("127.0.0.1:{}", supervisor.port + offset));
    let role = &format!("2 2 {two} 1={one},2={two}");
    let line = supervisor.read_until(&["node 2 is process ", role]);
    let process = line.split(' ').nth(4).expect("the line names the process");
    let directory = supervisor.directory.path().join("node2").metadata().expect("the directory exists");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&directory) & 0o777, 0o700);
    signal(process.parse().expect("the id is a number"), "KILL").expect("the node runs");
    supervisor.read_until(&["node 2 was restarted", role]);
    supervisor.process.signal("TERM");
    supervisor.read_until(&["node 2: stopped cleanly"]);
    assert!(supervisor.process.wait().expect("the process ends").success());
}

#[test]
fn the_output_of_a_build_and_a_refusal_to_start_show_once_and_nothing_restarts() {
    let data = tempfile::tempdir().unwrap();
    let script = "echo '   Compiling seats' >&2; echo '2027-01-01T00:00:00Z  INFO starting' >&2; \
        echo '2027-01-01T00:00:00Z ERROR cannot start: the table was renamed' >&2; exit 1";
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.args(["dev", "--nodes", "2", "--port", &reserve_consecutive(2).port().to_string(), "--data"]);
    let output = command.arg(data.path()).args(["--", "sh", "-c", script]).output().unwrap();
    let [printed, error] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    let counts = ["Compiling seats", "INFO", "the table was renamed", "so it is not restarted"];
    assert_eq!(counts.map(|words| printed.matches(words).count()), [1, 0, 2, 2], "{printed}");
    assert!(output.status.code() == Some(1) && error.contains("--fresh"), "{error}");
}

#[test]
fn a_program_that_does_not_exist_is_an_error() {
    let mut supervisor = Supervisor::start(&["/nonexistent".to_owned()]);
    assert_eq!(supervisor.process.wait().expect("the process ends").code(), Some(1));
}

#[test]
fn a_fresh_start_deletes_everything_but_lost_and_found() {
    let data = tempfile::tempdir().unwrap();
    let log = data.path().join("node1/raft");
    std::fs::create_dir_all(log.join("lost+found")).unwrap();
    std::fs::write(log.join("META"), "old").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.args(["dev", "--nodes", "1", "--fresh", "--no-restart", "--data"]).arg(data.path());
    command.args(["--port", &crate::ports::reserve().port().to_string()]);
    command.args(["--", env!("CARGO_BIN_EXE_raftctl"), "--version"]).output().unwrap();
    assert!(log.join("lost+found").exists() && !log.join("META").exists());
}

#[test]
fn a_fresh_start_deletes_nothing_while_a_node_runs() {
    let data = tempfile::tempdir().unwrap();
    let locks = ["node1/raft/LOCK", "node2/raft/LOCK"].map(|it| data.path().join(it));
    let [_, running] = locks.each_ref().map(|path| {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::File::create(path).unwrap()
    });
    running.lock().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.args(["dev", "--nodes", "2", "--fresh", "--no-restart", "--data"]).arg(data.path());
    command.args(["--port", &reserve_consecutive(2).port().to_string()]);
    let output = command.args(["--", env!("CARGO_BIN_EXE_raftctl"), "--version"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("node2 while its node runs"), "{output:?}");
    assert!(output.status.code() == Some(1) && locks.iter().all(|it| it.exists()));
}
