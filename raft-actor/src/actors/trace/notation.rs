//! Writes the short notation that traces and scripts use.
//!
//! In `n1@4 → n5 AppendEntries prev=3@2 [4@4 5@4:x=1] commit=3`, node 1 sends a message of term 4 to node 5.
//! An entry is `index@term`, followed by a colon and its command or members.
//!
//! Voters are written as `1,2,3`. `1,2,4/1,2,3` is a joint configuration, with the old voters after the
//! slash, and `1,2,3+4` has a learner. `2!5` has priority 5, and `3w` is a witness.

use std::collections::BTreeSet;

use crate::{
    core::{Effect, Input, LogReader},
    model::{
        entry::{Entry, LogWrite, Payload, SnapshotMeta},
        membership::Membership,
        message::{AppendOutcome, Message, ReadId, Readiness},
        types::NodeId,
    },
};

/// Describes an entry, for example `5@2:x=1`.
pub(crate) fn show_entry(entry: &Entry) -> String {
    match &entry.payload {
        Payload::Command(command) => format!("{}:{}", entry.id, String::from_utf8_lossy(command)),
        Payload::Membership(membership) => format!("{}:members({})", entry.id, show_members(membership)),
        _ => entry.id.to_string(),
    }
}

/// Describes several entries, in brackets.
pub fn show_entries(entries: &[Entry]) -> String {
    format!("[{}]", entries.iter().map(show_entry).collect::<Vec<_>>().join(" "))
}

/// Describes the members and their roles.
pub fn show_members(membership: &Membership) -> String {
    let priorities = membership.priorities();
    let one = |node: NodeId| {
        let priority = priorities.get(&node).map_or(String::new(), |priority| format!("!{priority}"));
        format!("{node}{}{priority}", if membership.is_witness(node) { "w" } else { "" })
    };
    let list = |nodes: BTreeSet<NodeId>| nodes.into_iter().map(one).collect::<Vec<_>>().join(",");
    let mut shown = list(membership.voters());
    if membership.is_joint() {
        shown = format!("{shown}/{}", list(membership.outgoing()));
    }
    if !membership.learners().is_empty() {
        shown = format!("{shown}+{}", list(membership.learners()));
    }
    if membership.version() > 1 {
        shown = format!("{shown} version {}", membership.version());
    }
    shown
}

/// Describes a message, with its sender and its receiver.
pub fn show_mail(from: NodeId, to: NodeId, message: &Message) -> String {
    let said = match message {
        Message::RequestVote(request) => {
            let name = if request.pre_vote { "PreVote" } else { "RequestVote" };
            let transfer = if request.leadership_transfer { " transfer" } else { "" };
            format!("{name} last={}{transfer}", request.last_log_id)
        }
        Message::RequestVoteReply(reply) => {
            let name = if reply.pre_vote { "PreVoteReply" } else { "RequestVoteReply" };
            format!("{name} {}", if reply.vote_granted { "granted" } else { "denied" })
        }
        Message::AppendEntries(append) => {
            let entries = show_entries(&append.entries);
            let (prev, commit) = (append.prev_log_id, append.leader_commit);
            format!("AppendEntries prev={prev} {entries} commit={commit}{}", show_round(append.round))
        }
        Message::AppendEntriesReply(reply) => {
            let outcome = match reply.outcome {
                AppendOutcome::Matched { match_index } => format!("match={match_index}"),
                AppendOutcome::Conflict { rejected, hint } => format!("conflict={rejected} hint={hint}"),
                AppendOutcome::StaleTerm => "stale".to_owned(),
            };
            let Readiness { version, needs_snapshot } = reply.readiness;
            let version = if version > 1 { format!(" version={version}") } else { String::new() };
            let needs = match needs_snapshot {
                _ if reply.readiness.is_blocked() => " blocked".to_owned(),
                _ if reply.readiness.is_impaired() => " impaired".to_owned(),
                // Almost every first reply has this mark, and no rule of Raft depends on it.
                _ if reply.readiness.is_behind() => String::new(),
                None => String::new(),
                Some(index) => format!(" needs={index}"),
            };
            format!("AppendEntriesReply {outcome}{version}{needs}{}", show_round(reply.round))
        }
        Message::ReplicatedIndex(message) => format!("ReplicatedIndex index={}", message.index),
        Message::TimeoutNow(_) => "TimeoutNow".to_owned(),
        Message::ReadIndex(request) => format!("ReadIndex read={}", request.id.0),
        Message::ReadIndexReply(reply) => match reply.read_index {
            Some(index) => format!("ReadIndexReply read={} index={index}", reply.id.0),
            None => format!("ReadIndexReply read={} none", reply.id.0),
        },
        Message::InstallSnapshot(install) => {
            let done = if install.done { " done" } else { "" };
            format!("InstallSnapshot last={} offset={}{done}", install.snapshot.last, install.offset)
        }
        Message::InstallSnapshotReply(reply) => {
            let installed = if reply.installed { " installed" } else { "" };
            format!("InstallSnapshotReply next={}{installed}", reply.next_offset)
        }
        other => format!("{other:?}"),
    };
    let term = message.term().unwrap_or_default();
    format!("n{from}@{term} → n{to} {said}")
}

