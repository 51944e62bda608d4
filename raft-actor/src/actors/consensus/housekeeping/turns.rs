//! Decides when this node may pause its state machine: in its turn, and while another node leads.
//!
//! A follower asks the leader, which grants one turn at a time. For its own turn, a leader transfers
//! leadership, and asks for it back afterwards. A node repeats its request or its report every heartbeat
//! interval, so nothing is stored, and a new leader soon knows who is busy. Every wait has a limit: a lost
//! message or an older release can cause a pause, but never prevents the work.
//!
//! Leadership moves only in a [healthy](super::health_check) cluster. In any other, the leader does its work
//! itself.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use super::{
    TurnSignals,
    health_check::{HealthCheck, Verdict},
};
use crate::{
    actors::{consensus::peers::Peers, messages::Job},
    core::{Input, Raft},
    model::{
        config::Config,
        message::{Housekeeping, Message},
        status::StateDigest,
        types::{LogIndex, NodeId, Role, Term, Time},
    },
};

/// After this time, a node does its work without a turn.
const WAIT_MAX: Duration = Duration::from_secs(100);

/// A leader stays for this long, unless a client waits for the work. Each change delays some writes.
const TENURE_MIN: Duration = Duration::from_secs(60);

/// A slow receiver of a backup prolongs a turn by at most this time. Older clients wait for 30 seconds.
const BACKUP_MAX: Duration = Duration::from_secs(20);

/// The pause after a transfer that has failed, and so has blocked writes for an election timeout.
const RETRY_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Turns {
    /// `election_timeout_max`. Within this time, a busy node reports, and a leader responds.
    timeout: Duration,
    pub(super) signals: Arc<TurnSignals>,
    /// The work that waits for the next turn.
    pub(super) waiting: Vec<Job>,
    waiting_since: Time,
    /// Whether a client waits for any of it.
    pub(super) is_requested: bool,
    pub(super) own: Option<Turn>,

    // As a follower:
    last_response: Time,
    is_granted: bool,

    // As the leader:
    /// The last report of each follower that has its turn.
    busy: BTreeMap<NodeId, Time>,
    /// The previous leader, and since when it wants to lead again.
    predecessor: Option<(NodeId, Time)>,
    /// The term of the node that leads during this node's turn.
    stand_in_term: Option<Term>,
    no_transfer_before: Time,
    pub(super) check: Option<HealthCheck>,
}

/// A turn lasts until the work is done, and the state machine has caught up.
#[derive(Default)]
pub(super) struct Turn {
    term: Term,
    /// The number of jobs that pause the state machine, or are about to.
    pub(super) pauses: usize,
    pub(super) has_snapshot: bool,
    /// Whether this node has begun a round of digests as the leader, and has yet to compute its own.
    pub(super) leads_round: bool,
    /// The backups of this turn, which live until they are written and checked, and their start.
    pub(super) backups: Vec<(Weak<()>, Time)>,
    /// The commit index at the end of the last pause.
    pub(super) backlog_end: LogIndex,
}

impl Turns {
    pub(crate) fn new(config: &Config) -> Turns {
        Turns { timeout: config.election_timeout_max, ..Turns::default() }
    }

    /// Returns whether this node has its turn, or waits for it.
    pub(crate) fn is_active(&self) -> bool {
        self.own.is_some() || !self.waiting.is_empty()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.own.as_ref().is_some_and(|turn| turn.pauses > 0)
    }

    fn has_led_enough(&self, raft: &Raft, now: Time) -> bool {
        self.is_requested || raft.serving_for(now) >= Some(TENURE_MIN)
    }

    fn is_held(&self) -> bool {
        self.signals.tasks.any() || self.signals.moves.any()
    }

    pub(super) fn wait(&mut self, job: Job, now: Time) {
        if self.waiting.is_empty() {
            (self.waiting_since, self.last_response, self.is_granted) = (now, now, false);
        }
        if matches!(job, Job::Digest(..)) {
            // The followers pause at the same entry, and have not reported that yet.
            self.no_transfer_before = self.no_transfer_before.max(now.after(self.timeout));
        }
        self.waiting.push(job);
    }

    fn set_behind(&self, is_behind: bool, inputs: &mut Vec<Input>) {
        if self.signals.is_behind.swap(is_behind, Ordering::Relaxed) != is_behind {
            inputs.push(Input::Housekeeping { is_busy: is_behind });
        }
    }

    pub(super) fn verdict(&self) -> Verdict {
        self.check.as_ref().map_or(Verdict::Pending, |check| check.verdict)
    }

    pub(super) fn begin(&mut self, raft: &Raft, inputs: &mut Vec<Input>) -> &mut Turn {
        self.set_behind(true, inputs);
        self.own.get_or_insert_with(|| Turn { term: raft.term(), ..Turn::default() })
    }

    /// Tells the leader that the turn continues, or ends it. `has_digest` says that one is still to come.
    pub(super) fn report(
        &mut self,
        has_digest: bool,
        raft: &Raft,
        peers: &mut Peers,
        inputs: &mut Vec<Input>,
        now: Time,
    ) {
        let Some(turn) = &self.own else { return };
        let is_behind = turn.pauses > 0 || has_digest || raft.has_backlog_through(turn.backlog_end);
        self.set_behind(is_behind, inputs);
        let is_open =
            |(view, since): &(Weak<()>, Time)| view.strong_count() > 0 && now.since(*since) < BACKUP_MAX;
        // The check of a backup should end before this node leads again.
        let has_backup = raft.role() != Role::Leader && turn.backups.iter().any(is_open);
        if is_behind || turn.has_snapshot || has_backup {
            self.last_response = now;
            if raft.apply_stalled_for(now).or(raft.disk_stalled_for(now)).is_none() {
                tell_leader(Housekeeping::Busy, raft, peers);
            }
            return;
        }
        self.own = None;
        let has_led = self.stand_in_term.take() == Some(raft.term());
        tell_leader(if has_led { Housekeeping::Reclaim } else { Housekeeping::Done }, raft, peers);
    }

