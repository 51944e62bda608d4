//! Snapshots (Raft §7; thesis §5): when a node takes one, which log entries it can then purge, and how a
//! node that needs purged entries receives the leader's snapshot.

use std::time::Duration;

use super::{
    log::Cut,
    progress::Progress,
    snapshot_transfer::SnapshotTransfer,
    state::{Protocol, ReceivedSnapshot, RoleState, SnapshotFailure, Snapshots},
};
use crate::{
    core::Effect,
    model::{
        config::Config,
        entry::SnapshotMeta,
        message::{InstallSnapshot, InstallSnapshotReply, Message},
        types::{ClusterTime, LogId, LogIndex, NodeId, Role},
    },
};

/// Snapshots up to this size cost so little that the log need not grow by their size before the next one.
const SMALL_BYTES: u64 = 1 << 20;

/// How long a node refuses snapshots after it failed to store or restore one. Doubles with each consecutive
/// failure.
const REFUSE_MIN: Duration = Duration::from_secs(10);
const REFUSE_MAX: Duration = Duration::from_secs(640);

/// How long a leader waits after it failed to write a snapshot for a peer. The failed attempt may have filled
/// the disk, so the leader must not repeat it often.
const FULL_SNAPSHOT_PAUSE: Duration = Duration::from_secs(300);

/// How long a node waits after a snapshot has failed. Doubles with each consecutive failure, up to
/// [`FULL_SNAPSHOT_PAUSE`].
const RETRY_MIN: Duration = Duration::from_secs(1);

// Taking snapshots, and purging the log.
impl Protocol {
    pub(crate) fn with_snapshots(mut self, newest: Option<SnapshotMeta>) -> Protocol {
        self.snapshots.enabled = true;
        if let Some(snapshot) = newest {
            let index = snapshot.last.index;
            self.commit_to(index);
            self.dispatched_index = self.dispatched_index.max(index);
            self.applied_index = self.applied_index.max(index);
            self.snapshots.taken_index = index;
            self.log.set_base(&snapshot);
            self.snapshots.latest = Some(snapshot);
            // The member list may come from the snapshot, if its log entry is purged.
            self.find_first_peers();
        }
        self
    }

    pub(crate) fn with_applied(mut self, last: LogIndex) -> Protocol {
        self.commit_to(last);
        (self.dispatched_index, self.applied_index) = (last, last);
        self
    }

    /// Takes a snapshot if enough entries have been applied since the last one (thesis §5.1.2).
    pub(super) fn take_snapshot_if_due(&mut self) {
        // A database needs no copy of its state to compact the log, even if the copies for a peer fail.
        if self.snapshots.is_due(self.applied_index, &self.config)
            && self.snapshots.failure.as_ref().is_none_or(|failure| failure.is_full)
            && self.can_take_snapshot()
        {
            self.take_snapshot(Effect::TakeSnapshot);
        }
    }

    /// Ends an attempt that has failed because of the state machine, or else for lack of space. The log stays
    /// as it is.
    pub(super) fn snapshot_failed(&mut self, reason: Option<String>) {
        if reason.is_none() {
            self.snapshot_did_not_fit();
        }
        let count: u32 = self.snapshots.failure.as_ref().map_or(0, |failure| failure.count);
        self.full_snapshot_failed();
        let pause: Duration = RETRY_MIN * 2_u32.pow(count.min(10));
        self.snapshots.full_refused_until = self.now.after(pause.min(FULL_SNAPSHOT_PAUSE));
        let (count, is_full) = (count.saturating_add(1), self.snapshots.is_full);
        self.snapshots.failure = Some(SnapshotFailure { count, reason, is_full });
    }

    /// Repeats a failed snapshot even if none is due, so that the report ends when the cause is gone.
    pub(super) fn retry_snapshot(&mut self) {
        if self.now >= self.snapshots.full_refused_until && self.can_take_snapshot() && !self.has_lost_state {
            let is_full: bool = self.snapshots.failure.as_ref().is_some_and(|failure| failure.is_full);
            self.take_snapshot(if is_full { Effect::TakeFullSnapshot } else { Effect::TakeSnapshot });
        }
    }

