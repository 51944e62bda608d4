//! The workload of the clients: puts, deletions, compare-and-set transactions, compactions, leases, reads and
//! watches, on a few keys.

#[path = "leases.rs"]
mod leases;
#[path = "order.rs"]
mod order;

use example_app::store::{
    Command, Compact, Compare, Comparison, DeleteRange, Filter, Operation as Step, Page, Put, Range, Reply,
    Response, Store, Txn,
};
use raft_actor_testkit::{
    Chance, Operation, Workload,
    linearizability::revisions_are_in_order,
    simulation::{Call, Outcome},
};

const KEYS: [&[u8]; 5] = [b"apple", b"bread", b"cheese", b"dates", b"eggs"];

/// The keys that a client reads.
#[derive(Clone, Debug)]
pub(crate) enum Query {
    Range(Range),
    /// All changes from a revision on, as a watch sees them.
    Watch(i64),
}

#[derive(Debug, PartialEq)]
pub(crate) enum Answer {
    Range(Response),
    /// If the changes were compacted, the revision of the compaction.
    Watch(Result<Page, i64>),
}

pub(crate) struct Shop {
    /// Whether a run fails if the outcome of a write is unknown.
    pub(crate) no_unknown: bool,
}

impl Workload for Shop {
    type Machine = Store;
    type Query = Query;
    type Answer = Answer;

    fn machine(&self) -> Store {
        Store::default()
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<Command, Query> {
        let value = format!("{client}-{number}");
        match chance.below(15) {
            0..4 => Operation::Write(Command::Put(put(chance, value))),
            4 => Operation::Write(Command::DeleteRange(DeleteRange { prev_kv: true, ..delete(chance) })),
            5..7 => Operation::Write(Command::Txn(compare_and_set(chance, value))),
            7 => Operation::Read(Query::Range(Range {
                key: KEYS[0].into(),
                range_end: b"\0".as_slice().into(),
                ..Range::default()
            })),
            8 => Operation::Write(Command::Compact(Compact { revision: chance.below(400) as i64 })),
            // Read at a revision that may be in the past, already compacted, or still in the future.
            9 => Operation::Read(Query::Range(Range {
                revision: 1 + chance.below(400) as i64,
                ..range(chance)
            })),
            10..12 => leases::some_request(chance),
            12 => Operation::Read(Query::Watch(chance.below(400) as i64)),
            _ => Operation::Read(Query::Range(range(chance))),
        }
    }

    fn read(store: &Store, query: &Query) -> Answer {
        match query {
            Query::Range(range) => Answer::Range(store.read(range.clone())),
            Query::Watch(first) => {
                let (key, range_end) = (b"\0".as_slice().into(), b"\0".as_slice().into());
                let filter = Filter { key, range_end, prev_kv: true, ..Filter::default() };
                Answer::Watch(store.events(*first, store.summary().revision, &filter))
            }
        }
    }

    /// Checks that the revisions in the responses match the order of the calls, because the store increases
    /// its revision with each change. Also checks that the first calls are linearizable, without using the
    /// log.
    fn check(&self, calls: &[Call<Shop>]) -> Result<(), String> {
        if self.no_unknown
            && let Some(call) = calls.iter().find(|call| matches!(call.outcome, Outcome::Unknown))
        {
            return Err(format!("a client did not learn whether its write was applied: {call:?}"));
        }
        let revisions = calls.iter().filter_map(|call| {
            let (Outcome::Written(answer) | Outcome::Read(Answer::Range(answer))) = &call.outcome else {
                return None;
            };
            // Deletions and transactions may change nothing, so only puts count as writes.
            let is_write = matches!(answer.result, Ok(Reply::Put(_)));
            Some((call.began.0, call.ended.0, answer.revision, is_write))
        });
        revisions_are_in_order(&revisions.collect::<Vec<_>>())?;
        leases::check_leases(calls)?;
        order::check_order(calls)
    }
}

fn put(chance: &mut Chance, value: String) -> Put {
    let padding = "x".repeat(chance.below(40) as usize);
    Put {
        key: (*chance.pick(&KEYS)).into(),
        value: (value + &padding).into(),
        prev_kv: chance.once_in(2),
        ..Put::default()
    }
}

fn delete(chance: &mut Chance) -> DeleteRange {
    DeleteRange { key: (*chance.pick(&KEYS)).into(), ..DeleteRange::default() }
}

fn range(chance: &mut Chance) -> Range {
    Range { key: (*chance.pick(&KEYS)).into(), ..Range::default() }
}

/// Returns a transaction that compares the version of a key with a random number. If the comparison is true,
/// it sets a random key. Otherwise, it reads the compared key.
fn compare_and_set(chance: &mut Chance, value: String) -> Txn {
    let compare = Compare {
        key: (*chance.pick(&KEYS)).into(),
        result: *chance.pick(&[Comparison::Less, Comparison::Equal, Comparison::Greater]),
        version: chance.below(4) as i64,
        ..Compare::default()
    };
    let read = Range { key: compare.key.clone(), ..Range::default() };
    Txn {
        compare: vec![compare],
        success: vec![Step::Put(put(chance, value))],
        failure: vec![Step::Range(read)],
    }
}
