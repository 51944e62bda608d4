use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt, stream::BoxStream};

use super::*;
use crate::{
    backups::destination::{Destination, Reading},
    codec::backup_file::write_file,
    model::{entry::SnapshotMeta, types::LogId},
};

const DAY: u64 = 86_400;

/// Files with faults.
#[derive(Default)]
struct Disk {
    files: BTreeMap<String, Vec<u8>>,
    truncates: bool,
    refuses_deletes: bool,
    refuses_reads: bool,
    /// The backups of earlier days can't be read.
    archived_before: u64,
}

#[derive(Clone, Default)]
struct Site(Arc<(Mutex<Disk>, Mutex<Memory>)>);

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("test")
    }
}

#[async_trait]
impl Destination for Site {
    fn list(&self, _: &str, _: &str) -> BoxStream<'_, io::Result<Vec<String>>> {
        futures_util::stream::iter([Ok(self.disk().files.keys().cloned().collect())]).boxed()
    }

    async fn read(&self, file: &str, reading: Reading) -> io::Result<()> {
        if self.disk().refuses_reads {
            return Err(io::Error::other("refused"));
        }
        if Name::parse(file).unwrap().seconds / DAY < self.disk().archived_before {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        reading(&mut &self.disk().files[file][..]);
        Ok(())
    }

    async fn size(&self, file: &str) -> io::Result<u64> {
        Ok(self.disk().files[file].len() as u64)
    }

    async fn check_writable(&self, _: &str, _: u64) -> io::Result<()> {
        Ok(())
    }

    async fn save(&self, file: &str, content: Content, _: u64) -> io::Result<()> {
        let (Content::View(view), mut bytes) = (content, Vec::new()) else { panic!("a view") };
        view(&mut bytes)?;
        bytes.truncate(bytes.len() - usize::from(self.disk().truncates));
        self.disk().files.insert(file.to_owned(), bytes);
        Ok(())
    }

    async fn delete(&self, file: &str) -> io::Result<()> {
        if self.disk().refuses_deletes {
            return Err(io::Error::other("refused"));
        }
        self.disk().files.remove(file);
        Ok(())
    }
}

fn members(incarnations: &[u64]) -> Membership {
    let members = Membership::new((1..=3).map(|node| (NodeId(node), format!("a:{node}")))).unwrap();
    (1..).zip(incarnations).fold(members, |members, (node, it)| members.with_incarnation(NodeId(node), *it))
}

impl Site {
    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.0.lock().unwrap()
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.0.1.lock().unwrap()
    }

    fn with<T>(&self, now: u64, act: impl AsyncFnOnce(&mut Attempt) -> T) -> T {
        let mut memory = self.memory();
        let mut attempt = Attempt {
            files: &Files::new(Arc::new(self.clone())),
            cluster: ClusterId(1),
            now,
            interval_seconds: DAY,
            keep: 2,
            wanted: None,
            has_archive: true,
            memory: &mut memory,
            report: &drop,
        };
        act(&mut attempt).now_or_never().unwrap()
    }

    fn current(&self, now: u64, members: &Membership) -> io::Result<Option<Name>> {
        self.with(now, async |attempt| attempt.current(members).await)
    }

    fn is_due(&self, now: u64, incarnations: &[u64]) -> bool {
        self.current(now, &members(incarnations)).unwrap().is_none()
    }

    fn delete_old(&self, now: u64, incarnations: &[u64], writer: Option<NodeId>) -> io::Result<()> {
        self.with(now, async |attempt| attempt.delete_old((NodeId(1), &members(incarnations)), writer).await)
    }

    fn save(&self, now: u64, incarnations: &[u64]) -> io::Result<Name> {
        let membership = Box::new(members(incarnations));
        let snapshot = SnapshotMeta { id: 1, last: LogId::ZERO, membership, ..SnapshotMeta::default() };
        let header = Header { cluster_id: ClusterId(1), node_id: NodeId(1), snapshot };
        let copy = header.clone();
        let content = Content::View(Box::new(move |out| write_file(&copy, out, Box::new(|_| Ok(())))));
        let name = self.with(now, async |attempt| attempt.save(&header, content, 0).await)?;
        self.delete_old(now, incarnations, None).map(|()| name)
    }

    fn names(&self) -> Vec<Name> {
        self.disk().files.keys().filter_map(|name| Name::parse(name)).collect()
    }

    fn days(&self) -> Vec<u64> {
        self.names().iter().map(|name| name.seconds / DAY).collect()
    }
}

#[test]
fn the_newest_intervals_stay_however_many_backups_they_have() {
    let site = Site::default();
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
    let site = Site::default();
    for day in [100, 9000, 1, 2, 3, 101] {
        assert!(site.is_due(day * DAY, &[7]), "{day}");
        site.save(day * DAY, &[7]).unwrap();
    }
    assert_eq!(site.days(), [100, 101, 9000]);
}

#[test]
fn the_backup_of_a_fast_clock_does_not_count_when_its_date_arrives() {
    let site = Site::default();
    site.save(3 * DAY, &[7]).unwrap();
    for day in 1..=4 {
        assert!(site.is_due(day * DAY + 1, &[7]) && site.is_due(day * DAY + 2, &[7]), "{day}");
        site.save(day * DAY + 2, &[7]).unwrap();
        assert!(!site.is_due(day * DAY + 3, &[7]), "{day}");
    }
}