    pub(super) fn snapshot_not_taken(&mut self) {
        self.snapshot_attempted(self.applied_index);
        self.snapshots.is_unsupported = true;
        self.snapshots.failure.take_if(|failure| !failure.is_full);
    }

    /// Returns whether the log has outgrown the limits for a snapshot, but this node takes none.
    pub(crate) fn needs_snapshots(&self) -> bool {
        let Snapshots { enabled, is_unsupported, latest, dispatched_bytes, .. } = &self.snapshots;
        let covered: u64 = latest.as_ref().map_or(0, |latest| latest.last.index.0);
        (*is_unsupported || !enabled)
            && (self.applied_index.0.saturating_sub(covered) >= self.config.snapshot_entries
                || (latest.is_none() && *dispatched_bytes >= self.config.snapshot_bytes))
    }

    /// Takes a snapshot because the application has asked for one.
    pub(super) fn take_requested_snapshot(&mut self) {
        // The applier answers clients before it reports to the core, and takes the snapshot after its
        // entries.
        let has_state: bool = self.applied_index.0 > 0
            || (self.snapshots.dispatched_bytes > 0
                && !self.log.is_first_layout_after(self.dispatched_index));
        if self.can_take_snapshot() && has_state && !self.has_lost_state {
            self.take_snapshot(Effect::TakeSnapshot);
        } else if !self.snapshots.is_taking {
            // Otherwise, the snapshot in progress also answers this request.
            self.effects.push(Effect::SnapshotRefused);
        }
    }

    /// A snapshot waits for the end of the first layout. Its membership would announce that layout, but the
    /// state machine writes today's. After a mismatch, the recording build must still be able to start.
    pub(super) fn can_take_snapshot(&self) -> bool {
        self.snapshots.can_take()
            && self.skip.is_none()
            && self.failures.mismatch.is_none()
            && !self.log.is_first_layout_after(self.applied_index)
    }

    pub(super) fn take_snapshot(&mut self, effect: Effect) {
        self.snapshots.taken_before_full = (self.snapshots.taken_index, self.snapshots.taken_bytes);
        self.snapshot_attempted(self.applied_index);
        self.snapshots.is_taking = true;
        self.snapshots.is_of_rebuild = false;
        self.snapshots.is_full = effect == Effect::TakeFullSnapshot;
        self.effects.push(effect);
    }

    /// Ends an attempt to take a snapshot. The next one begins when enough new entries have been applied.
    pub(super) fn snapshot_attempted(&mut self, index: LogIndex) {
        self.snapshots.is_taking = false;
        self.snapshots.taken_index = index;
        self.snapshots.taken_bytes = self.snapshots.dispatched_bytes;
    }

    /// Takes a snapshot with the state if `peer` can receive it now. It can be as large as the database.
    pub(super) fn take_full_snapshot(&mut self, peer: &Progress) {
        if self.snapshots.damage.in_snapshot {
            return self.heal();
        }
        let responds = peer.has_responded_within(self.config.election_timeout_max, self.now);
        let is_pause_over = self.now >= self.snapshots.full_refused_until;
        let has_state = self.can_serve() || (self.halt().is_some() && !self.has_lost_state);
        if responds && is_pause_over && self.can_take_snapshot() && has_state {
            self.take_snapshot(Effect::TakeFullSnapshot);
        }
    }

    /// Ends a failed attempt to take a snapshot for a peer. The attempt does not delay the next regular
    /// snapshot, because without that one, the log would keep growing.
    pub(super) fn full_snapshot_failed(&mut self) {
        self.snapshots.is_taking = false;
        // On a node with damaged data, the regular snapshot would fail in the same way, in an endless loop.
        if !self.can_heal() {
            (self.snapshots.taken_index, self.snapshots.taken_bytes) = self.snapshots.taken_before_full;
        }
        self.snapshots.full_refused_until = self.now.after(FULL_SNAPSHOT_PAUSE);
    }

