//! Tests traces: they are complete, they are identical for the same seed, and both programs and humans can
//! read them.

use std::{
    collections::BTreeSet,
    fs,
    io::Cursor,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use raft_actor::{
    config::Config,
    core::{Effect, Input},
    error::TraceError,
    runtime::SharedRuntime,
    trace::{Record, TextFormat, Trace, merge},
    types::{NodeId, Role},
};
use raft_actor_testkit::{Cluster, SimRuntime};
use raft_test_tools::trace_hash::TraceHash;

use crate::support::Sum;

/// The lines of a node's trace.
type Lines = Arc<Mutex<Vec<String>>>;

fn text(lines: &Lines) -> String {
    lines.lock().expect("no thread panics while it holds the lock").join("\n") + "\n"
}

/// Runs a cluster of `nodes` through `count` writes. If there are three nodes, the leader changes too.
/// Returns each node's trace, and the hash of all traces.
fn run(seed: u64, nodes: u64, count: u64) -> (Vec<String>, u64) {
    let simulator = Arc::new(SimRuntime::new(seed));
    let traces: Vec<Lines> = (0..nodes).map(|_| Lines::default()).collect();
    let hash = TraceHash::new();
    let (kept, hashed) = (traces.clone(), hash.clone());
    simulator.run_until(async {
        let network: SharedRuntime = Arc::new(simulator.node("network"));
        let mut cluster = Cluster::new(network, nodes, Config::default(), Sum::default);
        cluster.observe(move |node| {
            let lines = kept[node.0 as usize - 1].clone();
            Arc::new(Trace::new(move |line| {
                lines.lock().expect("no thread panics while it holds the lock").push(line.to_owned())
            }))
        });
        cluster.observe(move |_| Arc::new(hashed.trace()));
        for id in (1..=nodes).map(NodeId) {
            let machine = Arc::new(simulator.node(&format!("machine {id}")));
            cluster.start_node(id, machine).await.expect("the node starts");
        }
        let leader = cluster.leader().await;
        for value in 0..count {
            cluster.node(leader).write(value).await.expect("the write succeeds");
        }
        if nodes > 1 && count > 0 {
            cluster.node(leader).transfer_leadership(None).await.expect("the transfer succeeds");
            let next = cluster.leader().await;
            cluster.node(next).write(1).await.expect("the write succeeds");
            cluster.node(next).read(|count| count.0).await.expect("the read succeeds");
        }
        cluster.shutdown().await;
    });
    (traces.iter().map(text).collect(), hash.value())
}

fn read(traces: &[String]) -> Vec<Record> {
    let records: Result<Vec<Record>, TraceError> = merge(traces.iter().map(Cursor::new)).collect();
    records.expect("the traces are complete")
}

#[test]
fn two_runs_of_the_same_seed_have_the_same_trace_and_hash() {
    let first = run(7, 3, 20);
    assert_eq!(first, run(7, 3, 20));
    let other = run(8, 3, 20);
    assert!(first.0 != other.0 && first.1 != other.1, "runs with different seeds differ");
}

/// Traces can be checked against a specification only if this holds: the traces of a whole cluster explain
/// every message, write and timeout in them.
#[test]
fn a_trace_contains_every_message_write_and_timeout() {
    let (traces, _) = run(11, 3, 50);
    let mut sent = BTreeSet::new();
    let mut received = 0;
    let mut writes = BTreeSet::new();
    let mut before: [Option<Record>; 3] = [None, None, None];
    for record in read(&traces) {
        let node = record.node;
        for input in &record.inputs {
            match input {
                Input::Receive { from, message, .. } => {
                    let sent_message = format!("{from} {node} {message:?}");
                    assert!(
                        sent.contains(&sent_message),
                        "only messages that were sent arrive, but {sent_message} was not"
                    );
                    received += 1;
                }
                Input::Flushed { sequence } => assert!(writes.contains(&(node, *sequence))),
                _ => {}
            }
        }
        let last = before[node.0 as usize - 1].take();
        for effect in &record.effects {
            match effect {
                Effect::Send { to, message } => drop(sent.insert(format!("{node} {to} {message:?}"))),
                Effect::Write(write) => {
                    writes.insert((node, write.sequence));
                    if let Some(held) = write.hard_state {
                        assert_eq!((held.term, held.voted_for), (record.state.term, record.state.voted_for));
                    }
                    let end = write.entries.last().map(|entry| entry.id);
                    assert_eq!(end.unwrap_or(record.state.last_log_id), record.state.last_log_id);
                }
                Effect::RoleChanged { role: Role::PreCandidate, .. } => {
                    let last = last.as_ref().expect("the first record is a start");
                    assert!(record.at >= last.state.deadline, "only a timeout starts an election");
                }
                _ => {}
            }
        }
        // The term and the vote never change without a write that contains them.
        if let Some(last) = &last
            && (last.state.term, last.state.voted_for) != (record.state.term, record.state.voted_for)
        {
            let is_written =
                |effect: &Effect| matches!(effect, Effect::Write(write) if write.hard_state.is_some());
            assert!(record.effects.iter().any(is_written), "{record:?}");
        }
        assert_eq!(record.start.is_some(), last.is_none(), "each trace contains one start");
        before[node.0 as usize - 1] = Some(record);
    }
    assert!(received > 200 && writes.len() > 50, "{received} {}", writes.len());
}

#[test]
fn a_trace_contains_the_number_of_commands_but_not_their_content() {
    let (traces, _) = run(1, 1, 3);
    let proposed: usize = read(&traces)
        .iter()
        .flat_map(|record| &record.inputs)
        .filter_map(|input| match input {
            Input::Propose { commands } => {
                assert!(commands.iter().all(|command| command.is_empty()));
                Some(commands.len())
            }
            _ => None,
        })
        .sum();
    assert_eq!(proposed, 3);
}

#[test]
fn traces_are_merged_by_wall_clock_time() {
    let at = |origin: u64, unix: Option<u64>, times: &[u64]| -> String {
        let (traces, _) = run(1, 1, 0);
        let template = read(&traces)[0].clone();
        let lines = times.iter().enumerate().map(|(place, time)| {
            let mut record = template.clone();
            record.at.0 = origin + time;
            record.node = NodeId(origin);
            record.start = record.start.filter(|_| place == 0);
            if let Some(start) = &mut record.start {
                start.unix = unix;
            }
            serde_json::to_string(&record).expect("the record can be encoded") + "\n"
        });
        lines.collect()
    };
    let order = |traces: &[String]| -> Vec<(u64, u64)> {
        read(traces).iter().map(|record| (record.node.0, record.at.0)).collect()
    };
    // Node 500 started at 10,000 on the wall clock, 500 ns after its runtime. Node 9 started at 10,001, 9
    // ns after its runtime.
    let traces = [at(500, Some(10_000), &[0, 5, 6]), at(9, Some(10_001), &[0, 4, 5])];
    assert_eq!(
        order(&traces),
        [(500, 10_000), (9, 10_001), (500, 10_005), (9, 10_005), (500, 10_006), (9, 10_006)],
        "the records are sorted by time, then by trace"
    );
    let [first, second] = &traces;
    let again = format!("{first}\n{}", at(500, Some(10_100), &[0, 1]));
    assert_eq!(
        order(&[again, second.clone()]).last(),
        Some(&(500, 10_101)),
        "a second run has its own start time"
    );
    assert_eq!(
        order(&[at(7, None, &[0, 2])]),
        [(7, 7), (7, 9)],
        "without a wall clock, the time of the runtime is used"
    );
}

#[test]
fn incomplete_lines_are_skipped_and_damaged_ones_are_reported() {
    let (traces, _) = run(1, 1, 2);
    let whole = &traces[0];
    let count = whole.lines().count();
    let cut = &whole[..whole.len() - 20];
    assert_eq!(read(&[cut.to_owned()]).len(), count - 1, "the last line is incomplete");
    assert_eq!(
        read(&[format!("{cut}\n{whole}")]).len(),
        2 * count - 1,
        "the trace continues after a restart"
    );
    let damaged: Vec<String> = whole
        .lines()
        .enumerate()
        .map(|(place, line)| if place == 2 { line.replace("term", "trem") } else { line.to_owned() })
        .collect();
    let mut merged = merge([Cursor::new(damaged.join("\n")), Cursor::new(whole.clone())]);
    let error = merged.by_ref().find_map(Result::err).expect("the third line is damaged").to_string();
    assert!(error.starts_with("trace 1, line 3: not a valid trace record: "), "{error}");
    assert!(merged.all(|rest| rest.is_ok()), "the other trace is complete");
    let newer = whole.replacen("\"format\":1", "\"format\":9", 1);
    let error = merge([Cursor::new(newer)])
        .next()
        .expect("there is a line")
        .expect_err("the unknown format is rejected");
    assert!(error.to_string().contains("format 9"), "{error}");
    let binary = merge([Cursor::new(vec![0xff; 100])]).next();
    assert!(binary.is_none(), "the only line is incomplete");
    let binary: Vec<u8> = [vec![0xff, b'\n'], vec![0xff, b'\n']].concat();
    assert!(matches!(merge([Cursor::new(binary)]).next(), Some(Err(TraceError::Malformed { line: 1, .. }))));
}

/// Compares the text with a file that the book shows. With `UPDATE=1`, this writes the file instead.
fn compare(file: &str, actual: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("trace").join(file);
    if std::env::var_os("UPDATE").is_some_and(|update| update == "1") {
        fs::write(&path, actual).expect("the file can be written");
    }
    let expected = fs::read_to_string(&path).expect("the file is text");
    assert_eq!(
        expected,
        actual,
        "{} differs. If this is intended, run the test with UPDATE=1, and change the format number",
        path.display()
    );
}

#[test]
fn the_trace_format_is_the_documented_one() {
    let (traces, _) = run(1, 1, 1);
    let first: String = traces[0].lines().take(5).map(|line| format!("{line}\n")).collect();
    compare("format-1.jsonl", &first);
}

#[test]
fn a_trace_is_printed_with_one_column_per_node() {
    let (traces, _) = run(1, 3, 1);
    let mut columns = TextFormat::new();
    let shown: String = read(&traces).iter().map(|record| columns.show(record)).collect();
    // The excerpt ends where the leader commits the first write. The entry with the nodes' identities comes
    // before it.
    let end = shown.find("commits 4").expect("one write is committed");
    let end = shown[end..].find('\n').expect("the line ends") + end + 1;
    compare("election.txt", &shown[..end]);
}
