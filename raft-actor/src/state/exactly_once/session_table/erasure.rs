//! Drops the stored outputs that contain erased data.

use serde::{Serialize, de::DeserializeOwned};

use super::{Sequences, SessionId, SessionTable, is_mark};
use crate::{model::types::ClusterTime, state::state_machine::Encoding};

impl SessionTable {
    /// The sessions still know that the writes were applied. An output that this build can't decode may
    /// contain the data, too.
    pub(crate) fn erase_outputs<O: Serialize + DeserializeOwned>(
        &mut self,
        now: ClusterTime,
        encoding: Encoding,
        is_erased: impl Fn(&O) -> bool,
    ) {
        self.erase_answers(now, &|answer, _| {
            encoding.decode(answer).ok().is_none_or(|output| is_erased(&output))
        });
    }

    /// The test also learns whether an output belongs to a key.
    pub(in crate::state::exactly_once) fn erase_answers(
        &mut self,
        now: ClusterTime,
        is_erased: &dyn Fn(&[u8], bool) -> bool,
    ) {
        let is_erased =
            |answer: &[u8], is_of_key| !answer.is_empty() && !is_mark(answer) && is_erased(answer, is_of_key);
        self.keys.erase(now, &|answer| is_erased(answer, true));
        for id in Vec::<SessionId>::from_iter(self.sessions.keys().copied()) {
            self.change(id, |session| {
                let mut changed = Sequences::new();
                for (sequence, answer) in &mut session.answers {
                    if is_erased(answer, false) {
                        session.answer_bytes -= std::mem::take(answer).len() as u64;
                        changed.push(*sequence);
                    }
                }
                changed
            });
        }
    }
}