    pub(super) fn snapshot_taken(&mut self, snapshot: SnapshotMeta) {
        self.snapshots.is_taking = false;
        self.snapshots.is_unsupported = false;
        self.space.has_failed_optional &= self.now < self.snapshots.full_refused_until;
        self.snapshots.failure.take_if(|failure| !(failure.is_full && snapshot.without_state));
        self.keep_latest(snapshot);
        self.limit_trailing_bytes();
        self.limit_unmeasured_hold();
    }

    /// Remembers the snapshot if it is newer than the latest one, or if only this one has an intact state.
    fn keep_latest(&mut self, snapshot: SnapshotMeta) {
        self.snapshots.kept = None;
        let rank = |snapshot: &SnapshotMeta| (snapshot.last, !snapshot.without_state);
        let is_damaged = self.snapshots.damage.in_snapshot;
        let is_worse = |latest: &SnapshotMeta| {
            rank(latest) < rank(&snapshot) || (is_damaged && latest.last == snapshot.last)
        };
        if self.snapshots.latest.as_ref().is_none_or(is_worse) {
            self.snapshots.damage.in_snapshot = false;
            self.snapshots.latest = Some(snapshot);
        }
    }

    /// Purges the entries that the newest snapshot covers, except for the trailing entries. Also reports
    /// which snapshots the storage must keep.
    pub(super) fn purge_log(&mut self) {
        self.snapshots.kept.take_if(|kept| self.space.is_short || kept.last.index < self.log.purged().index);
        let Some(latest) = self.snapshots.latest.as_ref().filter(|_| !self.failures.is_rebuilding) else {
            return;
        };
        let (latest_id, kept_id) = (latest.id, self.snapshots.kept.as_ref().map(|kept| kept.id));
        let mut covered = self.before_trailing(self.snapshots.kept.as_deref().unwrap_or(latest).last.index);
        if covered > self.log.purged().index {
            covered = covered.min(self.retention_limit()).min(self.archive_limit());
        }
        covered = covered.max(self.obsolete_first_entry());
        // Damaged entries are of no use to any peer.
        covered = covered.max(self.snapshots.damage.last_within(latest.last.index));
        // The leader's snapshot may cover entries that this node has in its log, but has not applied yet.
        // Once it is restored, they count as applied even before they are flushed.
        covered = covered.min(self.log.flushed());
        let index = covered.min(self.applied_index).min(self.purge_limit());
        if index > self.log.purged().index
            && let Some(term) = self.log.terms().term_at(index)
        {
            let through = LogId::new(term, index);
            self.log.purge(through);
            self.space.purging = Some(through);
            self.effects.push(Effect::Purge { through });
        }
        let peers = || self.leadership().into_iter().flat_map(|leadership| leadership.peers.values());
        let sending = || peers().filter_map(|peer| peer.snapshot.as_ref()).map(|it| it.snapshot.id);
        let retained = || sending().chain(kept_id).chain([latest_id]);
        if !retained().eq(self.snapshots.retained.iter().copied()) {
            let ids: Vec<u64> = retained().collect();
            self.snapshots.retained.clone_from(&ids);
            self.effects.push(Effect::RetainSnapshots { ids });
        }
    }
}

