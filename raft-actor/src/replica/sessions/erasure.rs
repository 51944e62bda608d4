//! Drops the stored outputs that contain erased data.

use serde::{Serialize, de::DeserializeOwned};

use super::{SKIPPED, Sequences, SessionId, SessionTable};
use crate::{state_machine::Encoding, types::ClusterTime};

impl SessionTable {
    /// The sessions still know that the writes were applied. An output that this build can't decode may
    /// contain the data, too.
    pub(crate) fn erase_outputs<O: Serialize + DeserializeOwned>(
        &mut self,
        now: ClusterTime,
        encoding: Encoding,
        is_erased: impl Fn(&O) -> bool,
    ) {
        self.erase_answers(now, &|answer| {
            encoding.decode(answer).ok().is_none_or(|output| is_erased(&output))
        });
    }

    fn erase_answers(&mut self, now: ClusterTime, is_erased: &dyn Fn(&[u8]) -> bool) {
        let is_erased = |answer: &[u8]| !answer.is_empty() && answer != SKIPPED && is_erased(answer);
        self.keys.erase(now, &is_erased);
        for id in Vec::<SessionId>::from_iter(self.sessions.keys().copied()) {
            self.change(id, |session| {
                let mut changed = Sequences::new();
                for (sequence, answer) in &mut session.answers {
                    if is_erased(answer) {
                        session.answer_bytes -= std::mem::take(answer).len() as u64;
                        changed.push(*sequence);
                    }
                }
                changed
            });
        }
    }
}
