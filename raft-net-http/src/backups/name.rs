//! The names of scheduled backups, such as `cluster1-20261227T030000Z-index48291840-node2.backup`.

use std::fmt;

use raft_actor::types::{ClusterId, LogIndex, NodeId};
use time::{Date, Month, OffsetDateTime};

/// Every name begins with this.
pub(super) const PREFIX: &str = "cluster";

/// The names of a cluster sort by date, also as text. Two nodes never choose the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) cluster: ClusterId,
    /// When the backup began, in seconds since 1970.
    pub(crate) seconds: u64,
    pub(crate) index: LogIndex,
    pub(crate) node: NodeId,
}

impl Name {
    /// Returns `None` unless a node would write exactly this text.
    pub(crate) fn parse(text: &str) -> Option<Name> {
        let (cluster, rest) = text.strip_prefix(PREFIX)?.strip_suffix(".backup")?.split_once('-')?;
        let (date, rest) = rest.split_once("-index")?;
        let (index, node) = rest.split_once("-node")?;
        let part = |at: usize| date.get(at..at + 2)?.parse::<u8>().ok();
        let (year, month) = (date.get(..4)?.parse().ok()?, Month::try_from(part(4)?).ok()?);
        let day = Date::from_calendar_date(year, month, part(6)?).ok()?;
        let time = day.with_hms(part(9)?, part(11)?, part(13)?).ok()?.assume_utc();
        let name = Name {
            cluster: ClusterId(cluster.parse().ok()?),
            seconds: time.unix_timestamp().try_into().ok()?,
            index: LogIndex(index.parse().ok()?),
            node: NodeId(node.parse().ok()?),
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = OffsetDateTime::from_unix_timestamp(self.seconds as i64);
        let time: OffsetDateTime = time.unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.to_hms());
        write!(f, "{PREFIX}{}-{year:04}{:02}{day:02}", self.cluster.0, u8::from(month))?;
        write!(f, "T{hour:02}{minute:02}{second:02}Z-index{}-node{}.backup", self.index.0, self.node.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_spelling_is_a_name() {
        let text = "cluster7-20240229T235958Z-index12-node3.backup";
        let name =
            Name { cluster: ClusterId(7), seconds: 1_709_251_198, index: LogIndex(12), node: NodeId(3) };
        assert_eq!((Name::parse(text), name.to_string().as_str()), (Some(name), text));
        for (from, to) in [
            (".backup", ".backup.gz"),
            ("r7", "r07"),
            ("2024", "2023"),
            ("T", "é"),
            ("Z", ""),
            ("2024", "1960"),
        ] {
            assert_eq!(Name::parse(&text.replace(from, to)), None, "{to}");
        }
    }
}
