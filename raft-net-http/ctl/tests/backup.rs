//! The commands for backups.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use raft_actor::{
    NodeId,
    backup::{BackupReader, Header},
    internal::backup::Totals,
};

use crate::{run, support::Nodes};

#[test]
fn a_backup_is_saved_checked_and_shown() {
    let mut nodes = Nodes::start(3, 0);
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let path = directory.path().join("queue.backup");
    let file = path.to_str().expect("the path is text");
    let follower = nodes.leader() % 3 + 1;
    let saved =
        run(&nodes.address(follower), &["backup", "save", file]).expect("every node can send a backup");
    assert!(saved.starts_with(&format!("saved {file}: the state of cluster 7 up to entry ")), "{saved}");
    assert!(saved.ends_with(&format!(", from node {follower}, 0 bytes\n")), "{saved}");
    let verified = run("", &["backup", "verify", file]).expect("the backup is complete");
    assert_eq!(
        verified.strip_prefix(&format!("{file} is complete")),
        saved.strip_prefix(&format!("saved {file}"))
    );
    let shown = run("", &["backup", "show", file, "--json"]).expect("the backup can be read");
    assert!(shown.contains(r#""cluster_id":7"#) && shown.contains(r#""voters":[1,2,3]"#), "{shown}");
    assert_eq!(fs::read_dir(&directory).expect("the directory exists").count(), 1, "no other file is left");

    // If the majority is gone, one node is enough for a stale backup.
    nodes.stop(follower);
    let last = (1..=3).find(|id| ![nodes.leader(), follower].contains(id)).expect("there are three nodes");
    nodes.stop(nodes.leader());
    let old = fs::read(&path).expect("the file exists");
    run(&nodes.address(last), &["backup", "save", "--stale", file]).expect("the node has the state");
    assert_ne!(fs::read(&path).expect("the file exists"), old, "the new backup has replaced the old one");

    let mut bytes = fs::read(&path).expect("the file exists");
    bytes.truncate(bytes.len() - 1);
    fs::write(&path, bytes).expect("the file can be written");
    let error = run("", &["backup", "verify", file]).expect_err("the file is damaged");
    assert_eq!(error.to_string(), format!("cannot use {file}: the end of the file is missing"));
    assert_eq!(error.exit_code(), 1);
}

#[test]
fn a_backup_is_private_and_touches_no_other_file() {
    let (nodes, directory) = (Nodes::start(1, 0), tempfile::tempdir().unwrap());
    let [file, other, taken] = ["backup", "backup.part", "taken"].map(|name| directory.path().join(name));
    fs::write(&other, "another backup in progress").unwrap();
    run(&nodes.address(1), &["backup", "save", file.to_str().unwrap()]).unwrap();
    assert_eq!(fs::read_to_string(&other).unwrap(), "another backup in progress");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    fs::create_dir(&taken).unwrap();
    run(&nodes.address(1), &["backup", "save", taken.to_str().unwrap()]).unwrap_err();
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 3, "a failure leaves no temporary file");
}

#[test]
fn a_backup_says_that_it_replaces_a_file_and_never_replaces_a_special_one() {
    let (nodes, directory) = (Nodes::start(1, 0), tempfile::tempdir().unwrap());
    let save = |name: &str, flags: &[&str]| {
        let file = directory.path().join(name);
        run(&nodes.address(1), &[&["backup", "save", file.to_str().unwrap()], flags].concat())
    };
    assert!(save("backup", &["--json"]).unwrap().contains(r#""replaced":false"#));
    assert!(save("backup", &["--json"]).unwrap().contains(r#""replaced":true"#));
    assert!(save("backup", &[]).unwrap().contains("has replaced the earlier file"));
    let _socket = std::os::unix::net::UnixListener::bind(directory.path().join("socket")).unwrap();
    assert!(save("socket", &[]).unwrap_err().to_string().ends_with("it is not a regular file"));
}

#[test]
fn a_newer_backup_or_one_of_another_cluster_is_kept() {
    let (nodes, directory) = (Nodes::start(1, 0), tempfile::tempdir().unwrap());
    let file = directory.path().join("backup");
    let save = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
        let output =
            command.args(["--node", &nodes.address(1), "backup", "save"]).arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let changes: [fn(&mut Header); 4] = [
        |it| it.snapshot.last.index.0 += 100,
        |it| it.cluster_id.0 += 1,
        |it| *it.snapshot.membership = it.snapshot.membership.clone().with_genesis(9),
        |it| *it.snapshot.membership = it.snapshot.membership.clone().with_incarnation(NodeId(1), 9),
    ];
    save();
    for (number, change) in (1..).zip(changes) {
        let mut header = BackupReader::new(fs::File::open(&file).unwrap()).unwrap().header().clone();
        change(&mut header);
        let footer = Totals::default().footer().encode(header.snapshot.id);
        let old = [header.encode().unwrap(), footer.to_vec()].concat();
        fs::write(&file, &old).unwrap();
        let (warning, kept) = (save(), format!("backup.kept-{number}"));
        assert!(warning.contains(&kept), "{kept}: {warning}");
        assert_eq!(fs::read(directory.path().join(kept)).unwrap(), old);
    }
    save();
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 5, "a superseded backup is replaced");
}
