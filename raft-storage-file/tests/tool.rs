//! Runs the command `raft-storage` as a process on real directories.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use raft_actor::{
    entry::{Entry, Payload},
    membership::Membership,
    storage::{LogStorage, SnapshotStorage, StorageError},
    types::{LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::suite::snapshot_storage::describe;
use raft_storage_file::{
    FileLog, FileSnapshots, Identity,
    disk::{Disk, RealDisk},
};

use crate::support::{IDENTITY, append, block_on, command, options, vote};

/// Creates a node's directory with a snapshot and a log of two segments, as a crash leaves it before the mark
/// is written.
fn node() -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let (open, node) = (folder.path().join("open"), folder.path().join("node"));
    let mut log = FileLog::open_with(open.join("raft"), IDENTITY, options()).unwrap();
    block_on(log.recover()).unwrap();
    block_on(log.write(&[vote(1, 3)])).unwrap();
    for index in 1..=6 {
        block_on(log.write(&[append(vec![command(index, 1, 5001)])])).unwrap();
    }
    let snapshots = FileSnapshots::open(open.join("snapshots"), IDENTITY).unwrap();
    block_on(snapshots.recover()).unwrap();
    let written = snapshots.write(describe(9, 2, 0), Box::new(|writer| writer.write_all(&[1; 1000])));
    block_on(written).unwrap();
    copy(&open, &node);
    (folder, node)
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

fn segments(node: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        fs::read_dir(node.join("raft/log")).unwrap().map(|entry| entry.unwrap().path()).collect();
    all.sort();
    all
}

/// Overwrites part of a file, beginning at `offset`.
fn change(path: &Path, offset: usize, bytes: &[u8]) {
    let mut content = fs::read(path).unwrap();
    content[offset..offset + bytes.len()].copy_from_slice(bytes);
    fs::write(path, content).unwrap();
}

/// Returns the path of the last segment and the offset of its last frame. Every frame has two blocks.
fn last_frame(node: &Path) -> (PathBuf, usize) {
    let last = segments(node).pop().unwrap();
    let content = fs::read(&last).unwrap();
    let end = (4096..content.len()).step_by(4096).find(|at| content[*at] == 0).unwrap();
    (last, end - 8192)
}

fn run(arguments: &[&str], folder: &Path) -> Output {
    Command::new(env!("CARGO_BIN_EXE_raft-storage")).args(arguments).arg(folder).output().unwrap()
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// Returns all files below a directory with their content, except LOCK, which contains a process id.
fn content(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(content(&path));
        } else if !path.ends_with("LOCK") {
            all.push((path.clone(), fs::read(path).unwrap()));
        }
    }
    all.sort();
    all
}

#[test]
fn list_verify_and_dump_show_a_valid_directory_and_change_nothing() {
    let (_folder, node) = node();
    let before = content(&node);
    let listed = run(&["list"], &node);
    let text = text_of(&listed);
    for what in [
        "node 3 of cluster 7",
        "term 1, vote for node 3",
        "entries after 0@0 up to 6@1",
        "00000000000000000001-0000000000000001.seg  32768 bytes, 3 frames, 3 entries, sealed",
        "3 frames, 3 entries, open",
        "up to 2@",
        "  valid\n",
    ] {
        assert!(text.contains(what), "the output contains {what:?}:\n{text}");
    }
    let verified = run(&["verify"], &node);
    assert_eq!(verified.status.code(), Some(0), "{}", text_of(&verified));
    assert_eq!(text_of(&run(&["verify", "--json"], &node)), "{\"is\":\"valid\"}\n");
    let dumped = text_of(&run(&["dump"], &node));
    assert!(dumped.contains("4096: frame 1, append, 1 entries from 1 on"), "{dumped}");
    let dumped = text_of(&run(&["dump", "--json"], &node));
    assert_eq!(dumped.lines().filter(|line| line.starts_with("{\"is\":\"frame\"")).count(), 6);
    assert_eq!(dumped.lines().filter(|line| line.contains("\"kind\":\"command\"")).count(), 6);
    let listed = text_of(&run(&["list", "--json"], &node));
    assert!(listed.contains("\"hard_state\":{\"term\":1,\"voted_for\":3,\"fence\":null}"), "{listed}");
    assert!(content(&node) == before, "the command changes no file");
}

