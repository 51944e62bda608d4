//! Data from the leader that this node cannot use: commands that its version cannot decode, and snapshots
//! that it cannot store or restore. Neither gets into the log or the state, so the node keeps running.
//! Its status reports the problem.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    actors::messages::{Impairment, ImpairmentWatch},
    core::{Input, Raft},
    model::{
        entry::{Entries, Entry, Payload, SnapshotMeta},
        executed::{Executed, is_executed},
        membership::Membership,
        message::AppendEntries,
        receipt::is_receipt,
        types::{ClusterTime, LogId, LogIndex, NodeId, Term},
    },
    state::state_machine::MachineType,
};

/// The problem that keeps this node from following its leader.
#[derive(Default)]
pub(crate) struct UnusableData {
    /// Set if the leader's log contains a command that this node cannot decode.
    gap: Option<Gap>,
    /// The error for the status. It is valid until this index is committed on this node.
    error: Option<(LogIndex, String)>,
    /// The last command or snapshot that was logged as unusable.
    logged: LogId,
    /// Only the data groups of a sharded application have this.
    impairment: Option<ImpairmentWatch>,
    /// Whether the build of a store may not fit its data.
    is_unfit: bool,
    /// What the core knows of both.
    is_impaired: bool,
}

/// Describes which entries this node ignores: the leader's entries from the first undecodable command on.
struct Gap {
    leader: NodeId,
    term: Term,
    /// The last entry before the undecodable command.
    before: LogId,
}

impl UnusableData {
    /// Returns the leader's message without the first command that this node cannot decode, and without all
    /// later entries. If such a command got into the log, it would stop the node permanently.
    pub(crate) fn cut_undecodable(
        &mut self,
        machine_type: &MachineType,
        mut append: AppendEntries,
        from: NodeId,
        raft: &Raft,
    ) -> AppendEntries {
        let is_stale = append.term < raft.term();
        let is_other = append.term == raft.term() && raft.leader().is_some_and(|leader| leader != from);
        if is_stale || is_other {
            // The core rejects this message.
            return append;
        }
        // A node with an older build stores the commands of later versions without reading them.
        let is_too_new = |membership: &Membership| membership.version() > raft.version();
        let mut is_checked = !is_too_new(raft.membership());
        let is_first_layout = |entry: &Entry, command: &Bytes| {
            entry.time == ClusterTime(0)
                && raft.may_be_first_layout(entry.id.index)
                && (machine_type.decodes_first_layout)(command)
        };
        let mut error_of = |entry: &Entry| match &entry.payload {
            // Every build can write rows.
            Payload::Command(command) if raft.executes() && is_executed(command) => {
                Executed::decode(command).is_none().then(|| "its format is unknown".into())
            }
            Payload::Command(command) if is_checked && !(machine_type.has_receipts && is_receipt(entry)) => {
                (machine_type.check_command)(command).err().filter(|_| !is_first_layout(entry, command))
            }
            Payload::Membership(membership) => {
                is_checked &= !is_too_new(membership);
                None
            }
            Payload::Noop | Payload::Command(_) => None,
        };
        let mut before = append.prev_log_id;
        for (position, entry) in append.entries.iter().enumerate() {
            if let Some(error) = error_of(entry) {
                self.cannot_decode(entry.id, &error.to_string(), from, raft.id());
                self.gap = Some(Gap { leader: from, term: append.term, before });
                append.entries = append.entries.slice(0, position);
                return append;
            }
            before = entry.id;
        }
        // Another leader, or the same one in a later term, may have different entries at this index. After a
        // snapshot that covers the undecodable command, the node no longer needs that command.
        let is_same_log = |gap: &Gap| gap.leader == from && gap.term == append.term;
        let is_current = |gap: &Gap| is_same_log(gap) && raft.commit_index() <= gap.before.index;
        let Some(gap) = self.gap.take().filter(is_current) else { return append };
        let begins_after = append.prev_log_id.index > gap.before.index;
        if begins_after {
            // If the core rejected this message, the leader would send the undecodable command again and
            // again. Without entries, the message is answered like a heartbeat, and the leader stops sending
            // when its window is full.
            append.prev_log_id = gap.before;
            append.entries = Entries::empty();
        }
        if begins_after || before.index <= gap.before.index {
            self.gap = Some(gap);
        }
        append
    }

