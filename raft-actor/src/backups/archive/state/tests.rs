use super::*;
use crate::{
    backups::{
        archive::name::{FileName, Writer},
        catalog::Saved,
        lineage::Lineage,
        name::Name,
    },
    model::types::{ClusterId, NodeId},
};

const MINUTE: Duration = Duration::from_secs(60);

fn time(minutes: u32) -> Time {
    Time(0).after(MINUTE * minutes)
}

/// A node that has saved the entries up to 100, with backups at 10 and 50.
struct Scene {
    state: State,
    history: History,
    now: Time,
}

impl Scene {
    fn new() -> Scene {
        let state = State { saved: LogIndex(100), ..State::new(Duration::from_secs(50), 60 * MINUTE, 0) };
        let history = History {
            cluster: ClusterId(1),
            lineage: Lineage::of_disk(1, 1),
            backups: vec![],
            files: vec![],
        };
        let mut scene = Scene { state, history, now: Time(0) };
        scene.save_file(5, 100);
        [10, 50].into_iter().for_each(|index| scene.save_backup(index));
        scene.at(0, 90);
        scene
    }

    fn save_file(&mut self, first: u64, last: u64) {
        let writer = Writer { cluster: ClusterId(1), genesis: 1, node: NodeId(1), incarnation: 1 };
        self.history.files.push(FileName {
            first: LogIndex(first),
            last: LogIndex(last),
            seconds: 0,
            writer,
        });
    }

    fn save_backup(&mut self, index: u64) {
        let name = Name { cluster: ClusterId(1), seconds: index, index: LogIndex(index), node: NodeId(1) };
        self.history.backups.push(Saved { name, id: 1, lineage: self.history.lineage.clone() });
    }

    /// Returns the index of the wanted backup, and whether the alarm is on.
    fn at(&mut self, minutes: u32, purged: u64) -> (Option<u64>, bool) {
        let Scene { state, history, now } = self;
        *now = time(minutes);
        state.follow(LogIndex(purged), LogIndex(purged + 10), *now);
        state.survey(
            history,
            state.position(),
            history.oldest_reaching(state.position()).map(|it| it.seconds * 1000),
            *now,
        );
        state.follow(LogIndex(purged), LogIndex(purged + 10), *now);
        (state.wanted(*now).map(|it| it.index.0), state.alarm().is_some())
    }

    fn end_attempt(&mut self, minutes: u32, has_backup: bool) {
        self.state.attempt_ended(self.state.wanted(time(minutes)), has_backup, time(minutes));
    }

    fn report(&self) -> (Option<u64>, bool) {
        let has_gaps = self.state.notices(self.now).iter().any(|it| it.kind.name() == "archive_has_gaps");
        (self.state.status(self.now).start_seconds, has_gaps)
    }
}

#[test]
fn the_files_of_another_node_close_a_gap() {
    let mut scene = Scene::new();
    assert_eq!(scene.at(1, 200), (None, false));
    scene.save_file(80, 200);
    assert_eq!((scene.at(2, 200), scene.at(9, 200)), ((None, false), (None, false)));
    assert_eq!(scene.report(), (Some(10), false));
}

#[test]
fn a_backup_ahead_of_the_files_is_no_gap() {
    let mut scene = Scene::new();
    scene.save_backup(105);
    assert_eq!(scene.at(1, 95), (None, false));
    assert_eq!(scene.report(), (Some(10), false));
}

#[test]
fn a_backup_repairs_a_gap_and_leaves_a_notice_and_the_next_gap_gets_another() {
    let mut scene = Scene::new();
    assert_eq!(
        [1, 2, 3, 30].map(|it| scene.at(it, 200)),
        [(None, false), (None, false), (Some(200), false), (Some(200), false)]
    );
    scene.save_backup(205);
    scene.end_attempt(30, true);
    assert_eq!(scene.at(31, 200), (None, false));
    assert_eq!(scene.report(), (Some(205), true));

    assert_eq!([40, 42].map(|it| scene.at(it, 300)), [(None, false), (Some(300), false)]);
    scene.save_backup(305);
    scene.end_attempt(42, true);
    assert_eq!(scene.at(43, 300), (None, false));
}

#[test]
fn repairs_that_do_not_last_become_hourly() {
    let (mut scene, mut repairs) = (Scene::new(), Vec::new());
    for minute in 1..200 {
        if scene.at(minute, 200).0.is_some() {
            scene.end_attempt(minute, true);
            repairs.push(minute);
        }
    }
    assert_eq!(repairs, [3, 5, 9, 17, 33, 65, 125, 185]);
}

#[test]
fn the_loss_of_the_newest_backup_asks_for_another() {
    let mut scene = Scene::new();
    scene.history.backups.pop();
    assert_eq!([1, 3].map(|it| scene.at(it, 90).0), [None, Some(50)]);
    assert_eq!(scene.report(), (None, true));
}

#[test]
fn a_claim_ends_six_intervals_after_its_survey() {
    let start =
        |seconds| Scene::new().state.status(Time(0).after(Duration::from_secs(seconds))).start_seconds;
    assert_eq!([300, 301].map(start), [Some(10), None]);
}

#[test]
fn a_repair_that_fails_raises_the_alarm() {
    let mut scene = Scene::new();
    assert_eq!([1, 3].map(|it| scene.at(it, 200)), [(None, false), (Some(200), false)]);
    scene.end_attempt(3, false);
    assert_eq!([4, 5].map(|it| scene.at(it, 200)), [(Some(200), false), (Some(200), true)]);
    assert_eq!(scene.report().0, None);
}

#[test]
fn a_repair_that_waits_also_closes_a_later_gap() {
    let mut scene = Scene::new();
    assert_eq!([(1, 200), (3, 200), (4, 300)].map(|it| scene.at(it.0, it.1).0), [None, Some(200), Some(300)]);
}

#[test]
fn a_start_without_the_destination_is_no_gap() {
    let mut state = State::default();
    [0, 9].into_iter().for_each(|minutes| state.follow(LogIndex(90), LogIndex(99), time(minutes)));
    assert_eq!((state.wanted, state.status(time(9)).unsaved_entries), (None, 9));
}

#[test]
fn a_backup_from_before_the_archive_is_no_gap() {
    let mut scene = Scene::new();
    scene.history.backups[0].name.index = LogIndex(2);
    scene.at(1, 90);
    assert_eq!(scene.report(), (Some(50), false));
}

#[test]
fn one_backup_follows_the_last_change_of_the_build() {
    let mut scene = Scene::new();
    let mut at = |minutes: u32, change: u64, backup: Option<u64>| {
        backup.into_iter().for_each(|index| scene.save_backup(index));
        scene.state.follow_build(Some(LogIndex(change)), time(minutes));
        let wanted = scene.at(minutes, 90);
        scene.end_attempt(minutes, true);
        (wanted, scene.state.status(time(minutes)).spans_builds)
    };
    assert_eq!([at(1, 60, None), at(9, 70, None), at(18, 70, None)], [((None, false), true); 3]);
    assert_eq!([at(19, 70, None), at(20, 70, Some(80))], [((Some(70), false), true), ((None, false), false)]);
    assert_eq!([at(21, 85, Some(90)), at(40, 85, None)], [((None, false), false); 2]);
}