fn show_round(round: u64) -> String {
    if round == 0 { String::new() } else { format!(" round={round}") }
}

fn show_write(write: &LogWrite) -> String {
    let mut shown = format!("writes #{}", write.sequence);
    if let Some(held) = write.hard_state {
        shown += &format!(" term={}", held.term);
        shown += &held.voted_for.map_or(String::new(), |node| format!(" vote=n{node}"));
    }
    if let Some(from) = write.truncate_from {
        shown += &format!(" truncate={from}");
    }
    if !write.entries.is_empty() {
        shown += &format!(" {}", show_entries(&write.entries));
    }
    shown
}

fn show_reads(ids: &[ReadId]) -> String {
    ids.iter().map(|read| read.0.to_string()).collect::<Vec<_>>().join(",")
}

fn show_snapshot(snapshot: &SnapshotMeta) -> String {
    format!("snapshot {}", snapshot.last)
}

/// Describes an effect. The text has no node name in front, except for messages.
pub fn show_effect(node: NodeId, effect: &Effect) -> String {
    match effect {
        Effect::Send { to, message } => show_mail(node, *to, message),
        Effect::Write(write) => show_write(write),
        Effect::ReadLog { reader: LogReader::Peer { peer, .. }, first, last, .. } => {
            format!("reads back {first}..{last} for n{peer}")
        }
        Effect::ReadLog { first, last, .. } => format!("reads back {first}..{last} to apply"),
        Effect::Apply(entries) => format!("applies {}", show_entries(entries)),
        Effect::RunEnded { is_accepted } => {
            format!("{} a run", if *is_accepted { "appends" } else { "refuses" })
        }
        Effect::Proposed { first, count } => format!("accepts {count} from {first}"),
        Effect::ProposalRefused { leader, commands } => {
            let leader = leader.map_or("no leader".to_owned(), |leader| format!("leader n{leader}"));
            format!("rejects {}, {leader}", commands.len())
        }
        Effect::ReadReady { ids, read_index } => format!("read {} is ready at {read_index}", show_reads(ids)),
        Effect::ReadFailed { ids } => format!("read {} failed", show_reads(ids)),
        Effect::RoleChanged { role, term, leader } => {
            let of = leader.filter(|leader| *leader != node);
            format!("becomes {role}@{term}{}", of.map_or(String::new(), |leader| format!(" of n{leader}")))
        }
        Effect::TransferEnded { outcome: Ok(()) } => "transfer succeeded".to_owned(),
        Effect::TransferEnded { outcome: Err(reason) } => format!("transfer failed: {reason}"),
        Effect::EntriesLost { leader, acknowledged, fenced } => {
            let fenced = if *fenced { ", and is fenced" } else { "" };
            format!("has lost entries up to {acknowledged} that it had acknowledged to n{leader}{fenced}")
        }
        Effect::PeerFenced { peer } => format!("learns that n{peer} is fenced"),
        Effect::FenceLifted { fence } => format!("is no longer fenced by term {fence}"),
        Effect::SelfRepair { action } => action.clone(),
        Effect::TakeSnapshot => "takes a snapshot".to_owned(),
        Effect::TakeFullSnapshot => "takes a snapshot for a peer".to_owned(),
        Effect::SkipCommand { index, .. } => format!("skips the command at {index}"),
        Effect::SkipIndexes { last } => format!("skips to {last}"),
        Effect::SnapshotRefused => "refuses a snapshot".to_owned(),
        Effect::Purge { through } => format!("purges through {through}"),
        Effect::SendSnapshot { to, snapshot, bytes_max: 0, .. } => {
            format!("asks n{to} how much it has of {}", show_snapshot(snapshot))
        }
        Effect::SendSnapshot { to, snapshot, offset, .. } => {
            format!("sends {} from {offset} to n{to}", show_snapshot(snapshot))
        }
        Effect::RetainSnapshots { ids } => format!("retains {} snapshots", ids.len()),
        Effect::StoreSnapshotChunk { snapshot, offset, .. } => {
            format!("stores {} from {offset}", show_snapshot(snapshot))
        }
        Effect::FinishSnapshot { snapshot } => format!("finishes {}", show_snapshot(snapshot)),
        Effect::RestoreSnapshot { snapshot } => format!("restores {}", show_snapshot(snapshot)),
        Effect::MembershipChanged { log_id, .. } => format!("has changed the members at {log_id}"),
        Effect::MembershipRefused { reason, .. } => format!("rejects the change: {reason}"),
        Effect::RecordResults { term } => format!("records the results of term {term}"),
        Effect::ExpectResults { results } => format!("expects {} results", results.len()),
        Effect::PeerRejected { peer, .. } => format!("rejects n{peer}"),
        Effect::PeersChanged { peers } => {
            let peers: Vec<String> = peers.keys().map(|peer| format!("n{peer}")).collect();
            format!("talks to {}", peers.join(","))
        }
    }
}

