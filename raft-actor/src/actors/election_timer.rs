//! The election timer (Raft §5.2). In a running node, an election timeout comes only from this actor.
//!
//! The core chooses the deadline, and the consensus actor arms the timer with it. A heartbeat postpones the
//! deadline, but not the timer, so it costs no message. The timer then fires too early: the consensus actor
//! ignores that timeout, and arms the timer again.

use super::messages::{ToConsensus, ToElectionTimer};
use crate::{
    environment::runtime::{
        actor::{Actor, Context},
        mailbox::Addr,
    },
    model::types::Time,
};

pub(crate) struct ElectionTimer {
    consensus: Addr<ToConsensus>,
    deadline: Option<Time>,
}

impl ElectionTimer {
    pub(crate) fn new(consensus: Addr<ToConsensus>) -> ElectionTimer {
        ElectionTimer { consensus, deadline: None }
    }
}

impl Actor for ElectionTimer {
    type Message = ToElectionTimer;

    async fn handle(&mut self, batch: &mut Vec<ToElectionTimer>, context: &mut Context<ToElectionTimer>) {
        for message in batch.drain(..) {
            match message {
                ToElectionTimer::Arm { deadline } => self.deadline = Some(deadline),
                ToElectionTimer::Stop => return context.stop(),
            }
        }
        let Some(deadline) = self.deadline else { return };
        if context.now() >= deadline {
            self.deadline = None;
            self.consensus.send(ToConsensus::ElectionTimeout);
        } else {
            context.set_deadline(deadline);
        }
    }
}
