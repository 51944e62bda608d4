//! Repairs a stopped group whose snapshot is damaged or missing, while the other groups use the shared log.

use std::path::{Path, PathBuf};

use raft_actor::{
    membership::Membership,
    storage::{GroupDamage, StorageError},
    types::{GroupId, LogIndex},
};

use super::{
    member::Member,
    record::{Record, State},
    store::SharedStore,
};
use crate::{disk::Disk, error::io_error, layout::is_foreign, snapshots::snapshot_file::SnapshotFile};

/// Lists the complete snapshots in a directory.
pub(super) fn snapshots_in(disk: &dyn Disk, folder: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let names = disk.list(folder).map_err(io_error("list", folder))?;
    Ok(names.iter().filter(|it| it.ends_with(".snap") && !is_foreign(it)).map(|it| folder.join(it)).collect())
}

pub(super) struct LostSnapshot {
    pub(super) member: Member,
    pub(super) damaged: Vec<PathBuf>,
    /// The last purged entry, if no intact snapshot covers it.
    pub(super) gap: Option<LogIndex>,
}

impl LostSnapshot {
    /// Checks the snapshots of a group whose log starts after `purged`.
    pub(super) fn find(
        disk: &dyn Disk,
        member: Member,
        purged: LogIndex,
    ) -> Result<Option<LostSnapshot>, StorageError> {
        let (mut damaged, mut covered) = (Vec::new(), LogIndex(0));
        for path in snapshots_in(disk, &member.data()?.snapshots(member.key.group))? {
            match SnapshotFile::open(disk, &path, None).and_then(|it| it.verify().map(|()| it.snapshot)) {
                Ok(snapshot) => covered = covered.max(snapshot.last.index),
                Err(StorageError::Corrupt { .. }) => damaged.push(path),
                Err(error) => return Err(error),
            }
        }
        let gap = (covered < purged).then_some(purged);
        Ok((gap.is_some() || !damaged.is_empty()).then_some(LostSnapshot { member, damaged, gap }))
    }
}

impl SharedStore {
    pub(super) fn describe_damage(&self, group: GroupId) -> GroupDamage {
        let mut damage = GroupDamage::default();
        for (key, replica) in &self.index.replicas {
            damage.incarnations.push((key.group, key.incarnation));
            // A data group gets the addresses from group 0, which is running.
            if group == GroupId(0) {
                let logged = replica.memberships.values().map(|(_, members)| members.clone());
                let memberships = logged.chain(self.members_in_snapshots(key.group));
                damage.addresses.extend(memberships.flat_map(|it| it.addresses()));
            }
        }
        damage
    }

    fn members_in_snapshots(&self, group: GroupId) -> impl Iterator<Item = Membership> {
        let files = snapshots_in(self.disk(), &self.layout.snapshots(group)).unwrap_or_default().into_iter();
        files.filter_map(|file| Some(*SnapshotFile::open(self.disk(), &file, None).ok()?.snapshot.membership))
    }

    /// Empties the log of a stopped group, and fences it.
    pub(crate) fn empty_group(&mut self, member: &Member) -> Result<(), StorageError> {
        let group = member.key.group;
        let hard_state = self.log_state(member)?.hard_state.fenced().ok_or_else(|| {
            StorageError::Refused(format!("group {group} is in the highest term, so it cannot be fenced"))
        })?;
        self.append(&[Record::without_entries(member.key, State { hard_state, ..State::default() })])
    }
}
