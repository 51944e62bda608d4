//! Checks that no lease expires early. While a client renews its lease in time, no other client can get it,
//! and its key stays.

use std::time::Duration;

use bytes::Bytes;
use example_app::store::{Command, LeaseAction, LeaseReply, LeaseRequest, Put, Range, Reply, Response};
use raft_actor_testkit::{
    Chance, Operation,
    linearizability::{Model, Timed, check},
    simulation::{Call, Outcome},
};

use super::{Answer, Query, Shop};

const LEASES: [i64; 3] = [1, 2, 3];
const TTL: i64 = 20;

/// How many calls per lease the search for a linearization covers. Unknown outcomes make it slow.
const CALLS_MAX: usize = 60;

/// The part of the TTL for which a lease must last. The clocks of the simulated machines differ, and they
/// jump.
const RELIABLE_PERCENT: u64 = 80;

/// Returns a request for one of a few leases. No client revokes a lease, so each one ends by expiring.
pub(super) fn some_request(chance: &mut Chance) -> Operation<Command, Query> {
    let action = *chance.pick(&[LeaseAction::Grant, LeaseAction::KeepAlive, LeaseAction::TimeToLive]);
    let id = *chance.pick(&LEASES);
    match chance.below(5) {
        0 => Operation::Write(Command::Put(Put { key: key_of(id), lease: id, ..Put::default() })),
        1 => Operation::Read(Query::Range(Range { key: key_of(id), ..Range::default() })),
        _ => Operation::Write(Command::Lease(action, LeaseRequest { id, ttl: TTL, keys: false })),
    }
}

/// Returns the only key of a lease. It sorts before the other keys of the workload.
fn key_of(lease: i64) -> Bytes {
    lease.to_string().into()
}

/// Returns the lease that a call is about, if any.
pub(super) fn lease_of(call: &Call<Shop>) -> Option<i64> {
    LEASES.into_iter().find(|id| match &call.operation {
        Operation::Write(Command::Lease(_, request)) => request.id == *id,
        Operation::Write(Command::Put(put)) => put.lease == *id,
        Operation::Read(Query::Range(range)) => range.key == key_of(*id),
        _ => false,
    })
}

/// Checks all calls of a run.
pub(super) fn check_leases(calls: &[Call<Shop>]) -> Result<(), String> {
    let seen: Vec<Seen> = calls.iter().filter_map(Seen::new).collect();
    for gone in seen.iter().filter(|seen| !seen.existed) {
        let renewed = seen.iter().filter(|seen| seen.is_renewed && seen.id == gone.id);
        // The later call began after the earlier one had ended, so the log has them in this order.
        for renewed in renewed.filter(|renewed| renewed.ended < gone.began) {
            let lasted = Duration::from_nanos(gone.ended - renewed.began);
            if lasted < Duration::from_secs(renewed.ttl) * RELIABLE_PERCENT as u32 / 100 {
                let (id, ttl) = (gone.id, renewed.ttl);
                return Err(format!("lease {id} expired after at most {lasted:?}, but its TTL is {ttl} s"));
            }
        }
    }
    LEASES.into_iter().try_for_each(|id| {
        let mut calls: Vec<_> = calls.iter().filter(|call| lease_of(call) == Some(id)).collect();
        calls.sort_by_key(|call| call.began);
        calls.truncate(CALLS_MAX);
        let last = calls.last().map_or(0, |call| call.began.0);
        check(&LeasedKey, &calls.into_iter().filter_map(|call| observe(call, last)).collect::<Vec<_>>())
    })
}

/// The meaning of a call for a lease and its key. Times are in nanoseconds.
#[derive(Clone, Copy, Debug)]
enum Observed {
    Granted { until: u64, ended: u64 },
    Renewed { until: u64 },
    Attached,
    KeyFound,
    KeyMissing { ended: u64 },
    LeaseMissing { ended: u64 },
}

/// Interprets a call. Answers after `last` count as unknown, and an unknown write may have succeeded.
fn observe(call: &Call<Shop>, last: u64) -> Option<Timed<Observed>> {
    let result = match &call.outcome {
        Outcome::Failed => return None,
        Outcome::Written(answer) | Outcome::Read(Answer::Range(answer)) if call.ended.0 <= last => {
            Some(&answer.result)
        }
        _ => None,
    };
    let until = call.began.0 + TTL as u64 * 1_000_000_000 * RELIABLE_PERCENT / 100;
    let ended = result.map_or(u64::MAX, |_| call.ended.0);
    let observed = match (&call.operation, result) {
        (Operation::Write(Command::Lease(LeaseAction::Grant, _)), None | Some(Ok(_))) => {
            Observed::Granted { until, ended }
        }
        (_, Some(Ok(Reply::Lease(reply)))) if reply.ttl <= 0 && reply.granted_ttl == 0 => {
            Observed::LeaseMissing { ended }
        }
        (Operation::Write(Command::Lease(LeaseAction::KeepAlive, _)), Some(_)) => Observed::Renewed { until },
        (Operation::Write(Command::Put(_)), Some(Err(_))) => Observed::LeaseMissing { ended },
        (Operation::Write(Command::Put(_)), _) => Observed::Attached,
        (_, Some(Ok(Reply::Range(reply)))) if reply.count == 0 => Observed::KeyMissing { ended },
        (_, Some(Ok(Reply::Range(_)))) => Observed::KeyFound,
        _ => return None,
    };
    Some(Timed { began: call.began.0, ended: result.map(|_| ended), call: observed })
}

/// A key that disappears together with its lease, and never before the lease may expire.
struct LeasedKey;

impl Model for LeasedKey {
    /// If the lease exists: the earliest time at which it may expire, and whether it has its key.
    type State = Option<(u64, bool)>;
    type Call = Observed;

    fn first(&self) -> Self::State {
        None
    }

    fn step(&self, lease: &Self::State, call: &Observed) -> Option<Self::State> {
        let may_be_gone = |time| lease.is_none_or(|(until, _)| until <= time);
        let has_key = lease.is_some_and(|(_, has_key)| has_key);
        match *call {
            Observed::Granted { until, ended } => may_be_gone(ended).then_some(Some((until, false))),
            Observed::Renewed { until } => lease.map(|_| Some((until, has_key))),
            Observed::Attached => lease.map(|(until, _)| Some((until, true))),
            Observed::KeyFound => has_key.then_some(*lease),
            Observed::KeyMissing { .. } if !has_key => Some(*lease),
            Observed::KeyMissing { ended } | Observed::LeaseMissing { ended } => {
                may_be_gone(ended).then_some(None)
            }
        }
    }
}

/// A lease, as far as its client knows.
struct Seen {
    id: i64,
    began: u64,
    ended: u64,
    /// Whether the lease existed before the call.
    existed: bool,
    /// Whether the lease lasts for its TTL from now on.
    is_renewed: bool,
    ttl: u64,
}

impl Seen {
    fn new(call: &Call<Shop>) -> Option<Seen> {
        let Operation::Write(Command::Lease(action, request)) = &call.operation else { return None };
        let Outcome::Written(Response { result, .. }) = &call.outcome else { return None };
        let Ok(Reply::Lease(LeaseReply { ttl, .. })) = result else { return None };
        let is_grant = *action == LeaseAction::Grant;
        let existed = !is_grant && *ttl > 0;
        let is_renewed = is_grant || (*action == LeaseAction::KeepAlive && existed);
        let (began, ended) = (call.began.0, call.ended.0);
        Some(Seen { id: request.id, began, ended, existed, is_renewed, ttl: ttl.unsigned_abs() })
    }
}
