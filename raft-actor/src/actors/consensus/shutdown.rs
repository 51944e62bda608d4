//! A clean shutdown: the node finishes its pending writes, transfers leadership, returns the writes that were
//! forwarded meanwhile, gives its vote to a spare, stops, and takes its [last snapshot](last_snapshot)
//! while it archives its last entries. [`ShutdownState`] tells the handles of the node how it has ended.

mod barrier;
mod last_snapshot;

use std::sync::Arc;

use self::{barrier::Barrier, last_snapshot::PeerDigests};
use super::{Consensus, clients::Clients, peers::Peers};
use crate::{
    actors::{
        messages::ToLogStore,
        shutdown_state::{ARCHIVE, LastEntries, ShutdownState},
    },
    core::Raft,
    environment::runtime::{Affinity, SharedRuntime, mailbox::Addr},
    model::{
        config::Config,
        types::{Role, Time},
    },
};

pub(super) struct Shutdown {
    pub(super) state: Arc<ShutdownState>,
    pub(super) barrier: Barrier,
    pub(super) digests: PeerDigests,
    phase: Phase,
    began: Time,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The node rejects new writes, and completes those in progress.
    FinishingWrites,
    TransferringLeadership {
        until: Time,
    },
    /// The node no longer leads, and returns forwarded writes to their senders. See [`barrier`].
    ReturningWrites {
        until: Time,
    },
    /// The node waits until a spare has its vote, if there can be one. It still votes and acknowledges.
    HandingOverVote {
        /// When the node has first and last announced this.
        announced: Option<(Time, Time)>,
    },
    /// The state machine finishes the entries that only this node may have applied. The next leader must know
    /// whether it has failed on one.
    FinishingEntries,
    Stopped,
}

const HAND_OVER_VOTE: Phase = Phase::HandingOverVote { announced: None };