// Sending snapshots.
impl Protocol {
    /// Returns each transfer's share of `snapshot_bytes_per_second`, or 0 if there is no limit.
    pub(super) fn snapshot_rate<'a>(&self, peers: impl Iterator<Item = &'a Progress>) -> u64 {
        if self.config.snapshot_bytes_per_second == 0 {
            return 0;
        }
        let transfers: u64 =
            count(peers, SnapshotTransfer::is_sending).max(1).saturating_add(self.snapshots.other_transfers);
        self.config.snapshot_bytes_per_second.div_ceil(transfers)
    }

    /// Returns how many transfers of this node share `snapshot_bytes_per_second`, or `None` without a limit.
    pub(crate) fn limited_transfers(&self) -> Option<u64> {
        let peers = self.leadership().into_iter().flat_map(|leadership| leadership.peers.values());
        (self.config.snapshot_bytes_per_second > 0).then(|| count(peers, SnapshotTransfer::is_under_way))
    }

    /// Starts a snapshot transfer if the peer needs purged entries, and sends the next chunks (Raft §7).
    pub(super) fn send_snapshot(&mut self, to: NodeId, peer: &mut Progress, rate: u64) {
        self.send_lost_state(to, peer);
        let Some(latest) = &self.snapshots.latest else { return };
        let purged = self.log.purged().index;
        peer.follow_purge(purged);
        let needs_snapshot = peer.needs_snapshot || peer.next_index().previous() < purged;
        let can_begin = match &peer.snapshot {
            None => needs_snapshot,
            // Other transfers continue, even if there is a newer snapshot.
            Some(transfer) => !peer.is_replicating() && transfer.is_superseded_by(latest),
        };
        if can_begin && let Some(snapshot) = self.snapshot_for(to) {
            peer.begin_snapshot(SnapshotTransfer::new(snapshot, self.config.election_timeout_max), purged);
        } else if peer.snapshot.is_none() && peer.next_index() <= purged {
            peer.skip_purged(purged);
        } else if peer.snapshot.is_none() && peer.needs_snapshot {
            self.take_full_snapshot(peer);
        }
        self.update_retention(peer);
        let Some(transfer) = &mut peer.snapshot else { return };
        for (offset, bytes_max) in transfer.next_chunks(self.now, &self.config, rate) {
            let (term, snapshot) = (self.hard_state.term, transfer.snapshot.clone());
            self.effects.push(Effect::SendSnapshot { to, term, snapshot, offset, bytes_max });
        }
    }

    /// Called when snapshot `id` is gone or damaged. The peers that were receiving it get a newer one.
    pub(super) fn snapshot_gone(&mut self, id: u64) {
        if self.snapshots.latest.as_ref().is_some_and(|latest| latest.id == id) {
            self.snapshot_damaged();
        }
        let Some(leadership) = self.leadership_mut() else { return };
        for peer in leadership.peers.values_mut() {
            peer.needs_snapshot |= peer.snapshot.take_if(|transfer| transfer.snapshot.id == id).is_some();
        }
    }

    pub(super) fn handle_install_reply(&mut self, from: NodeId, reply: InstallSnapshotReply) {
        let Protocol { role: RoleState::Leader(leadership), config, now, .. } = self else { return };
        let Some(peer) = leadership.peers.get_mut(&from).filter(|peer| peer.has_answered()) else { return };
        peer.responded(*now, config.election_timeout_max);
        let transfer = peer.snapshot.as_mut().filter(|transfer| transfer.snapshot.id == reply.snapshot_id);
        let Some(transfer) = transfer else { return };
        if reply.installed {
            let last = transfer.snapshot.last.index;
            peer.snapshot_installed(last);
        } else {
            transfer.acknowledge(reply.next_offset, *now, config);
        }
    }
}

// Receiving snapshots.
impl Protocol {
    /// Handles a chunk of the leader's snapshot (Raft Figure 13).
    pub(super) fn handle_snapshot_chunk(&mut self, from: NodeId, request: InstallSnapshot) {
        let is_other_leader = self.leader.is_some_and(|leader| leader != from);
        if self.role() == Role::Leader || is_other_leader || !is_well_formed(&request) {
            return;
        }
        self.follow(from);
        let InstallSnapshot { snapshot, offset, data, .. } = request;
        if self.is_contradicted_by(snapshot.last) {
            return;
        }
        if !self.snapshots.enabled || self.snapshots.restoring.is_some() || self.is_covered(&snapshot) {
            return;
        }
        if self.now < self.snapshots.refused_until {
            // No answer is needed, because the leader asks again every few seconds.
            return;
        }
        let is_same = |receiving: &ReceivedSnapshot| receiving.snapshot.id == snapshot.id;
        if !self.snapshots.receiving.as_ref().is_some_and(is_same) {
            let snapshot = snapshot.clone();
            self.snapshots.receiving =
                Some(ReceivedSnapshot { snapshot, next_offset: 0, is_finishing: false });
        }
        if self.snapshots.receiving.as_ref().is_some_and(|receiving| !receiving.is_finishing) {
            self.effects.push(Effect::StoreSnapshotChunk { snapshot, offset, data });
        }
    }