#[test]
fn a_node_names_the_tool_while_that_reads_its_directory() {
    let (_folder, node) = node();
    let _held = RealDisk.lock_read_only(&node.join("raft/LOCK")).unwrap();
    let error = FileLog::open(node.join("raft"), IDENTITY).unwrap_err().to_string();
    assert!(error.contains("in use by process raft-storage"), "{error}");
}

#[test]
fn an_incomplete_last_write_is_shown_and_removed_when_the_log_opens() {
    let (_folder, node) = node();
    let (file, offset) = last_frame(&node);
    change(&file, offset + 4096, &[0; 512]);
    let before = content(&node);
    let verified = run(&["verify"], &node);
    assert_eq!(verified.status.code(), Some(1), "{}", text_of(&verified));
    let text = text_of(&verified);
    assert!(
        text.contains(&format!("unfinished last write: {} at offset {offset}", file.display())),
        "{text}"
    );
    let json = text_of(&run(&["verify", "--json"], &node));
    assert!(json.starts_with("{\"is\":\"torn\"") && json.contains(&format!("\"offset\":{offset}")), "{json}");
    assert!(content(&node) == before, "the command changes no file");
    let mut log = FileLog::open(node.join("raft"), IDENTITY).unwrap();
    assert_eq!(block_on(log.recover()).unwrap().last().index, LogIndex(5));
}

