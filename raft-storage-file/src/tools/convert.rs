//! Moves the groups of a stopped node into a shared log, or out of it.
//!
//! Each group is copied first. Then one rename of its META decides which copy counts, and the other one is
//! deleted. So the node can start after a crash at any point, and a second call completes the work.

use std::{path::Path, sync::Arc};

use raft_actor::{
    entry::{Entries, LogState, LogWrite},
    storage::StorageError,
    types::{GroupId, LogIndex},
};

use super::{
    read_only_disk::{ReadOnlyDisk, disk_for},
    shared_log,
};
use crate::{
    Options,
    disk::Disk,
    identity::{Contents, Meta},
    layout::{GroupLayout, Layout, is_foreign},
    log::{
        recovery::{LockedLog, create},
        store::{LogFolder, Store},
    },
    removal::remove_file,
    shared::{
        member::{Member, groups_in},
        record::{State, records},
        store::SharedStore,
    },
};

/// How much to copy in one frame.
const COPY_BYTES: u64 = 4 << 20;

/// Where [`convert`] moves the groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Direction {
    /// Into one log, which needs [`SharedGroupStorage`](crate::SharedGroupStorage).
    ToShared,
    /// Into a log for each group.
    ToSeparate,
}

/// Converts the data directory of a node with several groups, and returns the groups that have moved. If
/// `really` is false, changes nothing and returns those that would move.
///
/// Every group keeps its entries, vote, snapshots and incarnation, so the other nodes notice nothing. The
/// disk needs space for a second copy of the entries. A separate log takes at least 1 MiB, and while it is
/// small, up to four times the size of its entries.
///
/// # Errors
///
/// [`StorageError::Refused`] if the directory has no groups or is in use. Damage is reported as when a node
/// opens the logs. In these cases, no group has moved.
pub fn convert(
    disk: &Arc<dyn Disk>,
    folder: &Path,
    direction: Direction,
    really: bool,
) -> Result<Vec<GroupId>, StorageError> {
    let data: GroupLayout = GroupLayout::of(folder);
    let (members, separate): Groups = check_groups(disk, &data)?;
    let disk: Arc<dyn Disk> = disk_for(disk, really);
    if direction == Direction::ToShared {
        if let Some((_, meta)) = separate.first().filter(|_| really) {
            let mut shared: SharedStore =
                SharedStore::open(disk.clone(), data.clone(), meta.identity, Options::for_tools())?;
            separate.iter().try_for_each(|(group, meta)| move_in(&mut shared, *group, *meta))?;
            shared.store.close()?;
        }
        // An interrupted call may have left these.
        members.iter().try_for_each(|member| remove_log(&*disk, &member.layout))?;
        return Ok(separate.into_iter().map(|(group, _)| group).collect());
    }
    if let Some(first) = members.first().filter(|_| really) {
        let shared: SharedStore = shared_log::open_around(&disk, first, true)?;
        // Group 0 comes first. From then on, new groups get a log of their own.
        members.iter().try_for_each(|member| move_out(&shared, member))?;
    }
    if really {
        remove_shared_log(&disk, &data)?;
    }
    Ok(members.iter().map(|member| member.key.group).collect())
}

/// The groups in the shared log, and the others.
type Groups = (Vec<Member>, Vec<(GroupId, Meta)>);

/// Checks that every log opens.
fn check_groups(disk: &Arc<dyn Disk>, data: &GroupLayout) -> Result<Groups, StorageError> {
    let (mut members, mut separate): Groups = (Vec::new(), Vec::new());
    let (read_only, mut first): (Arc<dyn Disk>, Option<Meta>) = (Arc::new(ReadOnlyDisk::new(disk)), None);
    for group in groups_in(&**disk, data)? {
        let layout: Layout = Layout::of(&data.log(group));
        // The node creates an unfinished log again.
        let Some(meta) = Meta::read_from(&*read_only, &layout.meta())? else { continue };
        meta.check(first.get_or_insert(meta).identity, layout.folder())?;
        if meta.contents != Contents::Own {
            meta.check_contents(Contents::Member(group), layout.folder())?;
            members.push(Member::new(group, meta, layout));
        } else if meta.is_complete {
            LockedLog::open_for_tool(read_only.clone(), layout.folder(), &meta)?.check()?;
            separate.push((group, meta));
        }
    }
    if let Some(member) = members.first() {
        let shared: SharedStore = shared_log::open_around(disk, member, false)?;
        members.iter().try_for_each(|member| shared.log_state(member).map(drop))?;
    }
    match first {
        Some(_) => Ok((members, separate)),
        None => Err(StorageError::Refused(format!(
            "{} contains no groups; name the data directory of a sharded node",
            data.folder().display()
        ))),
    }
}

