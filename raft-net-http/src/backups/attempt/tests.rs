use std::{cell::Cell, fs, io::Read};

use raft_actor::{
    entry::SnapshotMeta,
    internal::backup::Totals,
    types::{LogId, NodeId},
};
use tempfile::TempDir;

use super::*;
use crate::backups::directory::Directory;

const DAY: u64 = 86_400;

/// A directory with faults.
struct Site {
    path: TempDir,
    truncates: Cell<bool>,
    refuses_deletes: Cell<bool>,
    refuses_reads: Cell<bool>,
    /// The backups of earlier days can't be read.
    archived_before: Cell<u64>,
    unverified: Cell<Option<Name>>,
    postdated: Cell<BTreeSet<Name>>,
}

impl Destination for Site {
    fn visit(&self, visit: &mut dyn FnMut(&str)) -> io::Result<()> {
        Directory::new(self.path.path(), "test").visit(visit)
    }

    fn check_writable(&self, name: &str) -> io::Result<()> {
        Directory::new(self.path.path(), "test").check_writable(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        if self.refuses_reads.get() {
            return Err(io::Error::other("refused"));
        }
        if Name::parse(name).unwrap().seconds / DAY < self.archived_before.get() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Box::new(fs::File::open(self.path.path().join(name))?))
    }

    fn metadata(&self, name: &str) -> io::Result<(u64, std::time::SystemTime)> {
        Directory::new(self.path.path(), "test").metadata(name)
    }

    fn save(&self, name: &str, pieces: Pieces<'_>) -> io::Result<()> {
        let count = if self.truncates.get() { 1 } else { usize::MAX };
        Directory::new(self.path.path(), "test").save(name, &mut pieces.take(count))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match self.refuses_deletes.get() {
            true => Err(io::Error::other("refused")),
            false => fs::remove_file(self.path.path().join(name)),
        }
    }
}

fn members(incarnations: &[u64]) -> Membership {
    let members = Membership::new((1..=3).map(|node| (NodeId(node), format!("a:{node}")))).unwrap();
    (1..).zip(incarnations).fold(members, |members, (node, it)| members.with_incarnation(NodeId(node), *it))
}

impl Site {
    fn new() -> Site {
        let (path, unverified) = (tempfile::tempdir().unwrap(), Cell::default());
        Site {
            path,
            truncates: false.into(),
            refuses_deletes: false.into(),
            refuses_reads: false.into(),
            archived_before: 0.into(),
            unverified,
            postdated: Cell::default(),
        }
    }

    fn with<T>(&self, now: u64, act: impl FnOnce(&mut Attempt) -> T) -> T {
        let mut memory = Memory {
            unverified: self.unverified.get(),
            postdated: self.postdated.take(),
            ..Memory::default()
        };
        let (destination, interval_seconds) = (self, DAY);
        let result = act(&mut Attempt {
            destination,
            to: "test",
            cluster: ClusterId(1),
            now,
            interval_seconds,
            keep: 2,
            wanted: None,
            archived: None,
            memory: &mut memory,
            report: &drop,
        });
        self.unverified.set(memory.unverified);
        self.postdated.set(memory.postdated);
        result
    }

    fn is_due(&self, now: u64, incarnations: &[u64]) -> bool {
        self.with(now, |attempt| attempt.current(&members(incarnations))).unwrap().is_none()
    }

    fn save(&self, now: u64, incarnations: &[u64]) -> io::Result<Name> {
        let snapshot = SnapshotMeta {
            id: 1,
            last: LogId::ZERO,
            time: Default::default(),
            membership: Box::new(members(incarnations)),
            membership_log_id: LogId::ZERO,
            size_bytes: 0,
            without_state: false,
        };
        let header = Header { cluster_id: ClusterId(1), node_id: NodeId(1), snapshot };
        let pieces = [header.encode().unwrap(), Totals::default().footer().encode(1).to_vec()];
        self.with(now, |attempt| {
            let name = attempt.save(&header, &mut pieces.into_iter().map(|piece| Ok(piece.into())))?;
            attempt.delete_old(&header.snapshot.membership, None).map(|()| name)
        })
    }