#[test]
fn damage_is_shown_with_the_lost_entries_and_the_directory_can_be_set_aside() {
    let (_folder, node) = node();
    let file = segments(&node).remove(0);
    change(&file, 4096 + 8192 + 5000, &[0x77; 3]);
    let before = content(&node);
    let verified = run(&["verify"], &node);
    assert_eq!(verified.status.code(), Some(2), "{}", text_of(&verified));
    let text = text_of(&verified);
    assert!(text.contains(&format!("damaged: {} at offset 12288", file.display())), "{text}");
    assert!(text.contains("entry 2@1 does not match its checksum"), "{text}");
    let listed = text_of(&run(&["list"], &node));
    assert!(listed.contains("entries 2 to 2 may be lost"), "{listed}");
    assert_eq!(run(&["dump"], &node).status.code(), Some(2));
    let dry_run = run(&["set-aside"], &node);
    assert!(text_of(&dry_run).contains("nothing was changed"), "{}", text_of(&dry_run));
    assert!(content(&node) == before, "the command changes no file");

    let aside = node.with_file_name("node.set-aside-1");
    let done = run(&["set-aside", "--yes"], &node);
    assert_eq!(done.status.code(), Some(0), "{}", text_of(&done));
    let kept: Vec<Vec<u8>> = content(&aside).into_iter().map(|(_, bytes)| bytes).collect();
    assert!(kept == before.into_iter().map(|(_, bytes)| bytes).collect::<Vec<_>>(), "all files are kept");
    // The old node id is rejected, because this node has lost its votes. A new node id starts with an empty
    // log.
    match FileLog::open(node.join("raft"), IDENTITY) {
        Err(StorageError::Refused(reason)) => {
            assert!(reason.contains("node 3 of cluster 7 has lost its data"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    let another = Identity { node_id: NodeId(4), ..IDENTITY };
    let mut log = FileLog::open(node.join("raft"), another).unwrap();
    assert!(block_on(log.recover()).unwrap().is_new());
    drop(log);
    drop(FileLog::open(node.join("raft"), another).unwrap());
}

#[test]
fn set_aside_warns_if_the_owner_cannot_be_read() {
    let (_folder, node) = node();
    fs::remove_file(node.join("raft/META")).unwrap();
    let verified = run(&["verify"], &node);
    assert_eq!(verified.status.code(), Some(2), "{}", text_of(&verified));
    let done = run(&["set-aside", "--yes"], &node);
    assert!(text_of(&done).contains("the old node id cannot be read"), "{}", text_of(&done));
    assert!(!node.exists());
}

#[test]
fn a_directory_without_damage_is_not_set_aside() {
    let (_folder, node) = node();
    let (file, offset) = last_frame(&node);
    for torn in [false, true] {
        if torn {
            change(&file, offset + 4096, &[0; 512]);
        }
        let rejected = run(&["set-aside", "--yes"], &node);
        assert_eq!(rejected.status.code(), Some(3), "{}", text_of(&rejected));
        assert!(text_of(&rejected).contains("nothing is damaged"), "{}", text_of(&rejected));
    }
    assert!(node.join("raft/META").exists());
}

#[test]
fn a_directory_in_use_and_a_directory_without_a_log_are_rejected() {
    let (folder, _) = node();
    let log = FileLog::open(folder.path().join("open/raft"), IDENTITY).unwrap();
    let rejected = run(&["verify"], &folder.path().join("open"));
    assert_eq!(rejected.status.code(), Some(3));
    let reason = format!("in use by process {}", std::process::id());
    assert!(text_of(&rejected).contains(&reason), "{}", text_of(&rejected));
    drop(log);
    let strange = folder.path().join("strange");
    fs::create_dir(&strange).unwrap();
    fs::write(strange.join("holiday.jpg"), b"beach").unwrap();
    for command in ["list", "verify", "dump", "set-aside"] {
        let rejected = run(&[command], &strange);
        assert_eq!(rejected.status.code(), Some(3));
        assert!(
            text_of(&rejected).contains("contains neither a log nor snapshots"),
            "{}",
            text_of(&rejected)
        );
    }
    assert_eq!(fs::read_dir(&strange).unwrap().count(), 1);
    assert_eq!(run(&["verify"], &folder.path().join("nowhere")).status.code(), Some(3));
}

#[test]
fn a_damaged_snapshot_is_shown() {
    let (_folder, node) = node();
    let snapshot = fs::read_dir(node.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    change(&snapshot, 4096 + 500, &[9]);
    let verified = run(&["verify"], &node);
    assert_eq!(verified.status.code(), Some(2));
    let reason = format!("damaged: {} at offset 4096: chunk 0", snapshot.display());
    assert!(text_of(&verified).contains(&reason), "{}", text_of(&verified));
}

#[test]
fn repair_shows_what_it_would_do_and_then_does_it() {
    let (_folder, node) = node();
    let damaged = segments(&node).pop().unwrap();
    change(&damaged, 4096 + 200, &[0xee; 8]);
    assert_eq!(run(&["verify"], &node).status.code(), Some(2));
    let before = content(&node);
    let planned = run(&["repair"], &node);
    assert_eq!(planned.status.code(), Some(0), "{}", text_of(&planned));
    assert!(text_of(&planned).contains("up to 3@1 would be kept"), "{}", text_of(&planned));
    assert!(text_of(&planned).contains("nothing was changed; add `--yes` to do it"), "{}", text_of(&planned));
    assert!(content(&node) == before, "a dry run changes no file");

    let done = run(&["repair", "--yes"], &node);
    assert_eq!(done.status.code(), Some(0), "{}", text_of(&done));
    assert!(text_of(&done).contains("the node is fenced, in term 2"), "{}", text_of(&done));
    let advice = format!("raft-storage recover {} --yes-i-know-that-writes-may-be-lost", node.display());
    for text in ["has lost the entries from 4 to at least 6", &advice] {
        assert!(text_of(&done).contains(text), "{}", text_of(&done));
    }
    let aside = PathBuf::from(format!("{}.damaged-1", damaged.display()));
    assert!(before.contains(&(damaged, fs::read(&aside).unwrap())), "the damaged file is kept");
    assert_eq!(run(&["verify"], &node).status.code(), Some(0));
    let listed = text_of(&run(&["list"], &node));
    assert!(listed.contains("entries after 0@0 up to 3@1"), "{listed}");
    assert!(listed.contains("does not vote until its log has an entry from a term after 1"), "{listed}");

    let again = run(&["repair", "--yes"], &node);
    assert_eq!(again.status.code(), Some(3));
    assert!(text_of(&again).contains("nothing is damaged"), "{}", text_of(&again));
}

#[test]
fn skip_command_needs_a_confirmation_and_an_index_after_the_snapshot() {
    let (_folder, node) = node();
    let before = content(&node);
    let planned = run(&["skip-command", "--index", "5"], &node);
    assert_eq!(planned.status.code(), Some(0), "{}", text_of(&planned));
    assert!(text_of(&planned).contains("the command at 5@1 has 5001 bytes"), "{}", text_of(&planned));
    assert!(text_of(&planned).contains("nothing was changed; add `--yes` to do it"), "{}", text_of(&planned));
    assert!(content(&node) == before, "a dry run changes no file");

    let done = run(&["skip-command", "--index", "5", "--yes"], &node);
    assert_eq!(done.status.code(), Some(0), "{}", text_of(&done));
    assert!(text_of(&done).contains("do the same on every node of the cluster"), "{}", text_of(&done));
    assert_eq!(run(&["verify"], &node).status.code(), Some(0));
    assert!(text_of(&run(&["dump"], &node)).contains("5@1 no-op"), "{}", text_of(&run(&["dump"], &node)));

    for directory in [node.join("raft"), node] {
        let covered = run(&["skip-command", "--index", "2", "--yes"], &directory);
        assert_eq!(covered.status.code(), Some(3), "{}", text_of(&covered));
        assert!(text_of(&covered).contains("a snapshot covers all entries up to 2"), "{}", text_of(&covered));
    }
}

#[test]
fn skip_command_warns_of_an_applied_command() {
    let (_folder, node) = node();
    let mut log = FileLog::open_with(node.join("raft"), IDENTITY, options()).unwrap();
    block_on(log.recover()).unwrap();
    block_on(log.record_applied(LogId::new(Term(1), LogIndex(4))));
    drop(log);
    for (flags, warns) in
        [(&["--index=4"][..], true), (&["--index=4", "--yes"], true), (&["--index=5"], false)]
    {
        let output = run(&[&["skip-command"], flags].concat(), &node);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(text_of(&output).contains("has already applied"), warns, "{output:?}");
    }
}

#[test]
fn recover_turns_one_node_into_a_new_cluster_only_with_consent() {
    let folder = tempfile::tempdir().unwrap();
    let node = folder.path().join("node");
    let mut log = FileLog::open_with(node.join("raft"), IDENTITY, options()).unwrap();
    block_on(log.recover()).unwrap();
    let members = Membership::new((1..=3).map(|id| (NodeId(id), format!("host:{id}")))).unwrap();
    let first = Entry::new(LogId::new(Term(1), LogIndex(1)), Payload::Membership(Box::new(members)));
    block_on(log.write(&[vote(1, 3), append(vec![first])])).unwrap();
    let running = text_of(&run(&["recover"], &node));
    assert!(running.contains("in use by process"), "{running}");
    drop(log);

    let before = content(&node);
    let shown = text_of(&run(&["recover"], &node));
    for what in ["node 3 of cluster 7", "last entry:   1@1", "voters:       1, 2, 3", "Nothing was changed"] {
        assert!(shown.contains(what), "the output contains {what:?}:\n{shown}");
    }
    assert!(content(&node) == before, "the command changes no file");
    let done = run(&["recover", "--yes-i-know-that-writes-may-be-lost"], &node);
    assert!(done.status.success() && text_of(&done).contains("node 3 is the only member"), "{done:?}");
    assert!(text_of(&done).contains("With shards, delete nothing yet"), "{done:?}");
    assert!(text_of(&run(&["recover"], &node)).contains("voters:       3\n"));
}

#[test]
fn recover_warns_that_a_survivor_is_a_witness() {
    for witness in [2, 3] {
        let folder = tempfile::tempdir().unwrap();
        let mut log = FileLog::open_with(folder.path().join("raft"), IDENTITY, options()).unwrap();
        block_on(log.recover()).unwrap();
        let members = Membership::new((1..=3).map(|id| (NodeId(id), format!("host:{id}")))).unwrap();
        let members = Payload::Membership(Box::new(members.with_witness(NodeId(witness)).unwrap()));
        let first = Entry::new(LogId::new(Term(1), LogIndex(1)), members);
        block_on(log.write(&[vote(1, 1), append(vec![first])])).unwrap();
        drop(log);

        let shown = text_of(&run(&["recover"], folder.path()));
        assert_eq!(shown.contains("This node is a witness"), witness == 3, "{shown}");
    }
}

#[test]
fn recover_refuses_a_store_that_its_own_files_cannot_rebuild() {
    for (is_purged, state_bytes, is_refused) in [(false, 0, false), (true, 9, false), (true, 0, true)] {
        let folder = tempfile::tempdir().unwrap();
        let node = folder.path().join("node");
        let mut log = FileLog::open_with(node.join("raft"), IDENTITY, options()).unwrap();
        block_on(log.recover()).unwrap();
        let mut meta = describe(9, 2, 0);
        (meta.last, meta.without_state) = (LogId::new(Term(1), LogIndex(2)), state_bytes == 0);
        meta.membership = Membership::new([(NodeId(3), "host:3".to_owned())]).unwrap().into();
        block_on(log.write(&[vote(1, 3), append(vec![command(1, 1, 9), command(2, 1, 9)])])).unwrap();
        if is_purged {
            block_on(log.purge(meta.last)).unwrap();
            block_on(log.write(&[append(vec![command(3, 1, 9)])])).unwrap();
        }
        let snapshots = FileSnapshots::open(node.join("snapshots"), IDENTITY).unwrap();
        block_on(snapshots.recover()).unwrap();
        block_on(snapshots.write(meta, Box::new(move |it| it.write_all(&vec![1; state_bytes])))).unwrap();
        drop((log, snapshots));
        fs::create_dir(node.join("store")).unwrap();

        for database in [None, Some("garbage")] {
            database.inspect(|text| fs::write(node.join("store/state.redb"), text).unwrap());
            let before = content(&node);
            let done = run(&["recover", "--yes-i-know-that-writes-may-be-lost"], &node);
            let names_cause = text_of(&done).contains("state.redb is missing, damaged or too old");
            assert_eq!((!done.status.success(), names_cause), (is_refused, is_refused), "{done:?}");
            assert_eq!(content(&node) == before, is_refused);
        }
    }
}

#[test]
fn repair_finds_the_data_directory_from_a_relative_path_of_its_log() {
    for (directory, name) in [("", "raft"), ("raft", ".")] {
        let (_folder, node) = node();
        change(&segments(&node)[1], 4096 + 40, &[7; 8]);
        let mut tool = Command::new(env!("CARGO_BIN_EXE_raft-storage"));
        let done = tool.current_dir(node.join(directory)).args(["repair", name, "--yes"]).output().unwrap();
        let data = if name == "." { node.canonicalize().unwrap() } else { PathBuf::from(".") };
        let advice = format!("raft-storage recover {} --yes", data.display());
        assert!(text_of(&done).contains(&advice), "{}", text_of(&done));
    }
}
