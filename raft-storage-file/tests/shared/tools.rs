//! The command `raft-storage` on a real directory with a shared log.

use std::{fs, path::Path, process::Command};

use raft_actor::{entry::Payload, types::LogId};
use raft_actor_testkit::suite::snapshot_storage::describe;
use raft_storage_file::SharedGroupStorage;

use super::{Models, Node};
use crate::support::{BLOCK, IDENTITY, Step, block_on, options};

fn open(data: &Path) -> Node {
    let mut node = Node::on(SharedGroupStorage::new(data, IDENTITY).with_options(options()));
    (0..2).for_each(|group| node.start(group).unwrap());
    node
}

/// Two groups with four entries. Group 1 has a snapshot, and has purged two entries.
fn written() -> (tempfile::TempDir, Models) {
    let data = tempfile::tempdir().unwrap();
    let mut node = open(data.path());
    (0..8).for_each(|number| node.push(number % 2, 1, 1 + number as usize % 2));
    let snapshot =
        node.groups[&1].snapshots.write(describe(9, 2, 0), Box::new(|out| out.write_all(&[1; 1000])));
    block_on(snapshot).unwrap();
    node.run(1, Step::Purge(node.models[&1].entries[1].id));
    (data, node.models)
}

/// Runs the command in `directory`. Returns the exit code and all output.
fn tool(directory: &Path, arguments: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-storage"));
    let output = command.current_dir(directory).args(arguments.split(' ')).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn list_verify_and_dump_take_the_data_directory_or_that_of_a_group() {
    let (data, _) = written();
    for (directory, name) in
        [("", "."), ("", "group1"), ("", "./group1/raft/"), ("group1", "."), ("group1", "raft")]
    {
        let run = |command: &str| tool(&data.path().join(directory), &format!("{command} {name}"));
        let ((code, list), (_, dump)) = (run("list"), run("dump"));
        assert!(code == 0 && list.matches("entries after 2@1 up to 4@1").count() == 1, "{name}: {list}");
        assert_eq!(list.matches(".seg").count(), 2, "{name}: {list}");
        assert_eq!(run("verify").0, 0);
        assert!(dump.contains("group 1, term 1") && dump.contains("4@1 command 1d1d\n"), "{name}: {dump}");
        assert_eq!(dump.contains("group 0"), (directory, name) == ("", "."), "{name}: {dump}");
    }
    let node = open(data.path());
    assert_eq!(tool(data.path(), "verify group0").0, 3);
    drop(node);
    fs::rename(data.path().join("group1"), data.path().join("copy")).unwrap();
    let (code, text) = tool(data.path(), "verify copy");
    assert!(code == 3 && text.contains("move it back to group1/raft"), "{text}");
}

#[test]
fn skip_command_changes_one_entry_of_one_group() {
    let (data, mut models) = written();
    let mut node = open(data.path());
    block_on(node.groups.get_mut(&1).unwrap().log.record_applied(models[&1].entries[0].id));
    drop(node);
    assert!(
        tool(&data.path().join("group1/raft"), "skip-command . --index 2").1.contains("a snapshot covers")
    );
    for (arguments, code, text) in [
        ("group1 --index 3", 0, "would become a no-op"),
        ("group1 --index 3", 0, "has already applied"),
        ("group1/raft --index 2 --yes", 3, "a snapshot covers"),
        ("group1 --index 2 --yes", 3, "a snapshot covers"),
        ("group1 --index 5 --yes", 3, "the entries 3 to 4"),
        ("wal --index 3 --yes", 3, "the shared log"),
        (". --index 3 --yes", 3, "or of one group"),
    ] {
        let found = tool(data.path(), &format!("skip-command {arguments}"));
        assert!(found.0 == code && found.1.contains(text), "{arguments}: {found:?}");
        assert_eq!(open(data.path()).models, models);
    }
    assert_eq!(tool(data.path(), "skip-command group1 --index 3 --yes").0, 0);
    models.get_mut(&1).unwrap().entries[0].payload = Payload::Noop;
    let mut node = open(data.path());
    assert_eq!(node.models, models);
    node.churn(0, 50);
    node.groups.clear();
    assert_eq!(open(data.path()).models[&1], models[&1]);
}

#[test]
fn the_repair_of_a_snapshot_fences_only_its_group_and_only_if_the_purged_entries_are_gone() {
    for (name, is_reclaimed) in [(".", true), ("group1", true), (".", false)] {
        let (data, _) = written();
        let mut node = open(data.path());
        node.churn(0, if is_reclaimed { 30 } else { 0 });
        let models = std::mem::take(&mut node.models);
        drop(node);
        let snapshot = fs::read_dir(data.path().join("group1/snapshots")).unwrap().next().unwrap().unwrap();
        fs::write(snapshot.path(), [7; 2000]).unwrap();
        assert_eq!(
            ["verify .", "verify group1", "verify group0"].map(|it| tool(data.path(), it).0),
            [2, 2, 0]
        );
        assert_eq!(tool(data.path(), &format!("repair {name}")).1.contains("would be fenced"), is_reclaimed);
        assert_eq!(open(data.path()).models, models);
        let (code, text) = tool(data.path(), &format!("repair {name} --yes"));
        assert!(code == 0 && text.contains("group1 has no entries left") == is_reclaimed, "{text}");
        let found = open(data.path()).models;
        assert_eq!(
            (&found[&0], found[&1].purged, snapshot.path().exists()),
            (&models[&0], LogId::ZERO, false)
        );
        let before = models[&1].hard_state;
        let expected = if is_reclaimed { (before.fenced().unwrap(), 0) } else { (before, 4) };
        assert_eq!((found[&1].hard_state, found[&1].entries.len()), expected);
    }
}

/// A read-only or full volume refuses each of these events.
#[cfg(target_os = "linux")]
#[test]
fn commands_that_only_read_open_no_file_for_writing() {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

    for layout in ["shared", "separate"] {
        let (data, _) = written();
        assert_eq!(tool(data.path(), &format!("convert . --to {layout} --yes")).0, 0);
        let snapshots = data.path().join("group1/snapshots");
        fs::write(snapshots.join("00000000000000000001-0000000000000001.snap"), [7; 2000]).unwrap();
        fs::write(snapshots.join("write-0000000000000002.part"), [7; 2000]).unwrap();
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
        let mut folders = vec![data.path().to_owned()];
        while let Some(folder) = folders.pop() {
            let changes =
                WatchFlags::CLOSE_WRITE | WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
            inotify::add_watch(&events, &folder, changes).unwrap();
            folders
                .extend(fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).filter(|it| it.is_dir()));
        }
        for (command, code) in [
            ("list .", 0),
            ("verify .", 2),
            ("dump .", 0),
            ("repair group1", 0),
            ("recover group1", 0),
            ("skip-command group1 --index 3", 0),
            ("set-aside ../DATA", 0),
            ("convert . --to shared", 0),
            ("convert . --to separate", 0),
        ] {
            let command = command.replace("DATA", data.path().file_name().unwrap().to_str().unwrap());
            let found = tool(data.path(), &command);
            assert_eq!(found.0, code, "{layout}, {command}: {}", found.1);
            assert_eq!(
                rustix::io::read(&events, &mut [0; 4096]),
                Err(rustix::io::Errno::AGAIN),
                "{layout}, {command}"
            );
        }
    }
}

