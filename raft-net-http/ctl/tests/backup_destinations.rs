//! Where a backup goes, and what a failed one leaves behind.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    os::unix::{fs::symlink, process::ExitStatusExt},
    path::Path,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use raft_actor::backup::BackupReader;
use raft_harness::wait_until;
use rustix::process::{Pid, Signal, kill_process};

use crate::{
    mock::{send, serve},
    support::Nodes,
};

fn raftctl(node: &str, directory: &Path, words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.current_dir(directory).args(["--node", node]).args(words.split(' '));
    command
}

fn assert_complete(backup: &[u8]) {
    BackupReader::new(backup).and_then(BackupReader::verify).unwrap();
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

fn begin_backup(header: &[u8], stream: &mut TcpStream) {
    send(stream, "200 OK", "");
    stream.write_all(header).unwrap();
}

#[test]
fn a_backup_goes_to_standard_output_through_links_and_into_pipes() {
    let (nodes, directory) = (Nodes::start(1, 0), tempfile::tempdir().unwrap());
    let (node, directory) = (nodes.address(1), directory.path());
    let succeed = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output
    };
    let command = |words: &str| raftctl(&node, directory, words);

    symlink("/dev/stdout", directory.join("stdout")).unwrap();
    for words in ["backup save -", "backup save stdout"] {
        let output = succeed(&mut command(words));
        assert_complete(&output.stdout);
        assert!(output.stderr.starts_with(b"saved "), "{output:?}");
        succeed(command(words).stdout(File::create(directory.join("out")).unwrap()));
        assert_complete(&fs::read(directory.join("out")).unwrap());
    }
    let both = File::create(directory.join("out")).unwrap();
    let mixed = command("backup save -").stdout(both.try_clone().unwrap()).stderr(both).status().unwrap();
    let printed = fs::read_to_string(directory.join("out")).unwrap();
    assert!(!mixed.success() && printed.contains("it is also standard error"), "{printed}");

    let mut saving = command("backup save -").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let verified = succeed(command("backup verify -").stdin(saving.stdout.take().unwrap()));
    assert!(verified.stdout.starts_with(b"- is complete") && saving.wait().unwrap().success());

    // The first backup creates the target of the links, and the second one replaces it.
    fs::create_dir(directory.join("remote")).unwrap();
    symlink("remote/link", directory.join("latest")).unwrap();
    symlink("backup", directory.join("remote/link")).unwrap();
    for replaced in [false, true] {
        let printed = String::from_utf8(succeed(&mut command("backup save latest")).stdout).unwrap();
        assert_eq!(printed.contains("has replaced"), replaced, "{printed}");
        assert_complete(&fs::read(directory.join("remote/backup")).unwrap());
        fs::write(directory.join("remote/backup"), "old").unwrap();
    }

    succeed(Command::new("mkfifo").arg(directory.join("pipe")));
    thread::scope(|scope| {
        scope.spawn(|| assert_complete(&fs::read(directory.join("pipe")).unwrap()));
        succeed(&mut command("backup save pipe"));
    });
    assert!(["latest", "stdout"].iter().all(|name| directory.join(name).is_symlink()));
    assert_eq!(names(directory), ["latest", "out", "pipe", "remote", "stdout"]);
    assert_eq!(names(&directory.join("remote")), ["backup", "link"]);

    let (_, without_reader) = std::io::pipe().unwrap();
    let output = command("backup save -").stdout(without_reader).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

#[test]
fn a_backup_that_fails_or_is_killed_leaves_nothing_behind() {
    let (nodes, directory) = (Nodes::start(1, 0), tempfile::tempdir().unwrap());
    let (directory, mut header) = (directory.path(), [0; 4096]);
    nodes.operator(1).backup(false).unwrap().read_exact(&mut header).unwrap();
    fs::write(directory.join("earlier"), "earlier").unwrap();
    let assert_unchanged = || {
        assert_eq!(names(directory), ["earlier"]);
        assert_eq!(fs::read(directory.join("earlier")).unwrap(), b"earlier");
    };

    let breaks_off = serve(move |_, stream| begin_backup(&header, stream));
    for words in ["backup save new", "backup save earlier", "backup save -"] {
        let mut command = raftctl(&breaks_off, directory, words);
        if words.ends_with('-') {
            command.stdout(File::options().append(true).open(directory.join("earlier")).unwrap());
        }
        let output = command.output().unwrap();
        assert!(output.stderr.starts_with(b"the backup is incomplete"), "{output:?}");
        assert_unchanged();
    }

    // `raftctl` probes the node only after it has written what has arrived.
    let (probed, probes) = mpsc::channel();
    for signal in [Signal::TERM, Signal::KILL] {
        let probed = probed.clone();
        let hangs = serve(move |request, stream| {
            if request.contains("/livez") {
                let _ = probed.send(signal);
                return;
            }
            begin_backup(&header, stream);
            let _closed = stream.read(&mut [0]);
        });
        let mut child = raftctl(&hangs, directory, "backup save earlier").spawn().unwrap();
        assert!(probes.iter().any(|it| it == signal));
        kill_process(Pid::from_child(&child), signal).unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(signal.as_raw()));
        // Without `O_TMPFILE`, as on macOS, a shell deletes the file after `raftctl` has ended.
        if cfg!(not(target_os = "linux")) {
            wait_until(Duration::from_secs(10), "the partial file to disappear", || {
                names(directory).len() == 1
            });
        }
        assert_unchanged();
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_share_may_refuse_the_fsync_of_a_directory_but_must_not_fail_it() {
    let (nodes, directory) = (Nodes::start(1, 0), tempfile::tempdir().unwrap());
    for (error, succeeds) in [("EINVAL", true), ("EOPNOTSUPP", true), ("EIO", false)] {
        // The file itself gets an fdatasync.
        let strace = raft_harness::strace::strace(&format!("fsync:error={error}"));
        let mut command = Command::new(&strace[0]);
        command.args(&strace[1..]).arg(env!("CARGO_BIN_EXE_raftctl")).current_dir(&directory);
        let output = command.args(["--node", &nodes.address(1), "backup", "save", error]).output().unwrap();
        assert_eq!(output.status.success(), succeeds, "{output:?}");
        assert_complete(&fs::read(directory.path().join(error)).unwrap());
    }
}
