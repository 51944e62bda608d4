//! The sessions of a store whose leader runs each write before it enters the log.

use bytes::Bytes;

use super::{SessionTable, WriteId, is_mark};
use crate::{model::types::ClusterTime, state::state_machine::Position};

impl SessionTable {
    /// Returns whether the session would admit a write as new, and changes nothing. It has `unapplied`
    /// further writes, and its client has abandoned those below `lowest_awaited`.
    pub(in crate::state::exactly_once) fn admits(
        &self,
        now: ClusterTime,
        write: WriteId,
        unapplied: u64,
        lowest_awaited: u64,
    ) -> bool {
        self.sessions.get(&write.session).filter(|session| session.expires >= now).is_some_and(|session| {
            let abandoned: u64 =
                if session.owner.is_some() { 0 } else { lowest_awaited.max(write.lowest_awaited) };
            write.sequence >= abandoned.max(session.forgotten_below)
                && !session.answers.contains_key(&write.sequence)
                && session.has_room_for(write, unapplied)
        })
    }

    /// Renews the session of a write that has run. An earlier entry may have ended that session, or made it
    /// forget the number. The table would then not load with the output.
    pub(in crate::state::exactly_once) fn executed(
        &mut self,
        at: Position,
        write: WriteId,
        output: &[u8],
        budget: u64,
    ) {
        if self.use_now(at, write).is_none_or(|session| write.sequence < session.forgotten_below) {
            return;
        }
        // A slice would keep the whole entry in memory.
        let answer: Bytes = Bytes::copy_from_slice(output);
        match is_mark(output) {
            true => drop(self.change(write.session, |session| session.keep(write, answer))),
            false => self.cache(write, answer, budget),
        }
    }
}
