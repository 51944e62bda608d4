//! Describes the histories for an operator, also those in the directories of several nodes.

use std::{cmp::Reverse, fmt, io};

use serde::{Deserialize, Serialize};

use super::{
    archive::{file::read_head, name::FileName, timeline::TOLERANCE_MS},
    catalog::{Catalog, History},
    destination::{Files, Found},
    lineage::Lineage,
    name::{Name, shown_seconds},
};
use crate::model::types::{ClusterId, LogIndex, NodeId};

/// How many files are searched for a command at once.
const SEARCH_FILES: usize = 16;

/// The dates in the names of some files, in seconds since 1970.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Dates {
    first: u64,
    last: u64,
    /// The last one that is not in the future.
    pub(super) last_past: Option<u64>,
}

impl Dates {
    pub(super) fn of(seconds: u64, now: u64) -> Dates {
        let last_past: Option<u64> = Some(seconds).filter(|it| *it <= now + TOLERANCE_MS / 1000);
        Dates { first: seconds, last: seconds, last_past }
    }

    fn and(self, other: Dates) -> Dates {
        let last_past: Option<u64> = self.last_past.max(other.last_past);
        Dates { first: self.first.min(other.first), last: self.last.max(other.last), last_past }
    }

    pub(super) fn has_future(self) -> bool {
        self.last_past != Some(self.last)
    }
}

/// The newest backup of a history. The order of the fields is that of age: the log needs no clock, but with
/// shards, many backups have the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Newest {
    index: LogIndex,
    is_past: bool,
    pub(super) name: Name,
    pub(super) id: u64,
    bytes: u64,
}

/// Where a replay gets furthest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Reach {
    pub(super) last: LogIndex,
    /// Only the founder of a cluster reads its backup.
    pub(super) is_on_founder: bool,
    /// The end of all files in that place.
    pub(super) end: LogIndex,
    pub(super) from: Name,
    pub(super) place: String,
    pub(super) node: Option<NodeId>,
}

/// One history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) cluster: ClusterId,
    pub(super) lineage: Lineage,
    pub(super) dates: Dates,
    end: LogIndex,
    /// A state with this entry has all commands of the history.
    pub(super) last_command: LogIndex,
    pub(super) newest: Option<Newest>,
    pub(super) reach: Option<Reach>,
    /// The oldest file in the archive.
    pub(super) first_file: Option<String>,
}

impl Summary {
    /// Reads no file, so it counts every entry as a command.
    pub(super) fn of(history: &History, place: &str, now: u64) -> Option<Summary> {
        let backups = history.backups.iter().map(|it| it.name.seconds);
        let dates = backups.chain(history.files.iter().map(|it| it.seconds)).map(|it| Dates::of(it, now));
        let newest = history.backups.iter().map(|it| {
            let is_past: bool = !Dates::of(it.name.seconds, now).has_future();
            Newest { index: it.name.index, is_past, name: it.name, id: it.id, bytes: 0 }
        });
        let (newest, end): (Option<Newest>, LogIndex) = (newest.max(), history.end());
        let reach = newest.zip(history.reach());
        Some(Summary {
            cluster: history.cluster,
            lineage: history.lineage.clone(),
            dates: dates.reduce(Dates::and)?,
            end,
            last_command: end,
            newest,
            reach: reach.map(|(it, last)| Reach {
                last,
                is_on_founder: false,
                end,
                from: it.name,
                place: place.to_owned(),
                node: None,
            }),
            first_file: history.files.first().map(FileName::to_string),
        })
    }

    /// Orders by the latest date. One in the future says nothing.
    pub(super) fn recency(&self) -> (Option<u64>, u64) {
        (self.dates.last_past, self.dates.last)
    }

    fn merge(&mut self, other: Summary) {
        (self.dates, self.end) = (self.dates.and(other.dates), self.end.max(other.end));
        self.last_command = self.last_command.max(other.last_command);
        (self.newest, self.reach) = (self.newest.max(other.newest), self.reach.take().max(other.reach));
        self.first_file = self.first_file.take().into_iter().chain(other.first_file).min();
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = (shown_seconds(self.dates.first), shown_seconds(self.dates.last));
        write!(f, "cluster {} from {first} to {last}, up to entry {}", self.cluster.0, self.end)?;
        if self.dates.has_future() {
            write!(f, ", with a future date, so a clock is or was wrong")?;
        }
        match &self.reach {
            None => write!(f, ", without a readable backup"),
            Some(reach) if reach.last < self.end => write!(f, ", with a gap after entry {}", reach.last),
            Some(_) => Ok(()),
        }
    }
}

