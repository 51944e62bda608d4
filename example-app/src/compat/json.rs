//! Converts statuses and events to their old JSON shapes.

use std::collections::BTreeMap;

use raft_actor::{ClusterId, Membership, Status, entry::SnapshotMeta, events::EventKind};
use raft_actor_client::{NodeStatus, status::Members};
use serde_json::{Value, json};

pub(super) fn status(cluster_id: ClusterId, revision: i64, status: &Status) -> Value {
    let current = NodeStatus::new(cluster_id, status);
    let mut old = without(json!(current), &["members", "version", "replication_error"]);
    let peers = current.peers.iter().map(|(id, peer)| (id.to_string(), without(json!(peer), &["fenced"])));
    old["peers"] = peers.collect();
    old["membership"] = members(status);
    old["revision"] = revision.into();
    old
}

pub(super) fn members(status: &Status) -> Value {
    without(json!(Members::new(status)), &["version"])
}

fn without(mut object: Value, names: &[&str]) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
    object
}

pub(super) fn change(change: &EventKind) -> Value {
    match change {
        EventKind::ElectionStarted { term } => json!({ "election_begun": { "term": term } }),
        EventKind::VoteGranted { term, candidate } => {
            json!({ "vote_given": { "term": term, "candidate": candidate } })
        }
        EventKind::MembershipChanged { log_id, membership, is_joint } => json!({ "membership_changed": {
            "log_id": log_id, "membership": full_membership(membership), "is_joint": is_joint,
        }}),
        EventKind::SnapshotTaken { snapshot } => json!({ "snapshot_taken": { "snapshot": meta(snapshot) } }),
        EventKind::SnapshotReceiveStarted { snapshot } => {
            json!({ "snapshot_receiving": { "snapshot": meta(snapshot) } })
        }
        EventKind::SnapshotSendStarted { peer, snapshot } => {
            json!({ "snapshot_sending": { "peer": peer, "snapshot": meta(snapshot) } })
        }
        EventKind::PeerConnected { peer } => json!({ "link_opened": { "peer": peer } }),
        EventKind::PeerDisconnected { peer } => json!({ "link_broken": { "peer": peer } }),
        EventKind::PeerUnresponsive { peer } => json!({ "peer_silent": { "peer": peer } }),
        EventKind::PeerResponsive { peer } => json!({ "peer_heard": { "peer": peer } }),
        EventKind::DiskStalled { silent_for } => json!({ "disk_hangs": { "silent_for": silent_for } }),
        EventKind::DiskRecovered => json!("disk_answers"),
        EventKind::Stopped { failure } => json!({ "ended": { "failure": failure } }),
        unchanged => json!(unchanged),
    }
}

fn meta(snapshot: &SnapshotMeta) -> Value {
    json!({
        "id": snapshot.id,
        "last": snapshot.last,
        "membership": full_membership(&snapshot.membership),
        "membership_log_id": snapshot.membership_log_id,
        "size_bytes": snapshot.size_bytes,
        "witness": snapshot.without_state,
    })
}

fn full_membership(membership: &Membership) -> Value {
    let incarnations = membership.nodes().map(|node| (node, membership.incarnation(node)));
    let recorded: BTreeMap<_, _> = incarnations.filter(|(_, incarnation)| *incarnation != 0).collect();
    json!({
        "voters": membership.voters(),
        "outgoing": membership.outgoing(),
        "learners": membership.learners(),
        "addresses": membership.addresses(),
        "priorities": membership.priorities(),
        "witnesses": membership.witnesses(),
        "incarnations": recorded,
        "genesis": membership.genesis(),
        "changed": membership.is_changed(),
    })
}
