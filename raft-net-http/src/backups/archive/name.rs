//! The names of archive files, such as
//! `cluster1-20270104T100500Z-index200-node2-from101-5be0cd19137e2179-9b05688c2b3e6c1f.log`.

use std::fmt;

use raft_actor::types::{ClusterId, LogIndex, NodeId};

use crate::backups::name::Name;

/// One data directory in one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Writer {
    pub(super) cluster: ClusterId,
    pub(super) genesis: u64,
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
}

/// The file has the entries from `first` to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileName {
    pub(super) first: LogIndex,
    pub(super) last: LogIndex,
    /// The time of its last mark, or else of its creation, in seconds since 1970.
    pub(super) seconds: u64,
    pub(super) writer: Writer,
}

impl FileName {
    /// Returns `None` unless a node would write exactly this text.
    pub(super) fn parse(text: &str) -> Option<FileName> {
        let (start, rest) = text.strip_suffix(".log")?.split_once("-from")?;
        let Name { cluster, seconds, index: last, node } = Name::parse(&format!("{start}.backup"))?;
        let (first, rest) = rest.split_once('-')?;
        let (genesis, incarnation) = rest.split_once('-')?;
        let hex = |text: &str| u64::from_str_radix(text, 16).ok();
        let writer = Writer { cluster, genesis: hex(genesis)?, node, incarnation: hex(incarnation)? };
        let name = FileName { first: LogIndex(first.parse().ok()?), last, seconds, writer };
        ((1..=last.0).contains(&name.first.0) && last.0 < u64::MAX / 2 && name.to_string() == text)
            .then_some(name)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Writer { cluster, genesis, node, incarnation } = self.writer;
        let start: String = Name { cluster, seconds: self.seconds, index: self.last, node }.to_string();
        let start: &str = start.trim_end_matches(".backup");
        write!(f, "{start}-from{}-{genesis:016x}-{incarnation:016x}.log", self.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_spelling_is_a_name() {
        let text = "cluster1-20270104T100500Z-index200-node2-from101-5be0cd19137e2179-0005688c2b3e6c1f.log";
        let name = FileName::parse(text).unwrap();
        assert_eq!((name.first.0, name.last.0, name.to_string().as_str()), (101, 200, text));
        for (from, to) in [(".log", ".log.gz"), ("from101", "from201"), ("from101", "from0"), ("-000", "-")] {
            assert_eq!(FileName::parse(&text.replace(from, to)), None, "{to}");
        }
    }
}
