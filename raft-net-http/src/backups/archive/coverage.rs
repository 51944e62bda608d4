//! Finds unbroken chains of files.

use std::collections::BTreeMap;

use raft_actor::types::LogIndex;

/// The entries that some files contain. It needs memory per gap, and not per file.
#[derive(Clone, Debug, Default)]
pub(super) struct Coverage {
    /// For each chain, the entry before its first one, and its last one.
    chains: BTreeMap<LogIndex, LogIndex>,
}

impl Coverage {
    pub(super) fn add(&mut self, first: LogIndex, last: LogIndex) {
        let (mut start, mut end) = (first.previous(), last);
        while let Some((&other_start, &other_end)) = self.chains.range(..=end).next_back()
            && other_end >= start
        {
            self.chains.remove(&other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        self.chains.insert(start, end);
    }

    pub(super) fn extend(&mut self, other: &Coverage) {
        other.chains.iter().for_each(|(start, end)| self.add(start.next(), *end));
    }

    /// Returns the last entry that a state which ends at `index` can reach.
    pub(super) fn end_from(&self, index: LogIndex) -> LogIndex {
        self.chains.range(..=index).next_back().map_or(index, |(_, end)| index.max(*end))
    }

    /// Returns the oldest state that can reach `index`.
    pub(super) fn start_of(&self, index: LogIndex) -> LogIndex {
        let chain = self.chains.range(..=index).next_back().filter(|(_, end)| **end >= index);
        chain.map_or(index, |(start, _)| *start)
    }

    /// Returns the entry before the oldest one.
    pub(super) fn start(&self) -> Option<LogIndex> {
        self.chains.keys().next().copied()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_chain_ends_at_the_first_missing_entry(files in vec((1..60_u64, 0..8_u64), 0..20)) {
            let mut coverage = Coverage::default();
            files.iter().for_each(|(first, more)| coverage.add(LogIndex(*first), LogIndex(first + more)));
            let has = |index| files.iter().any(|(first, more)| (*first..=first + more).contains(&index));
            for start in 0..70 {
                let end = (start..).find(|index| !has(index + 1)).unwrap();
                prop_assert_eq!(coverage.end_from(LogIndex(start)), LogIndex(end));
            }
        }
    }
}
