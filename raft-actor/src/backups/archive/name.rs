//! The names of archive files, such as
//! `archive/cluster1-20270104T100500Z-index200-node2-from101-5be0cd19137e2179-9b05688c2b3e6c1f.log`.

use std::fmt;

use crate::{
    backups::name::{ARCHIVE, Name},
    model::types::{ClusterId, LogIndex, NodeId},
};

/// One data directory in one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Writer {
    pub(crate) cluster: ClusterId,
    pub(crate) genesis: u64,
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
}

/// The file has the entries from `first` to `last`. If `first` is the entry after `last`, it has only marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    pub(crate) first: LogIndex,
    pub(crate) last: LogIndex,
    /// The time of its last mark, or else of its creation, in seconds since 1970.
    pub(crate) seconds: u64,
    pub(crate) writer: Writer,
}

impl FileName {
    /// Returns `None` unless a node would write exactly this text.
    pub(crate) fn parse(text: &str) -> Option<FileName> {
        let (start, rest) =
            text.strip_prefix(ARCHIVE)?.strip_prefix('/')?.rsplit_once('.')?.0.split_once("-from")?;
        let Name { cluster, seconds, index: last, node } = Name::parse(&format!("{start}.backup"))?;
        let (first, rest) = rest.split_once('-')?;
        let (genesis, incarnation) = rest.split_once('-')?;
        let hex = |text: &str| u64::from_str_radix(text, 16).ok();
        let writer = Writer { cluster, genesis: hex(genesis)?, node, incarnation: hex(incarnation)? };
        let name = FileName { first: LogIndex(first.parse().ok()?), last, seconds, writer };
        (last.0 < u64::MAX / 2 && (1..=last.0 + 1).contains(&name.first.0) && name.to_string() == text)
            .then_some(name)
    }

    pub(crate) fn has_entries(&self) -> bool {
        self.first <= self.last
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Writer { cluster, genesis, node, incarnation } = self.writer;
        let start: String = Name { cluster, seconds: self.seconds, index: self.last, node }.to_string();
        let start: &str = start.trim_end_matches(".backup");
        let extension: &str = if self.has_entries() { "log" } else { "marks" };
        write!(f, "{ARCHIVE}/{start}-from{}-{genesis:016x}-{incarnation:016x}.{extension}", self.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_spelling_is_a_name() {
        let text =
            "archive/cluster1-20270104T100500Z-index200-node2-from101-5be0cd19137e2179-0005688c2b3e6c1f.log";
        let name = FileName::parse(text).unwrap();
        assert_eq!((name.first.0, name.last.0, name.to_string().as_str()), (101, 200, text));
        for (from, to) in [(".log", ".log.gz"), ("from101", "from201"), ("from101", "from0"), ("-000", "-")] {
            assert_eq!(FileName::parse(&text.replace(from, to)), None, "{to}");
        }
        let marks = FileName::parse(&text.replace("from101", "from201").replace(".log", ".marks")).unwrap();
        assert!(!marks.has_entries() && FileName::parse(&text.replace(".log", ".marks")).is_none());
    }
}