/// The histories in `backup_to`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Overview {
    pub(super) founder: Option<NodeId>,
    /// The one with the latest dates is first.
    pub(super) histories: Vec<Summary>,
    /// The backups that may be of any history, each with its date and its error.
    pub(super) unreadable: Vec<(Name, Dates, String)>,
}

impl Overview {
    /// Collects what the nodes have found, for a cluster that this one would found.
    pub fn for_founder(founder: NodeId) -> Overview {
        Overview { founder: Some(founder), ..Overview::default() }
    }

    /// Reads the whole destination. `now` is in seconds since 1970.
    pub async fn read(files: &Files, has_archive: bool, now: u64) -> io::Result<Overview> {
        let (catalog, place) = (Catalog::of_all(files, has_archive).await?, files.destination.to_string());
        let mut histories: Vec<Summary> = Vec::new();
        for history in &catalog.histories {
            let Some(mut summary) = Summary::of(history, &place, now) else { continue };
            summary.last_command = last_command(files, history).await?;
            if let Some(newest) = &mut summary.newest {
                let file: String = newest.name.to_string();
                newest.bytes = Found::of(&file, files.destination.size(&file).await)?.readable().unwrap_or(0);
            }
            histories.push(summary);
        }
        let dated = |(name, error): (Name, String)| (name, Dates::of(name.seconds, now), error);
        let mut overview = Overview::default();
        overview.add(
            None,
            Overview {
                founder: None,
                histories,
                unreadable: catalog.unreadable.into_iter().map(dated).collect(),
            },
        );
        Ok(overview)
    }

    /// Adds what a node has found. It may have a directory of its own.
    pub fn add(&mut self, node: Option<NodeId>, other: Overview) {
        for mut joined in other.histories {
            joined.reach.iter_mut().for_each(|it| (it.node, it.is_on_founder) = (node, node == self.founder));
            self.histories.retain(|known| {
                let is_same: bool = known.cluster == joined.cluster && joined.lineage.admit(&known.lineage);
                if is_same {
                    joined.merge(known.clone());
                }
                !is_same
            });
            self.histories.push(joined);
        }
        self.histories.sort_by_key(|it| Reverse(it.recency()));
        self.unreadable.extend(other.unreadable);
        self.unreadable.sort_by_key(|(name, ..)| (name.seconds, *name));
        self.unreadable.dedup_by_key(|(name, ..)| *name);
    }

    /// Names the newest backup of each history, for an operator who has named `place` instead of a file.
    pub fn newest_in(&self, place: &str) -> Option<String> {
        let line = |it: &Summary| match it.newest {
            Some(Newest { name, bytes, .. }) => format!("\n* {it}: {place}/{name} ({bytes} bytes)"),
            None => format!("\n* {it}"),
        };
        let lines: String = self.histories.iter().map(line).chain(self.unreadable_lines()).collect();
        (!lines.is_empty()).then(|| {
            format!("{place} holds backups, so name one of them; the newest of each history is:{lines}")
        })
    }

    pub(super) fn unreadable_lines(&self) -> impl Iterator<Item = String> {
        self.unreadable.iter().rev().map(|(name, _, error)| format!("\n* {name} is unreadable: {error}"))
    }
}

/// Returns the last command after the newest backup, or else the end of that. A gap may hide a command, and
/// so may a file that can't be read.
async fn last_command(files: &Files, history: &History) -> io::Result<LogIndex> {
    let newest: LogIndex = history.backups.last().map_or(LogIndex(0), |it| it.name.index);
    let mut found: LogIndex = newest.max(history.coverage().start_of(history.end()));
    let mut later = Vec::from_iter(history.files.iter().copied().filter(FileName::has_entries));
    later.sort_by_key(|name| name.last);
    for names in later.rchunks(SEARCH_FILES) {
        let names = Vec::from_iter(names.iter().copied().filter(|it| it.last > found));
        let read = |name, source: &mut dyn io::Read| match read_head(name, source) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(name.last),
            head => head.map(|(head, _)| head.last_command),
        };
        let commands = files.read_all("reading the archive", &names, read).await?.into_iter();
        found = commands.map(|(name, it)| it.readable().unwrap_or(name.last)).fold(found, LogIndex::max);
    }
    Ok(found)
}
