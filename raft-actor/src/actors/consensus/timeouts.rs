//! When the core receives [`Input::Tick`]. The election timer causes the tick at the election deadline, and
//! the consensus actor all others.

use super::Consensus;
use crate::{
    actors::messages::{ToConsensus, ToElectionTimer},
    core::Input,
    environment::runtime::actor::Context,
    model::types::Time,
};

impl Consensus {
    pub(super) fn set_timers(&mut self, now: Time, context: &mut Context<ToConsensus>) {
        self.arm_election_timer();
        if let Some(deadline) = self.deadline(now) {
            context.set_deadline(deadline);
        }
    }

    /// Arms the timer, unless it already fires in time. So its mailbox needs no limit: until the timer
    /// responds, only a deadline that is earlier than all before it causes a message.
    fn arm_election_timer(&mut self) {
        if let Some(deadline) = self.raft.election_deadline()
            && self.timer_armed_for.is_none_or(|armed| deadline < armed)
        {
            self.timer_armed_for = Some(deadline);
            self.actors.election_timer.send(ToElectionTimer::Arm { deadline });
        }
    }

    /// Ignores a timeout that is out of date. If the same batch contains a heartbeat, the core ignores it.
    pub(super) fn election_timer_fired(&mut self, now: Time) {
        self.timer_armed_for = None;
        if self.raft.election_deadline().is_some_and(|deadline| now >= deadline) {
            self.inputs.push(Input::Tick);
        }
    }

    /// Returns when the next tick is due. Returns `None` if that tick must come from the election timer.
    pub(super) fn next_tick(&self, now: Time) -> Option<Time> {
        let due: Time = self.raft.deadline();
        self.raft.election_deadline().is_none_or(|election| due.max(now) < election).then_some(due)
    }

    /// Returns when this actor has something to do even if no message arrives.
    fn deadline(&self, now: Time) -> Option<Time> {
        let anyone_waits = !self.clients.is_empty()
            || !self.restart.held_reads.is_empty()
            || !self.shutdown.is_running()
            || self.turns.is_active();
        let check = anyone_waits.then_some(self.next_check);
        let event = self.reports.events.committed_event_due(&self.raft);
        let run = self.clients.runs.due(&self.raft, now);
        [check, event, run, self.restart.record_at, self.next_tick(now)].into_iter().flatten().min()
    }
}