impl Shutdown {
    pub(super) fn new(state: Arc<ShutdownState>) -> Shutdown {
        Shutdown {
            state,
            barrier: Barrier::default(),
            digests: PeerDigests::default(),
            phase: Phase::Running,
            began: Time(0),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    fn begin(&mut self, now: Time) {
        if self.is_running() {
            (self.phase, self.began) = (Phase::FinishingWrites, now);
        }
    }

    /// Stops the node because of an error.
    pub(super) fn fail(&mut self, reason: String) {
        self.state.fail(reason);
        self.phase = Phase::Stopped;
    }

    /// Waits for the pending writes. Returns `true` once, when the core must begin the leadership transfer.
    /// `awaits_successor` says that all followers are busy with housekeeping.
    pub(super) fn finish_writes(
        &mut self,
        clients: &mut Clients,
        raft: &Raft,
        config: &Config,
        awaits_successor: bool,
        now: Time,
    ) -> bool {
        let Phase::FinishingWrites = self.phase else { return false };
        clients.forwarding.reject_waiting();
        // Wait for the applier as well: it answers clients, and needs the replicators to answer those of
        // other nodes.
        let is_finished = !clients.writes.any_waiting()
            && clients.runs.len() == 0
            && clients.forwarding.is_empty()
            && raft.applied_index() >= raft.commit_index()
            && !raft.owes_receipt();
        // Committed writes need no quorum, and only this node can send their responses.
        let is_applying = raft.role() == Role::Leader
            && (raft.applied_index() < raft.commit_index() || clients.runs.is_executing())
            && raft.apply_stalled_for(now).is_none();
        let is_catching_up = raft.has_unapplied_results() && raft.apply_stalled_for(now).is_none();
        let limit = match is_applying || is_catching_up || awaits_successor {
            true => config.final_apply_timeout(),
            false => config.election_timeout_max,
        };
        let is_over = (is_finished && !awaits_successor) || now >= self.began.after(limit);
        if is_over {
            self.phase = Phase::TransferringLeadership { until: now.after(config.election_timeout_max) };
        }
        is_over
    }

    /// A shutdown tries only once to transfer leadership.
    pub(super) fn transfer_ended(&mut self, has_succeeded: bool, raft: &Raft) {
        if let Phase::TransferringLeadership { until } = self.phase {
            self.barrier = Barrier::begin(raft);
            self.phase = if has_succeeded { Phase::ReturningWrites { until } } else { HAND_OVER_VOTE };
        }
    }

    /// Continues when the node has nothing left to transfer or return, or no time.
    pub(super) fn finish_transfer(&mut self, raft: &Raft, peers: &mut Peers, now: Time) {
        let is_over = match self.phase {
            Phase::TransferringLeadership { until } => {
                raft.role() != Role::Leader || raft.membership().voters().len() < 2 || now >= until
            }
            Phase::ReturningWrites { until } => self.barrier.advance(raft, peers) || now >= until,
            _ => false,
        };
        if is_over {
            self.phase = HAND_OVER_VOTE;
        }
    }

    /// Continues unless the node waits for a stand-in. Returns `true` if the core must announce the stop.
    pub(super) fn hand_over_vote(
        &mut self,
        raft: &Raft,
        peers: &mut Peers,
        config: &Config,
        now: Time,
    ) -> bool {
        let Phase::HandingOverVote { announced } = self.phase else { return false };
        let first = announced.map_or(now, |(first, _)| first);
        let mut stand_ins = raft.possible_stand_ins();
        // A follower may not have tried to connect to a learner for a long time.
        if now.since(first) >= config.election_timeout_min {
            stand_ins.retain(|node| peers.reachable(*node).is_some());
        }
        if stand_ins.is_empty() || now.since(first) >= config.stand_in_timeout() {
            self.phase = Phase::FinishingEntries;
            return false;
        }
        let is_due = announced.is_none_or(|(_, last)| now.since(last) >= config.heartbeat_interval);
        if is_due {
            self.phase = Phase::HandingOverVote { announced: Some((first, now)) };
        }
        is_due
    }

    /// Stops the node unless it still applies entries first, or waits for digests. Returns `true` if the
    /// leader must step down.
    pub(super) fn finish_entries(
        &mut self,
        raft: &Raft,
        peers: &mut Peers,
        config: &Config,
        now: Time,
    ) -> bool {
        if self.phase != Phase::FinishingEntries {
            return false;
        }
        // The shutdown waits this long for the applier in any case.
        let limit = config.shutdown_timeout.saturating_add(config.election_timeout_max);
        let awaits_digests = now.since(self.began) < config.election_timeout_min
            && self.digests.awaited.iter().any(|node| peers.reachable(*node).is_some());
        if !awaits_digests
            && !raft.owes_bound()
            && (!raft.is_applying_first() || now.since(self.began) >= limit)
        {
            self.phase = Phase::Stopped;
        }
        raft.owes_bound()
    }
}

impl Consensus {
    /// Called when the core has stopped. The log stays open for the last snapshot, and for the archive.
    pub(super) fn close_log(&mut self, runtime: &SharedRuntime, now: Time) {
        let state: Arc<ShutdownState> = self.shutdown.state.clone();
        let archives: bool = state.runs(ARCHIVE) && state.failure().is_none();
        if let Some(entries) = self.raft.unarchived(true).filter(|_| archives) {
            let limit = self.config.shutdown_timeout.saturating_add(self.config.election_timeout_max);
            state.set_last_entries(LastEntries { entries, until: self.shutdown.began.after(limit) });
        }
        let snapshot = self.order_last_snapshot(runtime.clone(), now);
        if snapshot.is_none() && !archives {
            return;
        }
        // The task stops the log store in place of `Actors`.
        let log_store: Addr<ToLogStore> = std::mem::replace(&mut self.actors.log_store, Addr::new(0));
        let close = async move {
            if let Some(snapshot) = snapshot {
                snapshot.await;
            }
            state.ended(ARCHIVE).await;
            log_store.send(ToLogStore::Stop);
        };
        runtime.spawn("last snapshot", Affinity::Any, Box::pin(close));
    }
}
