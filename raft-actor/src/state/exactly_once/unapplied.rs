//! The writes that a leader has run, but not applied. Its keys and sessions do not know them yet.
//!
//! The leader runs a write only if it is *certainly new*: it is not among these, and the applied table would
//! admit it. These lookups change no key and no session, because the log may refuse the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry};

use super::{
    apply::Retries,
    command::SessionId,
    keys::{KeyId, User},
    session_table::SessionTable,
};
use crate::model::types::{ClusterTime, LogIndex};

#[derive(Clone, Debug, Default)]
pub(super) struct Unapplied {
    /// Each write with its entry, and whether it has run.
    writes: VecDeque<(LogIndex, Retries, bool)>,
    keys: BTreeSet<KeyId>,
    keys_of_user: BTreeMap<User, u64>,
    sessions: BTreeMap<SessionId, InSession>,
}

#[derive(Clone, Debug, Default)]
struct InSession {
    /// The writes that have run.
    sequences: BTreeSet<u64>,
    /// The client has abandoned the writes below this number.
    lowest_awaited: u64,
    last_entry: LogIndex,
}

impl Unapplied {
    pub(super) fn is_certainly_new(
        &self,
        table: &mut SessionTable,
        now: ClusterTime,
        write: Retries,
    ) -> bool {
        match write {
            Retries::Unrecognized => true,
            Retries::Key(logged) => {
                let key = logged.key();
                let of_user: u64 = self.keys_of_user.get(&key.user).copied().unwrap_or(0);
                !self.keys.contains(&key.id) && table.keys.admits(now, key, [self.keys.len() as u64, of_user])
            }
            Retries::Session(write) => {
                let own: Option<&InSession> = self.sessions.get(&write.session);
                let (count, lowest_awaited) =
                    own.map_or((0, 0), |it| (it.sequences.len(), it.lowest_awaited));
                own.is_none_or(|it| !it.sequences.contains(&write.sequence))
                    && table.admits(now, write, count as u64, lowest_awaited)
            }
        }
    }

    pub(super) fn add(&mut self, index: LogIndex, write: Retries, has_run: bool) {
        match write {
            Retries::Key(logged) if has_run => {
                self.keys.insert(logged.key().id);
                *self.keys_of_user.entry(logged.key().user).or_default() += 1;
            }
            Retries::Session(write) => {
                let session: &mut InSession = self.sessions.entry(write.session).or_default();
                session.sequences.extend(has_run.then_some(write.sequence));
                session.lowest_awaited = session.lowest_awaited.max(write.lowest_awaited);
                session.last_entry = index;
            }
            Retries::Key(_) | Retries::Unrecognized => return,
        }
        self.writes.push_back((index, write, has_run));
    }

    pub(super) fn forget_through(&mut self, applied: LogIndex) {
        while let Some((index, write, has_run)) = self.writes.pop_front_if(|it| it.0 <= applied) {
            if let Retries::Key(logged) = write
                && let Entry::Occupied(mut count) = self.keys_of_user.entry(logged.key().user)
            {
                self.keys.remove(&logged.key().id);
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            } else if let Retries::Session(write) = write
                && let Entry::Occupied(mut session) = self.sessions.entry(write.session)
            {
                if session.get().last_entry == index {
                    session.remove();
                } else if has_run {
                    session.get_mut().sequences.remove(&write.sequence);
                }
            }
        }
    }
}
