//! Sorts backups and archive files into histories.
//!
//! A restore, a recovery or an empty start begins another history, and can repeat the cluster id, the
//! genesis, terms and indexes. Only the [`Lineage`] tells them apart.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
};

use raft_actor::{
    backup::BackupReader,
    membership::Membership,
    types::{ClusterId, LogIndex, NodeId},
};

use super::{
    coverage::Coverage,
    file::Opened,
    name::{FileName, Writer},
};
use crate::backups::{LOG_TARGET, destination::Destination, lineage::Lineage, name::Name};

/// The files of one writer.
pub(super) struct Files {
    pub(super) coverage: Coverage,
    oldest: FileName,
    pub(super) newest: FileName,
}

/// Visits the name of each file.
pub(super) fn visit(archive: &dyn Destination, visit: &mut dyn FnMut(FileName)) -> io::Result<()> {
    archive.visit(&mut |name| FileName::parse(name).into_iter().for_each(&mut *visit))
}

#[derive(Default)]
pub(super) struct Writers(pub(super) BTreeMap<Writer, Files>);

impl Writers {
    /// Lists the files that may belong to the cluster with these members.
    pub(super) fn of(
        archive: &dyn Destination,
        cluster: ClusterId,
        members: &Membership,
    ) -> io::Result<Writers> {
        let mut writers = Writers::default();
        visit(archive, &mut |name| {
            if (name.writer.cluster, name.writer.genesis) == (cluster, members.genesis()) {
                writers.add(name);
            }
        })?;
        Ok(writers)
    }

    pub(super) fn add(&mut self, name: FileName) {
        let first = || Files { coverage: Coverage::default(), oldest: name, newest: name };
        let files: &mut Files = self.0.entry(name.writer).or_insert_with(first);
        files.coverage.add(name.first, name.last);
        files.oldest = files.oldest.min(name);
        if name.last > files.newest.last {
            files.newest = name;
        }
    }
}

pub(super) struct History {
    cluster: ClusterId,
    lineage: Lineage,
    /// Ordered by index.
    pub(super) backups: Vec<Name>,
    pub(super) writers: Vec<Writer>,
}

#[derive(Default)]
pub(super) struct Histories(pub(super) Vec<History>);

impl Histories {
    /// The oldest and the newest file of a writer link it to the disks before and after it.
    pub(super) fn of(archive: &dyn Destination, writers: &Writers) -> io::Result<Histories> {
        let mut histories = Histories::default();
        for (writer, files) in &writers.0 {
            let mut lineage = Lineage::of_disk(writer.genesis, writer.incarnation);
            for name in [files.oldest, files.newest] {
                lineage.extend(members_in(archive, &name.to_string())?.as_ref());
            }
            histories.add(writer.cluster, lineage).writers.push(*writer);
        }
        Ok(histories)
    }

    /// Adds the readable backups for which `is_wanted` holds.
    pub(super) fn add_backups(
        &mut self,
        destination: &dyn Destination,
        is_wanted: impl Fn(&Name) -> bool,
    ) -> io::Result<()> {
        for name in destination.list()?.iter().filter_map(|file| Name::parse(file)).filter(is_wanted) {
            if let Some(members) = members_in(destination, &name.to_string())? {
                self.add(name.cluster, Lineage::of(&members)).backups.push(name);
            }
        }
        Ok(())
    }

    /// Returns the history with this lineage. It can link several that were separate so far.
    fn add(&mut self, cluster: ClusterId, lineage: Lineage) -> &mut History {
        let mut joined = History { cluster, lineage, backups: Vec::new(), writers: Vec::new() };
        self.0.retain_mut(|other| {
            let is_same: bool = other.cluster == cluster && joined.lineage.admit(&other.lineage);
            if is_same {
                joined.backups.append(&mut other.backups);
                joined.writers.append(&mut other.writers);
            }
            !is_same
        });
        self.0.push(joined);
        self.0.last_mut().expect("it has just been added")
    }

    pub(super) fn take(mut self, cluster: ClusterId, members: &Membership) -> History {
        self.add(cluster, Lineage::of(members));
        let mut history: History = self.0.pop().expect("it has just been added");
        history.backups.sort_by_key(|name| (name.index, name.seconds));
        history
    }
}

/// Returns the lineage of these members, with the other disks that the archive links to them.
pub(in crate::backups) fn archived_lineage(
    archive: &dyn Destination,
    cluster: ClusterId,
    members: &Membership,
) -> io::Result<Lineage> {
    let writers = Writers::of(archive, cluster, members)?;
    Ok(Histories::of(archive, &writers)?.take(cluster, members).lineage)
}

/// Returns `None` if the file is gone, damaged, or belongs to another user.
pub(super) fn members_in(destination: &dyn Destination, file: &str) -> io::Result<Option<Membership>> {
    const LASTING: [ErrorKind; 3] =
        [ErrorKind::NotFound, ErrorKind::InvalidData, ErrorKind::PermissionDenied];
    match destination.open(file).and_then(BackupReader::new) {
        Ok(reader) => Ok(Some(*reader.header().snapshot.membership.clone())),
        Err(error) if LASTING.contains(&error.kind()) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Deletes the files of this history that end before its oldest backup. Another user's files stay.
pub(crate) fn delete_expired(
    archive: &dyn Destination,
    (cluster, node, members): (ClusterId, NodeId, &Membership),
    oldest_backup: impl FnOnce() -> io::Result<Option<LogIndex>>,
) -> io::Result<()> {
    let writers = Writers::of(archive, cluster, members)?;
    let oldest = writers.0.values().map(|files| files.oldest.last).min();
    let Some(limit) = oldest.map(|_| oldest_backup()).transpose()?.flatten().filter(|it| oldest < Some(*it))
    else {
        return Ok(());
    };
    let own: Vec<Writer> = Histories::of(archive, &writers)?.take(cluster, members).writers;
    let (mut files, mut result) = (0_u64, Ok(()));
    visit(archive, &mut |name| {
        if name.last < limit && own.contains(&name.writer) && result.is_ok() {
            match archive.delete(&name.to_string()) {
                Ok(()) => files += 1,
                Err(error) if error.kind() == ErrorKind::PermissionDenied && name.writer.node != node => {}
                Err(error) => result = Err(io::Error::other(format!("cannot delete {name}: {error}"))),
            }
        }
    })?;
    if files > 0 {
        let reason = "they end before the oldest backup";
        tracing::info!(target: LOG_TARGET, files, reason, "deleted files of the log archive");
    }
    result
}

/// Returns the last archived command in the history of a backup, if it follows that backup. A file that can't
/// be read may end with one.
pub(crate) fn last_command(
    archive: &dyn Destination,
    backup: &Name,
    members: &Membership,
) -> io::Result<LogIndex> {
    let writers = Writers::of(archive, backup.cluster, members)?;
    let own: Vec<Writer> = Histories::of(archive, &writers)?.take(backup.cluster, members).writers;
    let (mut later, mut found): (Vec<FileName>, LogIndex) = (Vec::new(), backup.index);
    visit(archive, &mut |name| {
        later.extend(Some(name).filter(|it| it.last > found && own.contains(&it.writer)))
    })?;
    later.sort_by_key(|name| name.last);
    while let Some(name) = later.pop().filter(|name| name.last > found) {
        found = found.max(Opened::new(archive, &name).map_or(name.last, |file| file.head.last_command));
    }
    Ok(if found > backup.index { found } else { LogIndex(0) })
}
