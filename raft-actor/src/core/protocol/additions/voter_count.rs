//! The wanted number of voters, which the spares, the health model and `raftctl` all use.
//!
//! A recorded size always wins. Without one, group 0 uses the setting `voters`, and any other group wants the
//! voters that it has. A data group records its size before its number of voters changes. Otherwise, removing
//! a node from the cluster would leave its shards with fewer replicas, unnoticed. For the same reason, a
//! recovery records the size of each group but group 0.

use super::state::Protocol;
use crate::model::membership::Membership;

impl Protocol {
    pub(crate) fn wanted_voters(&self) -> u64 {
        let members = self.membership();
        let setting = Some(self.config.voters).filter(|voters| *voters > 0 && self.is_main_group());
        let recorded = members.plan().recorded_size(self.is_main_group());
        recorded.or(setting).unwrap_or_else(|| members.voters_and_pending().len() as u64)
    }

    /// Records the size of a data group in its next membership.
    pub(super) fn with_size(&self, mut next: Membership) -> Membership {
        let now = self.membership();
        if !self.is_data_group() {
            return next;
        }
        if next.voters_and_pending().len() != now.voters_and_pending().len() {
            next.plan_mut().size.get_or_insert(self.wanted_voters());
        }
        let voters = next.voters().len() as u64;
        // An even number tolerates no further failure. It is usually the first half of a replacement.
        if voters > now.voters().len() as u64
            && let Some(size) = &mut next.plan_mut().size
        {
            *size = (*size).max((voters - 1) | 1);
        }
        next
    }
}
