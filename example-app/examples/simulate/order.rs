//! Checks whether the responses at the beginning of a run are linearizable, which means that a single store
//! could have returned them by executing one request at a time. This check does not use the log, and has its
//! own model of the store.

use std::collections::BTreeMap;

use bytes::Bytes;
use example_app::store::{Command, Comparison, KeyValue, Operation as Step, Put, Reply, Response};
use raft_actor_testkit::{
    linearizability::{Model, Timed, check},
    simulation::{Call, Operation, Outcome},
};

use super::{Answer, Query, Shop, leases::lease_of};

/// The maximum number of calls to check. If many outcomes are unknown, the search takes a long time.
const CALLS_MAX: usize = 300;

/// Checks the first calls of a run against the model.
pub(super) fn check_order(calls: &[Call<Shop>]) -> Result<(), String> {
    let mut by_begin: Vec<&Call<Shop>> = calls.iter().filter(|call| lease_of(call).is_none()).collect();
    by_begin.sort_by_key(|call| call.began);
    by_begin.truncate(CALLS_MAX);
    let last = by_begin.last().map_or(0, |call| call.began.0);
    check(&Shelf, &by_begin.into_iter().filter_map(|call| timed(call, last)).collect::<Vec<_>>())
}

/// Returns a call as seen by an observer that stops at `last`. If the response arrived later, a write may or
/// may not have been executed.
fn timed(call: &Call<Shop>, last: u64) -> Option<Timed<Observed>> {
    let is_answered = call.ended.0 <= last;
    let answer = match (&call.outcome, &call.operation) {
        (Outcome::Failed, _) => return None,
        // The comparison with the log checks what watches see.
        (Outcome::Read(Answer::Watch(_)), _) => return None,
        (Outcome::Written(answer) | Outcome::Read(Answer::Range(answer)), _) if is_answered => {
            Some(answer.clone())
        }
        (_, Operation::Read(_)) => return None,
        _ => None,
    };
    let ended = answer.is_some().then_some(call.ended.0);
    Some(Timed { began: call.began.0, ended, call: Observed { asked: call.operation.clone(), answer } })
}

/// A request, and its response if it is known.
#[derive(Debug)]
struct Observed {
    asked: Operation<Command, Query>,
    answer: Option<Response>,
}

/// The value of each existing key, and the number of times it has been set.
type Pairs = BTreeMap<Bytes, (Bytes, i64)>;

struct Shelf;

impl Model for Shelf {
    type State = Pairs;
    type Call = Observed;

    fn first(&self) -> Pairs {
        Pairs::new()
    }

    fn step(&self, pairs: &Pairs, call: &Observed) -> Option<Pairs> {
        let mut after = pairs.clone();
        let reply = call.answer.as_ref().map(|answer| answer.result.as_ref());
        let fits = match (&call.asked, reply) {
            (Operation::Write(command), None) => {
                carry_out(&mut after, command);
                true
            }
            (Operation::Write(Command::Put(put)), Some(Ok(Reply::Put(reply)))) => {
                set(&mut after, put);
                !put.prev_kv || equals(pairs.get(&put.key), reply.prev_kv.as_deref())
            }
            (Operation::Write(Command::DeleteRange(delete)), Some(Ok(Reply::DeleteRange(reply)))) => {
                equals(after.remove(&delete.key).as_ref(), reply.prev_kvs.first().map(|kv| &**kv))
            }
            (Operation::Write(command @ Command::Txn(_)), Some(Ok(Reply::Txn(reply)))) => {
                carry_out(&mut after, command) == Some(reply.succeeded)
            }
            // The model has no revisions, because the comparison with the log checks them. So a compaction
            // does not change the model, and a read at an old revision says nothing about its state.
            (Operation::Write(Command::Compact(_)), Some(_)) => true,
            (Operation::Read(Query::Range(range)), Some(_)) if range.revision > 0 => true,
            (Operation::Read(Query::Range(range)), Some(Ok(Reply::Range(reply)))) => {
                let end = if range.range_end.is_empty() { Some(&range.key) } else { None };
                let within =
                    pairs.iter().filter(|(key, _)| end.map_or(**key >= range.key, |end| *key == end));
                let seen = reply.kvs.iter().map(|kv| (&kv.key, &kv.value, kv.version));
                within.map(|(key, (value, version))| (key, value, *version)).eq(seen)
            }
            _ => false,
        };
        fits.then_some(after)
    }
}

/// Executes a command. For a transaction, returns whether its comparisons were true.
fn carry_out(pairs: &mut Pairs, command: &Command) -> Option<bool> {
    match command {
        Command::Put(put) => set(pairs, put),
        Command::DeleteRange(delete) => drop(pairs.remove(&delete.key)),
        Command::Compact(_) | Command::Lease(..) | Command::Alarm(_) => {}
        Command::Txn(txn) => {
            let holds = txn.compare.iter().all(|compare| {
                let version = pairs.get(&compare.key).map_or(0, |(_, version)| *version);
                let wanted = compare.version;
                match compare.result {
                    Comparison::Less => version < wanted,
                    Comparison::Equal => version == wanted,
                    Comparison::Greater => version > wanted,
                    Comparison::NotEqual => version != wanted,
                }
            });
            for step in if holds { &txn.success } else { &txn.failure } {
                if let Step::Put(put) = step {
                    set(pairs, put);
                }
            }
            return Some(holds);
        }
    }
    None
}

fn set(pairs: &mut Pairs, put: &Put) {
    let pair = pairs.entry(put.key.clone()).or_default();
    *pair = (put.value.clone(), pair.1 + 1);
}

fn equals(pair: Option<&(Bytes, i64)>, answer: Option<&KeyValue>) -> bool {
    pair.map(|(value, version)| (value, *version)) == answer.map(|kv| (&kv.value, kv.version))
}