    fn cannot_decode(&mut self, id: LogId, error: &str, leader: NodeId, node: NodeId) {
        let error = format!(
            "node {node} cannot decode the command at {id} from node {leader} ({error}); if node {leader} \
             runs a newer version, upgrade node {node}; until then, it accepts no entries from {} on",
            id.index
        );
        if self.logged != id {
            tracing::error!("{error}");
            self.logged = id;
        }
        self.error = Some((id.index, error));
    }

    /// Returns whether a snapshot from the leader needs a newer build. Such a snapshot must not reach the
    /// state machine, which might accept it, but drop the parts that it does not know.
    pub(crate) fn is_too_new(&mut self, snapshot: &SnapshotMeta, raft: &Raft) -> bool {
        let (node, version, needed) = (raft.id(), raft.version(), snapshot.membership.version());
        if needed <= version {
            return false;
        }
        let error = format!(
            "node {node} runs a build for version {version} of the application, but the leader's snapshot \
             up to {} needs version {needed}; upgrade node {node}; until then, it keeps its own data",
            snapshot.last
        );
        if self.logged != snapshot.last {
            tracing::error!("{error}");
            self.logged = snapshot.last;
        }
        self.error = Some((raft.commit_index().next(), error));
        true
    }

    /// Called when the state machine could not restore a leader's snapshot and has returned to its previous
    /// state.
    pub(crate) fn snapshot_rejected(&mut self, snapshot: &SnapshotMeta, reason: &str, raft: &Raft) {
        let (node, last) = (raft.id(), snapshot.last);
        let error = format!(
            "node {node} cannot restore the leader's snapshot up to {last} ({reason}), and keeps its own \
             data; if the leader runs a newer version, upgrade node {node}; until then, it tries again from \
             time to time"
        );
        tracing::error!("{error}");
        self.error = Some((raft.commit_index().next(), error));
    }

    pub(crate) fn snapshot_lacks_space(&mut self, snapshot: &SnapshotMeta, reason: &str, raft: &Raft) {
        let (node, bytes) = (raft.id(), snapshot.size_bytes);
        let error = format!(
            "the disk of node {node} has no space for the leader's snapshot of {bytes} bytes ({reason}); \
             free some space or enlarge the volume, and the node catches up by itself"
        );
        tracing::error!("{error}");
        self.error = Some((raft.commit_index().next(), error));
    }

    /// A node with a damaged database has the whole log, so a snapshot does not advance its commit index.
    pub(crate) fn snapshot_restored(&mut self) {
        if self.gap.is_none() {
            self.error = None;
        }
    }

    pub(crate) fn watch_impairment(&mut self, watch: ImpairmentWatch) -> Option<Input> {
        self.impairment = Some(watch);
        self.follow_impairment()
    }

    pub(crate) fn set_unfit(&mut self, is_unfit: bool) -> Option<Input> {
        self.is_unfit = is_unfit;
        self.follow_impairment()
    }

    /// The sender of the watch can miss a short impairment that this actor has seen.
    pub(crate) fn follow_impairment(&mut self) -> Option<Input> {
        let is_impaired = self.is_unfit || self.impairment().is_some();
        let has_changed = std::mem::replace(&mut self.is_impaired, is_impaired) != is_impaired;
        has_changed.then_some(Input::Impaired { is_impaired })
    }

    /// Returns for which writes this node could compute no output, and why.
    pub(crate) fn impairment(&self) -> Option<Arc<Impairment>> {
        self.impairment.as_ref()?.get()
    }

    /// Returns the reason why this node cannot follow its leader, if there is one.
    pub(crate) fn error(&self, raft: &Raft) -> Option<String> {
        let (node, version, in_force) = (raft.id(), raft.version(), raft.membership().version());
        let votes = if raft.membership().is_voter(node) { " and votes" } else { "" };
        if in_force > version {
            return Some(format!(
                "node {node} runs a build for version {version} of the application, but the cluster uses \
                 version {in_force}; it stores the log{votes}, but does not apply new commands; upgrade it"
            ));
        }
        if raft.has_lost_state() {
            return Some(format!(
                "node {node} has lost its state, and waits for a snapshot from the leader; until then, it \
                 stores the log{votes}"
            ));
        }
        if let Some(impairment) = self.impairment() {
            return Some(format!("node {node}: {}", impairment.reason));
        }
        self.last_error(raft)
    }

    /// Returns why this node could not use a command or a snapshot from the leader.
    pub(crate) fn last_error(&self, raft: &Raft) -> Option<String> {
        let error = self.error.as_ref();
        error.filter(|(index, _)| raft.commit_index() < *index).map(|(_, error)| error.clone())
    }
}
