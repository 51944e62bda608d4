//! Values in which every field differs from its default.

use std::fmt::Debug;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use raft_actor::{
    entry::{Entry, Payload, SnapshotMeta},
    membership::Membership,
    message::Message,
    status::{Evidence, Status},
    types::{ClusterTime, LogId, LogIndex, Term},
};

/// Compares the debug output, because `==` ignores some fields of a membership. Shows the first difference.
#[track_caller]
pub(super) fn assert_same<T: Debug + ?Sized>(found: &T, expected: &T, rule: &str) {
    let (found, expected) = (format!("{found:?}"), format!("{expected:?}"));
    let same = found.chars().zip(expected.chars()).take_while(|(one, other)| one == other).count();
    let near = |text: &str| String::from_iter(text.chars().skip(same.saturating_sub(80)).take(160));
    assert!(found == expected, "{rule}\n   found: {}\nexpected: {}", near(&found), near(&expected));
}

/// Many fields are private, but a part must keep them, too.
fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("the sample matches its type")
}

pub(super) fn membership() -> Membership {
    let member = |role: &str, is_special: bool| {
        json!({ "address": format!("[::1]:7/{role} ü"), "role": role, "is_outgoing_voter": role == "leaving",
            "priority": if is_special { 0 } else { 255 }, "is_witness": is_special, "incarnation": u64::MAX })
    };
    parse(json!({
        "members": { "1": member("voter", false), "2": member("voter", true), "3": member("leaving", false),
            "4294967300": member("learner", false) },
        "genesis": u64::MAX - 1, "changed": true, "version": 7, "pending_promotions": [4294967300_u64],
        "removed": [5], "plan": { "size": 3, "stand_ins": { "3": 1 } }, "extensions": { "1000": [0, 255] },
    }))
}

/// Returns entries of every kind. Their indexes and terms outgrow 32 bits.
pub(super) fn entries() -> Vec<Entry> {
    let command = |bytes: Vec<u8>| Payload::Command(Bytes::from(bytes));
    let members = Payload::Membership(Box::new(membership()));
    let payloads = [Payload::Noop, command((0..=255).collect()), members, command(vec![]), Payload::Noop];
    let entry = |(number, payload): (u64, Payload)| {
        let id = LogId::new(Term((1 << 32) + number / 2), LogIndex((1 << 32) - 2 + number));
        Entry::new(id, payload).with_time(ClusterTime(ClusterTime::MAX.0 - 16 + number * number))
    };
    (0..).zip(payloads).map(entry).collect()
}

pub(super) fn snapshot(without_state: bool) -> SnapshotMeta {
    let entries = entries();
    let last = &entries[3 + usize::from(without_state)];
    let (id, membership) = (u64::MAX - u64::from(without_state), Box::new(membership()));
    let (last, time, membership_log_id) = (last.id, last.time, entries[2].id);
    SnapshotMeta { id, last, time, membership, membership_log_id, size_bytes: 5, without_state }
}