    /// Returns whether this node already has everything that the snapshot covers. If so, also informs the
    /// leader, provided that the log is flushed up to the end of the snapshot.
    fn is_covered(&mut self, snapshot: &SnapshotMeta) -> bool {
        let last = snapshot.last;
        // Committed entries are never rolled back. If the log has the last entry of the snapshot, the node
        // keeps it and all later entries (Raft Figure 13, step 6).
        let is_missing = last.index > self.commit_index && !self.log.holds(last);
        if is_missing || self.restores_lost_state(snapshot) {
            return false;
        }
        self.snapshots.receiving = None;
        // A snapshot covers only committed entries, so both logs are equal up to its end.
        self.following.verified = self.following.verified.max(last.index);
        // The snapshot may have skipped a command whose decision is not in this log yet.
        if snapshot.membership.decided_at() <= last.index {
            self.commit_to(last.index);
        }
        if self.log.flushed() >= last.index {
            self.answer_install(snapshot, snapshot.size_bytes, true);
        }
        true
    }

    fn answer_install(&mut self, snapshot: &SnapshotMeta, next_offset: u64, installed: bool) {
        let Some(leader) = self.leader.filter(|_| self.role() == Role::Follower) else { return };
        let reply =
            InstallSnapshotReply { term: self.term(), snapshot_id: snapshot.id, next_offset, installed };
        self.send(leader, Message::InstallSnapshotReply(reply));
    }

    pub(super) fn snapshot_chunk_stored(&mut self, id: u64, next_offset: u64) {
        let is_flushed = self.hard_state_is_flushed();
        let Some(receiving) = &mut self.snapshots.receiving else { return };
        if receiving.snapshot.id != id || receiving.is_finishing {
            return;
        }
        receiving.next_offset = next_offset;
        // Finish only after the current term is flushed. Otherwise, a crash could make this node forget the
        // term. The leader keeps asking until then.
        receiving.is_finishing = is_flushed && next_offset >= receiving.snapshot.size_bytes;
        let snapshot = receiving.snapshot.clone();
        if receiving.is_finishing {
            self.effects.push(Effect::FinishSnapshot { snapshot: snapshot.clone() });
        }
        self.answer_install(&snapshot, next_offset, false);
    }

    /// Restores the state machine from the received snapshot, which is now durable. Until that succeeds, the
    /// node keeps its log and its own snapshot, because a snapshot that cannot be restored must not cost any
    /// data.
    pub(super) fn snapshot_received(&mut self, id: u64) {
        let received = self.snapshots.receiving.take_if(|receiving| receiving.snapshot.id == id);
        let Some(ReceivedSnapshot { snapshot, .. }) = received else { return };
        // In the meantime, the log may have caught up, or an election may have begun.
        if self.is_covered(&snapshot) || self.role() != Role::Follower {
            return;
        }
        self.snapshots.restoring = Some(snapshot.clone());
        self.effects.push(Effect::RestoreSnapshot { snapshot });
    }

