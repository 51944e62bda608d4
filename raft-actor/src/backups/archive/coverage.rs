//! Finds unbroken chains of files.

use std::collections::BTreeMap;

use super::name::FileName;
use crate::model::types::LogIndex;

/// The entries that some files contain. It needs memory per gap, and not per file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    /// For each chain, the entry before its first one, and its last one.
    chains: BTreeMap<LogIndex, LogIndex>,
}

impl Coverage {
    pub(crate) fn of(files: &[FileName]) -> Coverage {
        let mut coverage = Coverage::default();
        files.iter().filter(|it| it.has_entries()).for_each(|it| coverage.add(it.first, it.last));
        coverage
    }

    pub(crate) fn add(&mut self, first: LogIndex, last: LogIndex) {
        let (mut start, mut end) = (first.previous(), last);
        while let Some((&other_start, &other_end)) = self.chains.range(..=end).next_back()
            && other_end >= start
        {
            self.chains.remove(&other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        self.chains.insert(start, end);
    }

    /// Returns the last entry that a state which ends at `index` can reach.
    pub(crate) fn end_from(&self, index: LogIndex) -> LogIndex {
        self.chains.range(..=index).next_back().map_or(index, |(_, end)| index.max(*end))
    }

    /// Returns the oldest state that can reach `index`.
    pub(crate) fn start_of(&self, index: LogIndex) -> LogIndex {
        let chain = self.chains.range(..=index).next_back().filter(|(_, end)| **end >= index);
        chain.map_or(index, |(start, _)| *start)
    }

    /// Returns the entry before the oldest one.
    pub(crate) fn start(&self) -> Option<LogIndex> {
        self.chains.keys().next().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_ends_at_the_first_missing_entry() {
        for mut random in (0..256).map(fastrand::Rng::with_seed) {
            let files = Vec::from_iter((0..random.u8(..20)).map(|_| (random.u64(1..60), random.u64(..8))));
            let mut coverage = Coverage::default();
            files.iter().for_each(|(first, more)| coverage.add(LogIndex(*first), LogIndex(first + more)));
            let has = |index| files.iter().any(|(first, more)| (*first..=first + more).contains(&index));
            for start in 0..70 {
                let end = (start..).find(|index| !has(index + 1)).unwrap();
                assert_eq!(coverage.end_from(LogIndex(start)), LogIndex(end));
                assert!(coverage.start_of(LogIndex(end)).0 <= start);
            }
        }
    }
}