#[test]
fn another_cluster_with_the_same_id_neither_counts_nor_loses_its_backups() {
    let site = Site::default();
    site.save(DAY, &[7, 8]).unwrap();
    assert!(site.is_due(DAY + 1, &[5, 6]));
    for day in 1..5 {
        site.save(day * DAY + 1, &[5, 6]).unwrap();
    }
    assert_eq!(site.days(), [1, 3, 4]);
}

#[test]
fn a_recovered_copy_of_a_disk_is_another_cluster() {
    let site = Site::default();
    site.save(DAY, &[7]).unwrap();
    let recovered = members(&[7]).with_genesis(9);
    assert_eq!(site.current(DAY, &recovered).unwrap(), None);
}

#[test]
fn backups_expire_although_all_disks_were_replaced() {
    let site = Site::default();
    for day in 1..5 {
        site.save(day * DAY, &[day, day + 1]).unwrap();
    }
    assert_eq!(site.days(), [3, 4]);
}

#[test]
fn a_node_keeps_its_expired_backup_while_that_links_one_of_another_node_to_the_cluster() {
    let site = Site::default();
    site.disk().refuses_deletes = true;
    (1..5).for_each(|day| drop(site.save(day * DAY, &[day, day + 1])));
    site.disk().refuses_deletes = false;
    let first = site.names()[0];
    let bytes = site.disk().files.remove(&first.to_string()).unwrap();
    site.disk().files.insert(Name { node: NodeId(2), ..first }.to_string(), bytes);
    for (node, days) in [(1, &[1, 2, 3, 4][..]), (2, &[2, 3, 4]), (1, &[3, 4])] {
        site.delete_old(4 * DAY, &[4, 5], Some(NodeId(node))).unwrap();
        assert_eq!(site.days(), days);
    }
}

#[test]
fn a_foreign_file_with_the_name_of_a_backup_neither_counts_nor_expires() {
    let site = Site::default();
    let name = site.save(DAY, &[7]).unwrap().to_string();
    site.disk().files.insert(name, "notes".into());
    assert!(site.is_due(DAY, &[7]));
    for day in 2..5 {
        assert_eq!(site.save(day * DAY, &[7]).is_err(), day == 4, "retention reports the file");
    }
    site.delete_old(4 * DAY, &[7], None).expect_err("so does a retry");
    assert_eq!(site.days(), [1, 3, 4]);
}

#[test]
fn a_backup_that_fails_the_verification_neither_counts_nor_replaces_one() {
    let site = Site::default();
    for day in 1..3 {
        site.save(day * DAY, &[7]).unwrap();
    }
    site.disk().truncates = true;
    let error = site.save(3 * DAY, &[7]).unwrap_err().to_string();
    assert!(error.contains("cannot verify") && error.contains("the end of the file is missing"), "{error}");
    assert_eq!(site.days(), [1, 2]);

    site.disk().refuses_deletes = true;
    site.save(3 * DAY, &[7]).unwrap_err();
    let error = site.current(3 * DAY, &members(&[7])).unwrap_err();
    assert!(error.to_string().contains("cannot delete the unverified"), "{error}");
    // A restart forgets the file, and other nodes have never known it.
    let unverified = site.memory().unverified.take();
    assert!(site.is_due(3 * DAY, &[7]));
    site.memory().unverified = unverified;
    site.disk().refuses_deletes = false;
    assert!(site.is_due(3 * DAY, &[7]));
    assert_eq!(site.days(), [1, 2]);
}

/// Other nodes may have verified the backup, and may rely on it.
#[test]
fn a_backup_that_its_writer_could_not_read_stays_if_it_is_intact() {
    let site = Site::default();
    site.disk().refuses_reads = true;
    site.save(DAY, &[7]).unwrap_err();
    site.current(DAY, &members(&[7])).unwrap_err();
    site.disk().refuses_reads = false;
    assert!(!site.is_due(DAY, &[7]));
    assert_eq!((site.days(), site.memory().unverified), (vec![1], None));
}

#[test]
fn a_backup_that_stays_unreadable_does_not_block_the_next_interval() {
    let site = Site::default();
    site.disk().refuses_reads = true;
    site.save(DAY, &[7]).unwrap_err();
    assert!(site.is_due(2 * DAY, &[7]));
    assert_eq!((site.days(), site.memory().unverified), (vec![1], None));
}

#[test]
fn retention_names_a_backup_that_it_cannot_delete() {
    let site = Site::default();
    site.disk().refuses_deletes = true;
    let results = [1, 2, 3].map(|day| site.save(day * DAY, &[7]).err().map(|error| error.to_string()));
    let expected = "cannot delete cluster1-19700102T000000Z-index0-node1.backup: refused".to_owned();
    assert_eq!(results, [None, None, Some(expected)]);
    site.disk().refuses_deletes = false;
    for (writer, days) in [(2, vec![1, 2, 3]), (1, vec![2, 3])] {
        site.delete_old(3 * DAY, &[7], Some(NodeId(writer))).unwrap();
        assert_eq!(site.days(), days);
    }
}

#[test]
fn retention_names_an_unreadable_backup_one_interval_after_it_would_have_expired() {
    let site = Site::default();
    for day in 1..=4 {
        site.disk().archived_before = day;
        let error = site.save(day * DAY, &[7]).err().map(|error| error.to_string());
        assert_eq!(error.is_some_and(|it| it.contains("whether cluster1-19700102T")), day == 4);
    }
    assert_eq!(site.days(), [1, 2, 3, 4]);
}