    fn days(&self) -> Vec<u64> {
        let names = self.list().unwrap();
        let mut days = Vec::from_iter(names.iter().filter_map(|name| Some(Name::parse(name)?.seconds / DAY)));
        days.sort();
        days
    }
}

#[test]
fn the_newest_intervals_stay_however_many_backups_they_have() {
    let site = Site::new();
    for now in [DAY, 5 * DAY, 9 * DAY, 9 * DAY + 1, 9 * DAY + 2] {
        site.save(now, &[7]).unwrap();
    }
    assert_eq!(site.days(), [5, 9, 9, 9]);
    assert!(!site.is_due(10 * DAY - 1, &[7]) && site.is_due(10 * DAY, &[7]));
    assert!(site.save(9 * DAY, &[7]).unwrap_err().to_string().ends_with("exists"));
    assert_eq!(site.days(), [5, 9, 9, 9]);
}

#[test]
fn a_wrong_clock_neither_stops_backups_nor_deletes_the_newest() {
    let site = Site::new();
    for day in [100, 9000, 1, 2, 3, 101] {
        assert!(site.is_due(day * DAY, &[7]), "{day}");
        site.save(day * DAY, &[7]).unwrap();
    }
    assert_eq!(site.days(), [100, 101, 9000]);
}

#[test]
fn the_backup_of_a_fast_clock_does_not_count_when_its_date_arrives() {
    let site = Site::new();
    site.save(3 * DAY, &[7]).unwrap();
    for day in 1..=4 {
        assert!(site.is_due(day * DAY + 1, &[7]) && site.is_due(day * DAY + 2, &[7]), "{day}");
        site.save(day * DAY + 2, &[7]).unwrap();
        assert!(!site.is_due(day * DAY + 3, &[7]), "{day}");
    }
}

#[test]
fn another_cluster_with_the_same_id_neither_counts_nor_loses_its_backups() {
    let site = Site::new();
    site.save(DAY, &[7, 8]).unwrap();
    assert!(site.is_due(DAY + 1, &[5, 6]));
    for day in 1..5 {
        site.save(day * DAY + 1, &[5, 6]).unwrap();
    }
    assert_eq!(site.days(), [1, 3, 4]);
}

#[test]
fn a_recovered_copy_of_a_disk_is_another_cluster() {
    let site = Site::new();
    site.save(DAY, &[7]).unwrap();
    let recovered = members(&[7]).with_genesis(9);
    assert_eq!(site.with(DAY, |attempt| attempt.current(&recovered)).unwrap(), None);
}

#[test]
fn backups_expire_although_all_disks_were_replaced() {
    let site = Site::new();
    for day in 1..5 {
        site.save(day * DAY, &[day, day + 1]).unwrap();
    }
    assert_eq!(site.days(), [3, 4]);
}

#[test]
fn a_node_keeps_its_expired_backup_while_that_links_one_of_another_node_to_the_cluster() {
    let site = Site::new();
    site.refuses_deletes.set(true);
    (1..5).for_each(|day| drop(site.save(day * DAY, &[day, day + 1])));
    site.refuses_deletes.set(false);
    let first = site.list().unwrap().iter().filter_map(|name| Name::parse(name)).min().unwrap();
    let [from, to] =
        [first, Name { node: NodeId(2), ..first }].map(|it| site.path.path().join(it.to_string()));
    fs::rename(from, to).unwrap();
    for (node, days) in [(1, &[1, 2, 3, 4][..]), (2, &[2, 3, 4]), (1, &[3, 4])] {
        site.with(4 * DAY, |attempt| attempt.delete_old(&members(&[4, 5]), Some(NodeId(node)))).unwrap();
        assert_eq!(site.days(), days);
    }
}

