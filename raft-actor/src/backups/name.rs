//! The names of scheduled backups, such as `cluster1-20261227T030000Z-index48291840-node2.backup`.

use std::fmt;

use serde::{Deserialize, Serialize};
use time::{Date, Month, OffsetDateTime};

use crate::model::types::{ClusterId, LogIndex, NodeId};

/// The directory of the log archive in `backup_to`. Releases before 0.1.6 ignore it.
pub const ARCHIVE: &str = "archive";

/// Every name begins with this.
const PREFIX: &str = "cluster";

/// Returns what the names of one cluster, or of all, begin with.
pub(super) fn prefix(cluster: Option<ClusterId>) -> String {
    cluster.map_or(PREFIX.to_owned(), |cluster| format!("{PREFIX}{}-", cluster.0))
}

fn date(seconds: u64) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(seconds as i64).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Formats milliseconds since 1970 as in RFC 3339.
pub fn shown_time(time_ms: u64) -> String {
    format!("{}.{:03}Z", shown_seconds(time_ms / 1000).trim_end_matches('Z'), time_ms % 1000)
}

/// Does the same for seconds.
pub fn shown_seconds(seconds: u64) -> String {
    let (day, (hour, minute, second)) = (date(seconds).date(), date(seconds).to_hms());
    format!("{day}T{hour:02}:{minute:02}:{second:02}Z")
}

/// Formats seconds since 1970 as in a name.
pub(super) fn dated(seconds: u64) -> String {
    let ((year, month, day), (hour, minute, second)) =
        (date(seconds).to_calendar_date(), date(seconds).to_hms());
    format!("{year:04}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z", u8::from(month))
}

/// The names of a cluster sort by date, also as text. Two nodes never choose the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    pub(crate) cluster: ClusterId,
    /// When the backup began, in seconds since 1970.
    pub(crate) seconds: u64,
    pub(crate) index: LogIndex,
    pub(crate) node: NodeId,
}

impl Name {
    /// Returns `None` unless a node would write exactly this text.
    pub fn parse(text: &str) -> Option<Name> {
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
        let Name { cluster, seconds, index, node } = self;
        write!(f, "{PREFIX}{}-{}-index{}-node{}.backup", cluster.0, dated(*seconds), index.0, node.0)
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
