//! What `raft-storage` does with the log of a store that logs rows.

use std::process::Command;

use raft_actor::{
    Encoding, Membership,
    entry::{Entry, Payload},
    internal::{
        execution::{Executed, Verdict, Work, encode_rows},
        offline::{CONFLICTED, SKIPPED},
    },
    storage::{LogStorage, SnapshotStorage},
    types::{LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::suite::snapshot_storage::describe;
use raft_storage_file::{FileLog, FileSnapshots};
use tempfile::TempDir;

use crate::support::{IDENTITY, append, block_on, options, vote};

fn members(logs_rows: bool) -> Box<Membership> {
    Box::new(Membership::new([(NodeId(1), "host:1".to_owned())]).unwrap().with_rows(logs_rows))
}

/// Returns a data directory with these entries from index 1 on, and perhaps a snapshot of the first one.
fn node(payloads: impl IntoIterator<Item = Payload>, in_snapshot: Option<Box<Membership>>) -> TempDir {
    let node = tempfile::tempdir().unwrap();
    let mut log = FileLog::open_with(node.path().join("raft"), IDENTITY, options()).unwrap();
    block_on(log.recover()).unwrap();
    block_on(log.write(&[vote(1, 3)])).unwrap();
    for (index, payload) in (1..).zip(payloads) {
        let entry = Entry::new(LogId::new(Term(1), LogIndex(index)), payload);
        block_on(log.write(&[append(vec![entry])])).unwrap();
    }
    if let Some(membership) = in_snapshot {
        let snapshots = FileSnapshots::open(node.path().join("snapshots"), IDENTITY).unwrap();
        block_on(snapshots.recover()).unwrap();
        let mut snapshot = describe(9, 1, 0);
        snapshot.membership = membership;
        block_on(snapshots.write(snapshot, Box::new(|_| Ok(())))).unwrap();
    }
    node
}

/// Returns the exit code, and all output.
fn run(node: &TempDir, arguments: &[&str]) -> (i32, String) {
    let mut tool = Command::new(env!("CARGO_BIN_EXE_raft-storage"));
    let output = tool.args(arguments).arg(node.path()).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn executed(work: Work, verdict: Verdict, request: &[u8], output: &[u8], rows: &[u8]) -> Payload {
    Payload::Command(Executed { date: 1, work, verdict, erases: false, request, output, rows }.encode())
}

fn tick() -> Payload {
    executed(Work::Time, Verdict::Applied, &[], &[], &[])
}

#[test]
fn dump_describes_executed_entries() {
    let request = [&[0][..], &Encoding::MessagePack.encode_request(&"book".to_owned()).unwrap()].concat();
    let (output, mut rows, mut own) = (Encoding::MessagePack.encode(&7).unwrap(), Vec::new(), Vec::new());
    let changes = [("seats\0\0a", Some(&b"\x01"[..])), ("seats\0\0b", None), ("to\x1btal\0\0", None)];
    encode_rows(changes.map(|(key, value)| (key.as_bytes(), value)), &mut rows);
    encode_rows(["\u{10FFFE}1\0\0", "\u{10FFFF}\0\0"].map(|key| (key.as_bytes(), None)), &mut own);
    let of_request =
        |verdict, output: &[u8], rows: &[u8]| executed(Work::Request, verdict, &request, output, rows);
    let cases = [
        (
            executed(Work::Catalog, Verdict::Applied, &[], &[], &own),
            "tick for the catalog; rows: 1 in the capacities, 1 in the catalog",
        ),
        (
            of_request(Verdict::Applied, &output, &rows),
            r#"command "book"; output 7; rows: 2 in "seats", 1 in "to\u{1b}tal""#,
        ),
        (of_request(Verdict::Applied, &[], &[]), r#"command "book"; output not logged; rows: none"#),
        (of_request(Verdict::Failed, SKIPPED, &[]), r#"command "book"; failed; rows: none"#),
        (of_request(Verdict::Failed, CONFLICTED, &[]), r#"command "book"; conflict; rows: none"#),
        (
            executed(Work::Request, Verdict::NotRun, &[0], &[], &[]),
            "request for a session, a key or an outbox; not run; rows: none",
        ),
        // Malformed rows stay hexadecimal.
        (executed(Work::Fire, Verdict::Applied, &[], &[], &[9]), "06010103000000000"),
        (executed(Work::DueKey, Verdict::Applied, &[], &[], &[9]), "06010105000000000"),
    ];
    let payloads = cases.iter().map(|(payload, _)| payload.clone());
    let node = node([Payload::Membership(members(true))].into_iter().chain(payloads), None);
    let (code, text) = run(&node, &["dump"]);
    assert!(code == 0 && text.contains(", logs rows\n"), "{text}");
    for (index, (_, expected)) in (2..).zip(cases) {
        assert!(text.contains(&format!("  {index}@1 executed {expected}")), "{expected} in {text}");
    }
    assert!(run(&node, &["dump", "--json"]).1.contains(r#""kind":"executed","payload":"060101"#));
}

#[test]
fn skip_command_refuses_each_entry_of_a_log_with_the_switch() {
    let plain = || Payload::Command(vec![0, 5].into());
    let in_log = node([plain(), Payload::Membership(members(true)), plain(), tick()], None);
    let in_snapshot = node([Payload::Noop, Payload::Noop, plain(), tick()], Some(members(true)));
    for (node, index) in
        [(&in_log, "1"), (&in_log, "3"), (&in_log, "4"), (&in_snapshot, "3"), (&in_snapshot, "4")]
    {
        let before = run(node, &["dump"]);
        assert!(before.1.contains("4@1 executed tick for the time"), "{before:?}");
        let (code, text) = run(node, &["skip-command", "--index", index, "--yes"]);
        assert!(code == 3 && text.contains("the store logs rows"), "{index}: {text}");
        assert_eq!(run(node, &["dump"]), before);
    }
}

#[test]
fn without_the_switch_a_command_may_look_like_an_executed_entry() {
    let node = node([Payload::Membership(members(false)), tick(), tick()], Some(members(false)));
    let (code, text) = run(&node, &["skip-command", "--index", "2", "--yes"]);
    assert_eq!(code, 0, "{text}");
    let text = run(&node, &["dump"]).1;
    assert!(text.contains("2@1 no-op") && text.contains("3@1 command 060101"), "{text}");
}