#[test]
fn a_foreign_file_with_the_name_of_a_backup_neither_counts_nor_expires() {
    let site = Site::new();
    fs::write(site.path.path().join(site.save(DAY, &[7]).unwrap().to_string()), "notes").unwrap();
    assert!(site.is_due(DAY, &[7]));
    for day in 2..5 {
        assert_eq!(site.save(day * DAY, &[7]).is_err(), day == 4, "retention reports the file");
    }
    site.with(4 * DAY, |attempt| attempt.delete_old(&members(&[7]), None)).expect_err("so does a retry");
    assert_eq!(site.days(), [1, 3, 4]);
}

#[test]
fn a_backup_that_fails_the_verification_neither_counts_nor_replaces_one() {
    let site = Site::new();
    for day in 1..3 {
        site.save(day * DAY, &[7]).unwrap();
    }
    site.truncates.set(true);
    let error = site.save(3 * DAY, &[7]).unwrap_err().to_string();
    assert!(error.contains("cannot verify") && error.contains("the end of the file is missing"), "{error}");
    assert_eq!(site.days(), [1, 2]);

    site.refuses_deletes.set(true);
    site.save(3 * DAY, &[7]).unwrap_err();
    let error = site.with(3 * DAY, |attempt| attempt.current(&members(&[7]))).unwrap_err();
    assert!(error.to_string().contains("cannot delete the unverified"), "{error}");
    // A restart forgets the file, and other nodes have never known it.
    let unverified = site.unverified.take();
    assert!(site.is_due(3 * DAY, &[7]));
    site.unverified.set(unverified);
    site.refuses_deletes.set(false);
    assert!(site.is_due(3 * DAY, &[7]));
    assert_eq!(site.days(), [1, 2]);
}

/// Other nodes may have verified the backup, and may rely on it.
#[test]
fn a_backup_that_its_writer_could_not_read_stays_if_it_is_intact() {
    let site = Site::new();
    site.refuses_reads.set(true);
    site.save(DAY, &[7]).unwrap_err();
    site.with(DAY, |attempt| attempt.current(&members(&[7]))).unwrap_err();
    site.refuses_reads.set(false);
    assert!(!site.is_due(DAY, &[7]));
    assert_eq!((site.days(), site.unverified.get()), (vec![1], None));
}

#[test]
fn a_backup_that_stays_unreadable_does_not_block_the_next_interval() {
    let site = Site::new();
    site.refuses_reads.set(true);
    site.save(DAY, &[7]).unwrap_err();
    assert!(site.is_due(2 * DAY, &[7]));
    assert_eq!((site.days(), site.unverified.get()), (vec![1], None));
}

#[test]
fn retention_names_a_backup_that_it_cannot_delete() {
    let site = Site::new();
    site.refuses_deletes.set(true);
    let results = [1, 2, 3].map(|day| site.save(day * DAY, &[7]).err().map(|error| error.to_string()));
    let expected = "cannot delete cluster1-19700102T000000Z-index0-node1.backup: refused".to_owned();
    assert_eq!(results, [None, None, Some(expected)]);
    site.refuses_deletes.set(false);
    for (writer, days) in [(2, vec![1, 2, 3]), (1, vec![2, 3])] {
        site.with(3 * DAY, |attempt| attempt.delete_old(&members(&[7]), Some(NodeId(writer)))).unwrap();
        assert_eq!(site.days(), days);
    }
}

#[test]
fn retention_names_an_unreadable_backup_one_interval_after_it_would_have_expired() {
    let site = Site::new();
    for day in 1..=4 {
        site.archived_before.set(day);
        let error = site.save(day * DAY, &[7]).err().map(|error| error.to_string());
        assert_eq!(error.is_some_and(|it| it.contains("whether cluster1-19700102T")), day == 4);
    }
    assert_eq!(site.days(), [1, 2, 3, 4]);
}