#[test]
fn a_node_whose_directory_was_set_aside_does_not_start_with_its_id() {
    let (parent, (data, _)) = (tempfile::tempdir().unwrap(), written());
    let path = parent.path().join("node");
    fs::rename(data.path(), &path).unwrap();
    fs::remove_file(path.join("wal/HARDSTATE")).unwrap();
    assert!(tool(parent.path(), "repair node --yes").1.contains("only set aside"));
    assert!(tool(parent.path(), "set-aside node/group1 --yes").1.contains("name the data directory"));
    assert_eq!(tool(parent.path(), "set-aside node --yes").0, 0);
    for note in ["wal/SET-ASIDE", "group0/raft/SET-ASIDE"].map(|name| path.join(name)) {
        let error = Node::on(SharedGroupStorage::new(&path, IDENTITY)).start(0).unwrap_err().to_string();
        assert!(error.contains("has lost its data") && error.contains(note.to_str().unwrap()), "{error}");
        fs::remove_file(note).unwrap();
    }
    assert!(open(&path).models.values().all(|model| model.entries.is_empty()));
}

#[test]
fn a_dry_run_names_a_damaged_snapshot_next_to_a_damaged_log() {
    let (data, _) = written();
    let first = |folder| fs::read_dir(data.path().join(folder)).unwrap().map(|file| file.unwrap().path());
    let snapshot = first("group1/snapshots").next().unwrap();
    fs::write(&snapshot, [7; 2000]).unwrap();
    let segment =
        first("wal/log").filter(|path| path.extension().is_some_and(|it| it == "seg")).min().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    bytes[3 * BLOCK + 20] ^= 1;
    fs::write(segment, bytes).unwrap();
    let (_, text) = tool(data.path(), "repair .");
    assert!(text.contains(snapshot.file_name().unwrap().to_str().unwrap()), "{text}");
}

#[test]
fn convert_says_what_it_does() {
    let (data, models) = written();
    for (arguments, text) in [
        (". --to shared --yes", "every group is already in the shared log"),
        (". --to separate", "group 1 would be in a log of its own"),
        (". --to separate --yes", "group 1 is now in a log of its own"),
        ("group1 --to shared --yes", "contains no groups"),
        (". --to shared --yes", "group 0 is now in the shared log"),
    ] {
        let (_, output) = tool(data.path(), &format!("convert {arguments}"));
        assert!(output.contains(text), "{arguments}: {output}");
        assert_eq!((tool(data.path(), "verify .").0, &open(data.path()).models), (0, &models));
    }
}

#[test]
fn a_repair_of_the_shared_log_puts_the_damaged_snapshots_of_all_groups_aside() {
    let (data, _) = written();
    let snapshot = fs::read_dir(data.path().join("group1/snapshots")).unwrap().next().unwrap().unwrap();
    fs::write(snapshot.path(), [7; 2000]).unwrap();
    let files = fs::read_dir(data.path().join("wal/log")).unwrap().map(|it| it.unwrap().path());
    let segment = files.filter(|path| path.extension().is_some_and(|it| it == "seg")).max().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    bytes[20] ^= 1;
    fs::write(&segment, bytes).unwrap();
    let (code, text) = tool(data.path(), "repair wal --yes");
    assert!(code == 0 && !snapshot.path().exists(), "{text}");
    assert_eq!(tool(data.path(), "verify .").0, 0);
}
