use raft_actor::types::{ClusterId, NodeId};

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// A node that has saved the entries up to 100, with backups at 10 and 50.
struct Scene {
    node: Archiving,
    began: Instant,
    files: Coverage,
    backups: Vec<Name>,
}

impl Scene {
    fn new() -> Scene {
        let (node, files) = (Archiving::default(), Coverage::default());
        let mut scene = Scene { node, began: Instant::now(), files, backups: Vec::new() };
        scene.node.state().begin(Duration::from_secs(50), 60 * MINUTE);
        scene.node.state().saved = LogIndex(100);
        scene.files.add(LogIndex(5), LogIndex(100));
        [10, 50].into_iter().for_each(|index| scene.save_backup(index));
        scene.at(0, 90);
        scene
    }

    fn save_backup(&mut self, index: u64) {
        self.backups.push(Name {
            cluster: ClusterId(1),
            seconds: index,
            index: LogIndex(index),
            node: NodeId(1),
        });
    }

    /// Returns the index of the wanted backup, and whether the alarm is on.
    fn at(&self, minutes: u32, purged: u64) -> (Option<u64>, bool) {
        let (mut state, now) = (self.node.state(), self.began + MINUTE * minutes);
        state.follow(LogIndex(purged), LogIndex(purged + 10), now);
        state.survey(&self.files, &self.backups, now);
        state.follow(LogIndex(purged), LogIndex(purged + 10), now);
        let wanted = state.wanted.map(|(it, _)| it.index.0);
        drop(state);
        (wanted, self.node.alarm().is_some())
    }

    fn end_attempt(&self, minutes: u32, has_backup: bool) {
        let wanted = self.node.state().wanted.map(|(it, _)| it);
        self.node.attempt_ended(wanted, has_backup);
        self.node.state().repair_ended = Some(self.began + MINUTE * minutes);
    }

    fn report(&self) -> (Option<u64>, Vec<&'static str>) {
        let names = self.node.notices().into_iter().map(|(kind, _)| kind.name()).collect();
        (self.node.status().unwrap().start_seconds, names)
    }
}

#[test]
fn the_files_of_another_node_close_a_gap() {
    let mut scene = Scene::new();
    assert_eq!(scene.at(1, 200), (None, false));
    scene.files.add(LogIndex(80), LogIndex(200));
    assert_eq!((scene.at(2, 200), scene.at(9, 200)), ((None, false), (None, false)));
    assert_eq!(scene.report(), (Some(10), vec![]));
}

#[test]
fn a_backup_ahead_of_the_files_is_no_gap() {
    let mut scene = Scene::new();
    scene.save_backup(105);
    assert_eq!(scene.at(1, 95), (None, false));
    assert_eq!(scene.report(), (Some(10), vec![]));
}

#[test]
fn a_backup_repairs_a_gap_and_leaves_a_notice_and_the_next_gap_waits_for_the_hour() {
    let mut scene = Scene::new();
    assert_eq!(
        [1, 2, 3, 30].map(|it| scene.at(it, 200)),
        [(None, false), (None, false), (Some(200), false), (Some(200), false)]
    );
    scene.save_backup(205);
    scene.end_attempt(30, true);
    assert_eq!(scene.at(31, 200), (None, false));
    assert_eq!(scene.report(), (Some(205), vec!["archive_has_gaps"]));

    assert_eq!([40, 42, 63].map(|it| scene.at(it, 300)), [(None, false), (None, true), (Some(300), true)]);
    scene.save_backup(305);
    scene.end_attempt(63, true);
    assert_eq!(scene.at(64, 300), (None, false));
}

#[test]
fn a_repair_that_fails_raises_the_alarm() {
    let scene = Scene::new();
    assert_eq!([1, 3].map(|it| scene.at(it, 200)), [(None, false), (Some(200), false)]);
    scene.end_attempt(3, false);
    assert_eq!([4, 5].map(|it| scene.at(it, 200)), [(Some(200), false), (Some(200), true)]);
    assert_eq!(scene.report().0, None);
}

#[test]
fn a_repair_that_waits_also_closes_a_later_gap() {
    let scene = Scene::new();
    assert_eq!([(1, 200), (3, 200), (4, 300)].map(|it| scene.at(it.0, it.1).0), [None, Some(200), Some(300)]);
}

#[test]
fn a_start_without_the_destination_is_no_gap() {
    let (mut state, began) = (State::default(), Instant::now());
    [0, 9].into_iter().for_each(|minutes| state.follow(LogIndex(90), LogIndex(99), began + MINUTE * minutes));
    assert_eq!((state.wanted, state.unsaved), (None, 9));
}

#[test]
fn a_backup_from_before_the_archive_is_no_gap() {
    let mut scene = Scene::new();
    scene.backups[0].index = LogIndex(2);
    scene.at(1, 90);
    assert_eq!(scene.report(), (Some(50), vec![]));
}