/// Passes all entries of a log from `read` to `write`.
fn copy(
    state: &LogState,
    read: impl Fn(LogIndex, LogIndex, u64) -> Result<Entries, StorageError>,
    mut write: impl FnMut(Entries) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let (mut next, last): (LogIndex, LogIndex) = (state.purged().index.next(), state.last().index);
    while next <= last {
        let entries: Entries = read(next, last, COPY_BYTES)?;
        next.0 += entries.len() as u64;
        write(entries)?;
    }
    Ok(())
}

fn move_in(shared: &mut SharedStore, group: GroupId, meta: Meta) -> Result<(), StorageError> {
    let (disk, layout): (Arc<dyn Disk>, Layout) =
        (shared.store.folder.disk.clone(), Layout::of(&shared.layout.log(group)));
    let (own, log): (Store, LogState) =
        LockedLog::open_for_tool(disk.clone(), layout.folder(), &meta)?.recover()?;
    let member: Member = Member::new(group, Meta { is_mixed: log.hard_state.is_retired(), ..meta }, layout);
    let mut write = |entries: Entries| shared.append(&records(member.key, State::of(&log), &entries));
    write(Entries::empty())?;
    copy(&log, |first, last, bytes_max| own.read(first, last, bytes_max), write)?;
    // The mark proves that the copy was complete, before the original is deleted.
    shared.store.mark()?;
    member.write(&*disk)?;
    remove_log(&*disk, &member.layout)
}

fn move_out(shared: &SharedStore, member: &Member) -> Result<(), StorageError> {
    let (disk, log): (Arc<dyn Disk>, LogState) =
        (shared.store.folder.disk.clone(), shared.log_state(member)?);
    let (layout, incarnation) = (member.layout.clone(), member.meta.incarnation);
    // Until the last step, META names the shared log, and the node ignores the other files.
    create(
        &LogFolder { disk: disk.clone(), layout, options: Options::for_tools(), incarnation },
        member.meta,
    )?;
    let (mut own, _) =
        LockedLog::open_for_tool(disk.clone(), member.layout.folder(), &member.meta)?.recover()?;
    own.write(&[LogWrite { hard_state: Some(log.hard_state), ..LogWrite::default() }])?;
    own.purge(log.purged())?;
    let read = |first, last, bytes_max| shared.read(member.key, first, last, bytes_max);
    copy(&log, read, |entries| own.write(&[LogWrite { entries, ..LogWrite::default() }]))?;
    own.close()?;
    remove_file(&*disk, &member.layout.shared())?;
    // The writes can have raised the version.
    let meta: Meta = Meta::read(&*disk, &member.layout)?.unwrap_or(member.meta);
    Meta { contents: Contents::Own, ..meta }.write(&*disk, &member.layout)
}

/// Deletes the segments and the vote of a log.
fn remove_log(disk: &dyn Disk, layout: &Layout) -> Result<(), StorageError> {
    let names: Vec<String> = disk.list(&layout.log()).unwrap_or_default();
    let segments = names.iter().filter(|name| !is_foreign(name) && !name.contains(".damaged-"));
    let mut paths = segments.map(|name| layout.log().join(name)).chain([layout.hard_state()]);
    paths.try_for_each(|path| remove_file(disk, &path))
}

/// Empties the shared log, unless a group whose directory is unreadable still needs it.
fn remove_shared_log(disk: &Arc<dyn Disk>, data: &GroupLayout) -> Result<(), StorageError> {
    let layout: Layout = Layout::of(&data.shared());
    let meta: Option<Meta> = Meta::read_from(&**disk, &layout.meta())?;
    let Some(meta) = meta.filter(|meta| meta.contents == Contents::Records) else { return Ok(()) };
    let shared: SharedStore =
        SharedStore::open(disk.clone(), data.clone(), meta.identity, Options::for_tools())?;
    if !shared.index.replicas.keys().all(|key| shared.is_deleted(*key)) {
        return Ok(());
    }
    // If a crash interrupts this, the log is created again when it is needed.
    Meta { is_complete: false, ..meta }.write(&**disk, &layout)?;
    remove_log(&**disk, &layout)
}
