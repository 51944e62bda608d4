//! The memory limits for writes in MessagePack.
//!
//! During a rolling upgrade, two builds can encode the same output with different sizes. So the outputs are
//! only a cache here: their size decides which of them a node drops, but never which writes it remembers or
//! applies. Writes in postcard keep the rules of the releases that may have applied them.

use bytes::Bytes;

use super::{ANSWER_OVERHEAD, Sequences, Session, SessionId, SessionTable, WriteId};

impl SessionTable {
    /// Stores an output. The other sessions may keep `budget` bytes of outputs, and use as much memory again
    /// to remember their writes.
    pub(super) fn cache(&mut self, write: WriteId, answer: Bytes, budget: u64) {
        let Some(own) = self.change(write.session, |session| session.cache(write, answer)) else { return };
        let (own_bytes, own_writes) = (own.answer_bytes, own.older_writes());
        let bytes = |table: &SessionTable| table.usage.output_bytes - own_bytes;
        self.shrink_others(write.session, bytes, budget, |session| session.delete_outputs(u64::MAX, 0));
        let writes = |table: &SessionTable| table.usage.older_writes - own_writes;
        self.shrink_others(write.session, writes, budget / ANSWER_OVERHEAD, Session::forget_older_writes);
    }

    /// If `usage` exceeds `max`, shrinks the sessions that expire first. Frees an eighth of the limit, so
    /// that the next write does not need to do this again.
    fn shrink_others(
        &mut self,
        last_used: SessionId,
        usage: impl Fn(&SessionTable) -> u64,
        max: u64,
        shrink: fn(&mut Session) -> Sequences,
    ) {
        if usage(self) <= max {
            return;
        }
        let others: Vec<SessionId> = self.by_expiry.values().copied().filter(|id| *id != last_used).collect();
        for id in others {
            if usage(self) <= max / 8 * 7 {
                return;
            }
            let records: usize = self.changed.len();
            self.change(id, shrink);
            if self.changed.len() > records {
                self.changed.push((id, None));
            }
        }
    }
}

impl Session {
    /// Stores an output. If it does not fit, drops the oldest ones, even if the client still waits for them.
    fn cache(&mut self, write: WriteId, answer: Bytes) -> Sequences {
        let bytes_max: u64 = self.limits.answer_bytes_max;
        let mut changed: Sequences = match bytes_max.checked_sub(answer.len() as u64) {
            Some(rest) if self.answer_bytes > rest => self.delete_outputs(u64::MAX, rest.min(bytes_max / 2)),
            _ => Sequences::new(),
        };
        changed.extend(self.keep(write, answer));
        changed
    }

    /// Returns how many writes [`Session::forget_older_writes`] would forget.
    pub(super) fn older_writes(&self) -> u64 {
        if self.owner.is_some() { 0 } else { self.answers.len().saturating_sub(1) as u64 }
    }

    /// Forgets all writes but the newest, which is the most likely to be retried. A named session promises to
    /// remember more.
    fn forget_older_writes(&mut self) -> Sequences {
        match self.answers.last_key_value() {
            Some((&newest, _)) if self.older_writes() > 0 => self.forget_below(newest),
            _ => Sequences::new(),
        }
    }
}