/// Describes an input, without the name of the node. Returns `None` for a tick.
pub(crate) fn show_input(node: NodeId, input: &Input) -> Option<String> {
    Some(match input {
        Input::Tick => return None,
        Input::Receive { from, message, .. } => format!("receives {}", show_mail(*from, node, message)),
        Input::Propose { commands } => format!("proposes {}", commands.len()),
        Input::Read { id } => format!("reads {}", id.0),
        Input::LeaseRead { id } => format!("reads {} by lease", id.0),
        Input::ReadWithin { id, bound } => format!("reads {} within {bound:?}", id.0),
        Input::Transfer { to: Some(to) } | Input::PlannedTransfer { to } => format!("transfers to n{to}"),
        Input::Transfer { to: None } => "transfers".to_owned(),
        Input::ChangeMembership { change, .. } => format!("changes members: {:?}", change.steps()),
        Input::StartElection => "starts an election".to_owned(),
        Input::Flushed { sequence } => format!("flushed #{sequence}"),
        Input::Applied { index } => format!("applied {index}"),
        Input::LogRead { entries, .. } => format!("has read {}", show_entries(entries)),
        Input::PeerDisconnected { peer } => format!("cannot reach n{peer}"),
        Input::PeerExited { peer } => format!("notices that n{peer} is gone"),
        Input::Archived { through } => format!("has archived its log through {through}"),
        Input::LogSize { bytes } => format!("learns that its log takes {bytes} bytes"),
        Input::DropTrailing { through } => format!("is asked to purge its log through {through}"),
        Input::TakeSnapshot => "is asked for a snapshot".to_owned(),
        Input::SnapshotTaken { snapshot } => format!("has taken {}", show_snapshot(snapshot)),
        Input::ApplyFailed { failure } => format!("fails to apply {}", failure.entry.index),
        Input::StateLost => "has lost its state".to_owned(),
        Input::ApplyBegun { index } => format!("has begun to apply {index}"),
        Input::Forwarded { peer } => format!("gets writes from n{peer}"),
        Input::FoundCluster { .. } | Input::FoundClusterFrom { .. } => {
            "is asked to found a cluster".to_owned()
        }
        Input::StepDown => "steps down".to_owned(),
        Input::StateRebuilt { .. } => "has rebuilt its state".to_owned(),
        Input::SkipCommand { index, .. } => format!("is asked to skip {index}"),
        Input::IndexesSkipped { .. } => "skip ended".to_owned(),
        Input::SnapshotNotTaken => "has no snapshots".to_owned(),
        Input::SnapshotFailed { .. } => "cannot take a snapshot".to_owned(),
        Input::SnapshotGone { .. } => "has lost a snapshot".to_owned(),
        Input::SnapshotChunkStored { next_offset, .. } => format!("stored up to {next_offset}"),
        Input::SnapshotReceived { .. } => "has received a snapshot".to_owned(),
        Input::Purged { through } => format!("purged through {through}"),
        Input::SnapshotRestored { .. } => "has restored a snapshot".to_owned(),
        Input::SnapshotRejected { .. } => "cannot restore a snapshot".to_owned(),
        Input::ApplyBlocked { .. } => "the state machine is blocked".to_owned(),
        Input::ApplyResumed => "the state machine continues".to_owned(),
        Input::OtherTransfers { count } => format!("other groups send {count} snapshots"),
        Input::SnapshotDamaged => "the snapshot is damaged".to_owned(),
        Input::LogDamaged { through } => format!("the log is damaged up to {through}"),
        Input::LogUnreadable { index, .. } => format!("cannot read entry {index}"),
        Input::LogFull { is_full: true } => "the log is full".to_owned(),
        Input::LogFull { is_full: false } => "the log has space again".to_owned(),
        Input::FreeSpace { free_bytes, .. } => format!("has {free_bytes} bytes free"),
        Input::SnapshotLacksSpace => "has no space for a snapshot".to_owned(),
        Input::SnapshotNotStored { .. } => "has no space for the leader's snapshot".to_owned(),
        Input::Housekeeping { is_busy: true } => "pauses for its turn".to_owned(),
        Input::Housekeeping { is_busy: false } => "has caught up after its turn".to_owned(),
        Input::PeerBusy { peer } => format!("learns that n{peer} has its turn"),
        Input::SnapshotDeferred => "defers a snapshot".to_owned(),
        Input::SnapshotResumed => "resumes a snapshot".to_owned(),
        Input::SnapshotWithdrawn => "withdraws a snapshot".to_owned(),
        Input::ClusterVersion { version } => format!("the cluster allows version {version}"),
        Input::Impaired { is_impaired: true } => "cannot read a part of its state".to_owned(),
        Input::Impaired { is_impaired: false } => "can read its whole state".to_owned(),
        Input::FullSnapshotFailed => "cannot write a snapshot for a peer".to_owned(),
        other => format!("{other:?}"),
    })
}