    /// Returns whether the work that waits can begin. If not, a follower asks for its turn.
    pub(super) fn request(&mut self, raft: &Raft, peers: &mut Peers, now: Time) -> bool {
        if self.waiting.is_empty() {
            return false;
        }
        let is_urgent = raft.snapshot_needs().is_snapshot_urgent && self.waiting.iter().any(Job::is_snapshot);
        // A node that waits at a failed command has no writes to delay.
        if is_urgent || raft.is_halt_overdue() || now.since(self.waiting_since) >= WAIT_MAX {
            return true;
        }
        if raft.role() == Role::Leader {
            (self.last_response, self.is_granted) = (now, false);
            let is_unhealthy = !matches!(self.verdict(), Verdict::Pending | Verdict::Healthy);
            let stays = (self.signals.tasks.any() || is_unhealthy) && self.has_led_enough(raft, now);
            return self.is_free(raft, now) && (stays || !raft.turn_view().has_stand_in);
        }
        // The first entry of the stand-in proves its election.
        if self.stand_in_term == Some(raft.term()) && raft.last_log_id().term == raft.term() {
            return self.own.is_none();
        }
        let begins = self.is_granted || now.since(self.last_response) >= self.timeout.saturating_mul(2);
        if !begins && self.own.is_none() {
            tell_leader(Housekeeping::Request, raft, peers);
        }
        begins
    }

    /// Returns the transfer that is due, if this node leads.
    pub(super) fn transfer(
        &mut self,
        digests: &[StateDigest],
        raft: &Raft,
        peers: &mut Peers,
        now: Time,
    ) -> Option<Input> {
        let check = self.check.take();
        if raft.role() != Role::Leader {
            (self.predecessor, self.no_transfer_before) = (None, now);
            self.busy.clear();
            return None;
        }
        self.busy.retain(|_, reported| now.since(*reported) < self.timeout);
        if self.is_held()
            && raft.serving_for(now) < Some(TENURE_MIN)
            && let Some((_, since)) = &mut self.predecessor
        {
            *since = now;
        }
        self.predecessor.take_if(|(_, since)| now.since(*since) >= RETRY_AFTER);
        raft.serving_for(now)?;
        self.stand_in_term = None;
        if now < self.no_transfer_before || self.is_held() {
            return None;
        }
        let (wanted, is_for_turn) = match (&self.own, self.predecessor) {
            (_, Some((node, _))) => (Some(node), false),
            // This node has won an election during its turn.
            (Some(turn), _) if turn.term < raft.term() && turn.pauses > 0 => (None, false),
            _ if self.is_due(raft, now) => (None, true),
            _ => return None,
        };
        let check = self.check.insert(check.unwrap_or_else(|| HealthCheck::new(now)));
        check.update(digests, raft, peers, self.timeout, now);
        let mut stand_ins = raft.turn_view().stand_ins.into_iter();
        let to = match (wanted, check.verdict) {
            (Some(wanted), Verdict::Healthy | Verdict::Uncompared) => {
                stand_ins.find(|node| *node == wanted)?
            }
            (None, Verdict::Healthy) => stand_ins.find(|node| !check.is_uncompared(*node, digests))?,
            _ => return None,
        };
        self.stand_in_term = raft.term().next().filter(|_| is_for_turn);
        self.no_transfer_before = now.after(RETRY_AFTER);
        Some(Input::PlannedTransfer { to })
    }

    /// Returns whether the next turn is that of this leader.
    fn is_due(&self, raft: &Raft, now: Time) -> bool {
        let waits =
            !self.waiting.is_empty() && self.has_led_enough(raft, now) && now >= self.no_transfer_before;
        waits && !self.is_held() && self.is_free(raft, now)
    }

    /// Returns whether this node leads, and knows that nobody has a turn.
    fn is_free(&self, raft: &Raft, now: Time) -> bool {
        raft.serving_for(now) >= Some(self.timeout) && self.busy.is_empty() && self.own.is_none()
    }

    /// Handles a message about turns, and returns the response if it needs one.
    pub(super) fn receive(
        &mut self,
        from: NodeId,
        message: Housekeeping,
        raft: &Raft,
        now: Time,
    ) -> Option<Housekeeping> {
        if raft.role() != Role::Leader {
            if raft.leader() == Some(from) && matches!(message, Housekeeping::Grant | Housekeeping::Wait) {
                (self.last_response, self.is_granted) = (now, message == Housekeeping::Grant);
            }
            return None;
        }
        match message {
            Housekeeping::Request => {
                let is_next = raft.is_halt_overdue() || (self.is_free(raft, now) && !self.is_due(raft, now));
                if !is_next && !self.busy.contains_key(&from) {
                    return Some(Housekeeping::Wait);
                }
                self.busy.insert(from, now);
                return Some(Housekeeping::Grant);
            }
            Housekeeping::Busy => _ = self.busy.insert(from, now),
            Housekeeping::Done => _ = self.busy.remove(&from),
            Housekeeping::Reclaim => {
                self.busy.remove(&from);
                self.predecessor = Some((from, now));
            }
            Housekeeping::Grant | Housekeeping::Wait | Housekeeping::Digest(_) => {}
        }
        None
    }
}

fn tell_leader(message: Housekeeping, raft: &Raft, peers: &mut Peers) {
    if let Some(leader) = raft.leader().filter(|leader| *leader != raft.id()) {
        peers.send(leader, Message::Housekeeping(message));
    }
}