    /// Raft Figure 13, steps 6 and 7. Called when the state machine is restored, and the node would also
    /// restore this snapshot after a restart. Replaces the log, unless the log already contains the
    /// snapshot's last entry.
    pub(super) fn snapshot_restored(&mut self, id: u64) {
        let Some(snapshot) = self.snapshots.restoring.clone().filter(|snapshot| snapshot.id == id) else {
            return;
        };
        let last = snapshot.last;
        self.snapshots.failures = 0;
        self.has_lost_state = false;
        if self.role() != Role::Leader {
            self.expect_backlog();
        }
        self.state_replaced(&snapshot);
        self.snapshot_attempted(last.index);
        self.keep_latest(snapshot.clone());
        self.dispatched_index = last.index;
        if self.log.holds(last) {
            self.commit_to(last.index);
            return self.finish_install();
        }
        if self.role() != Role::Follower {
            // This node cannot win the election, because its log lacks a committed entry.
            self.become_follower(self.term(), None);
        }
        self.log.truncate(Cut::AllForSnapshot(last.index), self.commit_index);
        // The disk must first remove the old log, then record where the new log begins, and only then do
        // later writes. So the removal is a separate write.
        self.persist();
        self.effects.push(Effect::Purge { through: last });
        self.log.restart_after(&snapshot);
        self.commit_to(last.index);
        if snapshot.is_backup_before_skip() {
            self.prepare_skip();
        }
    }

    /// Handles a snapshot that the state machine could not restore. The state machine has kept its previous
    /// state.
    pub(super) fn snapshot_rejected(&mut self, id: u64) {
        if self.snapshots.restoring.take_if(|snapshot| snapshot.id == id).is_some() {
            self.refuse_snapshots();
        }
    }

    pub(super) fn refuse_snapshots(&mut self) {
        let pause = REFUSE_MIN * 2_u32.saturating_pow(self.snapshots.failures.min(10));
        self.snapshots.failures += 1;
        self.snapshots.refused_until = self.now.after(pause.min(REFUSE_MAX));
    }

    pub(super) fn log_purged(&mut self, through: LogId) {
        self.space.purging.take_if(|last| last.index <= through.index);
        if self.snapshots.restoring.as_ref().is_some_and(|snapshot| snapshot.last == through) {
            self.finish_install();
        }
    }

    /// Informs the leader that both the state and the log are replaced. The log continues after the snapshot.
    fn finish_install(&mut self) {
        let Some(snapshot) = self.snapshots.restoring.take() else { return };
        self.applied_index = self.applied_index.max(snapshot.last.index);
        self.following.verified = self.following.verified.max(snapshot.last.index);
        self.answer_install(&snapshot, snapshot.size_bytes, true);
    }
}

impl Snapshots {
    fn can_take(&self) -> bool {
        self.enabled && !self.is_taking && self.restoring.is_none()
    }

    /// thesis §5.1.2: before the next snapshot, the log must grow by the size of the last snapshot.
    /// Otherwise, a node with a large state would write more data for snapshots than for the log.
    fn is_due(&self, applied: LogIndex, config: &Config) -> bool {
        let entries = applied.0.saturating_sub(self.taken_index.0);
        let bytes = self.dispatched_bytes - self.taken_bytes;
        let latest_bytes = self.latest.as_ref().map_or(0, |latest| latest.size_bytes);
        entries > 0
            && (entries >= config.snapshot_entries || bytes >= config.snapshot_bytes)
            && (latest_bytes <= SMALL_BYTES || bytes >= latest_bytes)
    }
}

fn count<'a>(peers: impl Iterator<Item = &'a Progress>, counts: fn(&SnapshotTransfer) -> bool) -> u64 {
    peers.filter(|peer| peer.snapshot.as_ref().is_some_and(counts)).count() as u64
}

/// Returns whether the request is consistent. For example, the snapshot must contain voters, and its last
/// entry must not be from a later term than the leader's.
fn is_well_formed(request: &InstallSnapshot) -> bool {
    let SnapshotMeta { last, time, membership, membership_log_id, size_bytes, .. } = &request.snapshot;
    let end = request.offset.checked_add(request.data.len() as u64);
    last.index.0 > 0
        && last.index.0 < u64::MAX
        && last.term.0 > 0
        && last.term <= request.term
        && *time <= ClusterTime::MAX
        && membership_log_id.index <= last.index
        && !membership.voters().is_empty()
        && end.is_some_and(|end| end <= *size_bytes)
}