/// Returns the messages, and the values of fields, that [`samples`](super::transport::samples) lacks.
pub(super) fn messages() -> Vec<Message> {
    let (id, change) = (
        entries()[0].id,
        json!({ "steps": [
        { "Demote": { "node": 1 } }, { "SetAddress": { "node": 0, "address": "size: 3" } },
        { "AddWitness": { "node": 2, "address": "b:2" } }, { "SetPriority": { "node": 3, "priority": 9 } },
    ] }),
    );
    let housekeeping = json!(["Request", "Grant", "Wait", "Busy", "Done", "Reclaim", { "Digest": 7 }]);
    let refusals = json!([{ "NotLeader": { "leader": 2 } }, "NotReady", { "Invalid": { "Removed": 2 } },
        { "Lagging": { "node": 2, "lag": 9, "lag_max": 8 } }, { "Unresponsive": { "node": 2 } }, "Unknown",
        { "NoQuorum": { "silent": [2] } }, "Stopped", "NoState", { "FailedCommand": { "reason": "a" } }]);
    let mut messages: Vec<Value> = parse(json!([
        { "RequestVote": { "term": 1, "last_log_id": id, "pre_vote": false, "leadership_transfer": true } },
        { "RequestVoteReply": { "term": 1, "vote_granted": false, "pre_vote": true } },
        { "AppendEntries": { "term": 1, "prev_log_id": LogId::new(id.term, id.index.previous()),
            "entries": entries(), "leader_commit": id.index, "round": 2, "match_index": 3 } },
        { "AppendEntriesReply": { "term": 1, "round": 2, "fenced": false, "outcome": "StaleTerm",
            "readiness": { "version": 0, "needs_snapshot": null } } },
        { "InstallSnapshot": { "term": 1, "snapshot": snapshot(false), "offset": 0, "data": [],
            "done": false } },
        { "InstallSnapshotReply": { "term": 1, "snapshot_id": 2, "next_offset": 3, "installed": true } },
        { "ForwardWritesReply": { "id": 1, "results": [{ "Err": { "Rejected": { "reason": "b" } } }] } },
        { "ForwardMembershipChange": { "id": 1, "change": change } },
        { "CommandCheck": { "Request": { "id": 1, "commands": [[255], []] } } },
        { "CommandCheck": { "Response": { "id": 1, "build": u64::MAX, "objections": [[2, "a"]] } } },
        { "Extension": { "2": [], "1000": [0, 255] } },
    ]));
    let refusal = |it: Value| json!({ "ForwardMembershipChangeReply": { "id": 1, "result": { "Err": it } } });
    messages.extend(parse::<Vec<Value>>(refusals).into_iter().map(refusal));
    messages.extend(parse::<Vec<Value>>(housekeeping).into_iter().map(|it| json!({ "Housekeeping": it })));
    parse(messages.into())
}

pub(super) fn evidence() -> Evidence {
    let (id, time) = (entries()[0].id, json!({ "secs": 1, "nanos": 2 }));
    let mut status = json!({
        "role": "leader", "snapshot": snapshot(true), "receiving": [1, 2], "membership": membership(),
        "failing_tasks": { "a": "b" }, "addresses": { "1": "a:1" }, "missing_methods": ["a"],
        "outboxes": { "a": { "waiting": 1, "full_percent": 2, "age": time, "is_congested": true } },
        "digests": [{ "last": id, "value": { "schema": 1, "hash": u64::MAX } }],
        "peers": { "2": { "next_index": 1, "match_index": 2, "state": "snapshot", "inflight": 3, "lag": 4,
            "fenced": true, "is_behind": true, "version": 5, "last_contact": time, "snapshot": [6, 7] } },
    });
    let mut set = |fields: &str, value: Value| fields.split(' ').for_each(|it| status[it] = value.clone());
    set("last_log_id membership_log_id", json!(id));
    set("election_timeout election_in disk_stalled_for apply_stalled_for", time.clone());
    set("stalled_peers unreachable spares vacant_nodes", json!([2]));
    set("is_stopping is_behind is_housekeeping is_log_full snapshot_lacks_space is_drill", json!(true));
    set(
        "logs_commands needs_snapshots lacks_room_for_keys lacks_room_for_user_keys has_overdue_deadlines",
        json!(true),
    );
    set("is_fire_slow is_disk_replaced self_repair was_failed_command_applied raises_counters", json!(true));
    let texts = "storage_warning snapshot_error digest_error refusal repair_waits replication_error \
                 recent_apply_failure store_problem failure overload slow_read";
    texts.split(' ').for_each(|field| set(field, json!(field)));
    let numbers = "id incarnation term voted_for fence leader first_index last_log_time flushed_index \
                   commit_index applied_index version transfer wanted_voters";
    numbers.split(' ').zip(1..).for_each(|(field, number)| set(field, json!(number)));
    parse(json!({
        "groups": { "0": Status::default(), "7": status }, "lacks_data_groups": true, "missing_shards": [1],
        "layout": { "revision": 1, "members": { "7": [1] }, "shards": { "7": [2] }, "awaiting_backup": [3],
            "moving_to": { "2": 8 } },
        "alarms": [{ "impact": "no_writes", "name": "a", "message": "b" }], "notices": { "a": "b" },
        "unconfirmed_shards": { "7": [2] }, "framework_version": "1", "unix_ms": 2, "build": "3",
        "settings": { "c": "d" },
        "archive": { "start_seconds": 1, "last_entry": 2, "unsaved_entries": 3, "unsaved_seconds": 4 },
    }))
}
