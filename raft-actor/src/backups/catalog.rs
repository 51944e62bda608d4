//! Which histories a destination has, and how far each of them reaches.
//!
//! A restore, a recovery or an empty start begins another history, and can repeat the cluster id, the
//! genesis, terms and indexes. Only the [`Lineage`] tells them apart, and indexes order only one history.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
};

use super::{
    archive::{
        coverage::Coverage,
        name::{FileName, Writer},
    },
    destination::{Files, Found, header},
    lineage::Lineage,
    name::{ARCHIVE, Name, dated, prefix},
};
use crate::model::{
    membership::Membership,
    types::{ClusterId, LogIndex},
};

/// A backup with a readable header.
#[derive(Clone)]
pub(super) struct Saved {
    pub(super) name: Name,
    /// The id of its snapshot.
    pub(super) id: u64,
    pub(super) lineage: Lineage,
}

#[derive(Clone)]
pub(super) struct History {
    pub(super) cluster: ClusterId,
    pub(super) lineage: Lineage,
    /// Ordered by index, and then by date.
    pub(super) backups: Vec<Saved>,
    /// The files in the log archive, ordered by their first entries.
    pub(super) files: Vec<FileName>,
}

impl History {
    pub(super) fn coverage(&self) -> Coverage {
        Coverage::of(&self.files)
    }

    /// Returns the last entry in any name.
    pub(super) fn end(&self) -> LogIndex {
        let backups = self.backups.iter().map(|it| it.name.index);
        self.files.iter().map(|it| it.last).chain(backups).max().unwrap_or_default()
    }

    /// Returns the oldest backup from which the files reach an entry without a gap.
    pub(super) fn oldest_reaching(&self, index: LogIndex) -> Option<Name> {
        let start: LogIndex = self.coverage().start_of(index);
        self.backups.iter().map(|it| it.name).find(|name| name.index >= start)
    }

    /// Returns the last entry that a replay can reach.
    pub(super) fn reach(&self) -> Option<LogIndex> {
        Some(self.coverage().end_from(self.backups.last()?.name.index))
    }
}

#[derive(Clone, Default)]
pub(super) struct Catalog {
    pub(super) histories: Vec<History>,
    /// These backups may be of any history with their cluster id. Each has its error.
    pub(super) unreadable: Vec<(Name, String)>,
}

impl Catalog {
    /// Reads the whole destination.
    pub(super) async fn of_all(files: &Files, has_archive: bool) -> io::Result<Catalog> {
        let mut catalog = Catalog::default();
        catalog.add_backups(files, &list_backups(files, None).await?).await?;
        catalog.add_files(files, unless_foreign(list_archive(files, None).await, has_archive)?).await?;
        Ok(catalog)
    }

    pub(super) async fn add_backups(&mut self, files: &Files, names: &[Name]) -> io::Result<()> {
        for (name, found) in files.read_all("reading the backups", names, header).await? {
            match found {
                Found::Readable(header) => {
                    let lineage = Lineage::of(&header.snapshot.membership);
                    let saved = Saved { name, id: header.snapshot.id, lineage: lineage.clone() };
                    self.add(History { cluster: name.cluster, lineage, backups: vec![saved], files: vec![] });
                }
                Found::Unreadable(error) => self.unreadable.push((name, error.to_string())),
                Found::Missing => {}
            }
        }
        Ok(())
    }

    /// Adds the archive files that may belong to the cluster with these members.
    pub(super) async fn add_archive(
        &mut self,
        files: &Files,
        cluster: ClusterId,
        members: &Membership,
    ) -> io::Result<()> {
        let mut names: Vec<FileName> = list_archive(files, Some((cluster, 0))).await?;
        names.retain(|name| name.writer.genesis == members.genesis());
        self.add_files(files, names).await
    }

    /// The oldest and the newest file of a writer link it to the disks before and after it.
    async fn add_files(&mut self, files: &Files, names: Vec<FileName>) -> io::Result<()> {
        let mut writers: BTreeMap<Writer, Vec<FileName>> = BTreeMap::new();
        names.into_iter().for_each(|name| writers.entry(name.writer).or_default().push(name));
        for (writer, names) in writers {
            // A running node soon replaces a file without entries.
            let newest = names.iter().max_by_key(|it| (it.has_entries(), it.last));
            let ends = Vec::from_iter(names.first().into_iter().chain(newest).copied());
            let mut lineage = Lineage::of_disk(writer.genesis, writer.incarnation);
            let headers = files.read_all("reading the archive", &ends, header).await?.into_iter();
            headers.filter_map(|it| it.1.readable()).for_each(|it| lineage.extend(&it.snapshot.membership));
            self.add(History { cluster: writer.cluster, lineage, backups: Vec::new(), files: names });
        }
        Ok(())
    }

    fn add(&mut self, history: History) {
        let joined: History = self.join(history);
        self.histories.push(joined);
    }

    /// A history can link several that were separate so far.
    fn join(&mut self, mut joined: History) -> History {
        self.histories.retain_mut(|other| {
            let is_same: bool = other.cluster == joined.cluster && joined.lineage.admit(&other.lineage);
            if is_same {
                joined.backups.append(&mut other.backups);
                joined.files.append(&mut other.files);
            }
            !is_same
        });
        joined.backups.sort_by_key(|it| (it.name.index, it.name));
        joined.files.sort();
        joined
    }

    /// Removes and returns the history of the cluster that has or had these members.
    pub(super) fn take(&mut self, cluster: ClusterId, members: &Membership) -> History {
        self.join(History { cluster, lineage: Lineage::of(members), backups: Vec::new(), files: Vec::new() })
    }
}

pub(super) async fn list_backups(files: &Files, cluster: Option<ClusterId>) -> io::Result<Vec<Name>> {
    files.list((&prefix(cluster), ""), Name::parse).await
}

/// Lists the files of all clusters, or those of one from a date on.
pub(super) async fn list_archive(
    files: &Files,
    since: Option<(ClusterId, u64)>,
) -> io::Result<Vec<FileName>> {
    let prefix: String = format!("{ARCHIVE}/{}", prefix(since.map(|(cluster, _)| cluster)));
    let start = since.filter(|it| it.1 > 0).map(|(_, seconds)| format!("{prefix}{}", dated(seconds)));
    let names = files.list((&prefix, &start.unwrap_or_default()), FileName::parse).await;
    names.map_err(|error| io::Error::new(error.kind(), format!("in its directory `{ARCHIVE}`: {error}")))
}

/// Without `log_archive`, something else can have the name of its directory.
pub(super) fn unless_foreign<T: Default>(result: io::Result<T>, has_archive: bool) -> io::Result<T> {
    const FOREIGN: [ErrorKind; 2] = [ErrorKind::PermissionDenied, ErrorKind::NotADirectory];
    match result {
        Err(error) if !has_archive && FOREIGN.contains(&error.kind()) => Ok(T::default()),
        result => result,
    }
}
