//! What has gone wrong for a new user of release 0.1.3.

use std::{
    collections::BTreeSet,
    fs,
    marker::PhantomData,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use raft_actor_testkit::{
    Chance, Faults, Operation, Release, Simulation, Workload, simulation::SNAPSHOTS_WORK,
};
use raft_service::{
    Conversion, Queries, SerdeMachine, ServiceBuilder, Settings, ShardedService, StateMachineError,
    raft_actor::{error::SessionError, sessions::SessionOutput, shards::shard_of},
    raft_actor_client::{Operator, changes::MembersChange},
    store,
    testing::Cluster,
};

use super::{house::*, *};
use crate::support::{TIMEOUT, eventually, patient, slow_elections};

fn problems(address: &str) -> Vec<String> {
    let operator = Operator::new([address], TIMEOUT);
    let report = eventually(|| operator.cluster_health().ok().filter(|it| it.0.leader.is_some())).1;
    report.problems.into_iter().map(|problem| problem.message).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn drill() {
    let folder = Folder::new();
    let production = folder.start(store::builder::<Disk>(), "production", &[]).await;
    production.write(open("vase", 1500)).await.unwrap();
    production.write(bid("vase", "loser", 200)).await.unwrap();
    let backup = folder.save(&production, "backup").await;
    production.node().shutdown().await;

    let backups = folder.path("backups");
    let flags =
        [("restore", &*backup), ("cluster_id", "2"), ("backup_to", &backups), ("backup_interval", "1s")];
    let (received, has_led) = (Received::default(), Arc::new(AtomicBool::new(false)));
    let address = crate::ports::reserve().to_string();
    for (setting, is_drill) in [("true", true), ("", true), ("", false)] {
        let flags = [&flags[..], &[("drill", setting), ("address", &address)]].concat();
        if !is_drill {
            fs::remove_file(folder.path("copy/.drill")).unwrap();
        }
        let copy = folder.start(store::builder::<Disk>(), "copy", &flags).await;
        deliver(&copy, &received);
        let noted = has_led.clone();
        copy.while_leading("mails", move |_| {
            noted.store(true, Ordering::Relaxed);
            async {}
        });
        let server = tokio::spawn(copy.clone().serve(|_| {}));
        let has_acted = || {
            let has_backup = fs::read_dir(&backups).is_ok_and(|mut it| it.next().is_some());
            [!received.lock().unwrap().is_empty(), has_led.load(Ordering::Relaxed), has_backup]
        };
        if is_drill {
            copy.wait_for(|tables| (tables.room(EFFECTS).unwrap() < 1000).then_some(())).await.unwrap();
            let problems = problems(&copy.settings().address);
            assert!(matches!(&problems[..], [only] if only.contains("This is a drill")), "{problems:?}");
            assert_eq!(has_acted(), [false; 3]);
        } else {
            // So the drill alone has held them back.
            eventually(|| (has_acted() == [true; 3]).then_some(()));
        }
        copy.node().shutdown().await;
        _ = server.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_drill_delivers_nothing_and_a_partial_one_is_unhealthy() {
    let received = Received::default();
    let seen = received.clone();
    let cluster = Cluster::start(async move |settings| {
        let mut settings = patient(slow_elections(settings));
        settings.raft.drill = settings.node_id.0 != 3;
        let is_drill = settings.raft.drill;
        let builder = ShardedService::<House<Price>>::builder().shards(2).initial_groups(1);
        let (raft, seen) = (builder.settings(settings).start().await?, seen.clone());
        raft.deliver("effects", Command::Delivered, move |event: FeedEvent<Effect>| {
            seen.lock().unwrap().extend(is_drill.then_some((String::new(), event.value)));
            async { Err("the receiver is down".into()) }
        });
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let group = raft_actor::GroupId(1);
    for command in [open("vase", LONG), bid("vase", "a", 1), bid("vase", "b", 2)] {
        cluster.node(1).write(command).await.unwrap();
    }
    let operator = Operator::new([cluster.address(1)], TIMEOUT);
    while cluster.leader_of(group).await == 3 {
        let _ = cluster.node(3).groups().nodes()[&group].transfer_leadership(None).await;
    }
    eventually(|| {
        let problems = operator.groups_health().ok()??.1.problems;
        problems.iter().any(|it| it.message.contains("not on all members")).then_some(())
    });
    assert_eq!(*received.lock().unwrap(), []);
}

/// Bidders during an upgrade from release 1.
struct Upgrade<P>(PhantomData<P>);

impl<P: Schema> Workload for Upgrade<P> {
    type Machine = Release<SerdeMachine<House<u64>>, SerdeMachine<House<P>>>;
    type Query = String;
    type Answer = Option<u64>;

    fn previous_machine(&self) -> Option<Self::Machine> {
        Some(Release::Previous(SerdeMachine::default()))
    }

    fn machine(&self) -> Self::Machine {
        Release::Current(SerdeMachine::default())
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<Command, String> {
        let lot = format!("lot{}", chance.below(8));
        match chance.below(8) {
            0 => Operation::Write(open(&lot, chance.below(5000))),
            1..=5 => Operation::Read(lot),
            _ => Operation::Write(bid(&lot, &format!("user{client}"), number)),
        }
    }

    fn read(machine: &Self::Machine, lot: &String) -> Option<u64> {
        match machine {
            Release::Previous(house) => house.answer(lot.clone()),
            Release::Current(house) => house.answer(lot.clone()),
        }
    }
}

#[test]
fn naive() {
    let simulation = Simulation::new(Upgrade::<Naive>(PhantomData));
    let (single, sharded) = ([1, 2, 3].map(|seed| simulation.run(seed)), simulation.sharded().run(1));
    for result in single.into_iter().chain([sharded]) {
        let violation = result.expect_err("release 1 can't read the snapshots").violation;
        assert!(violation.what.contains(".price`"), "{violation:?}");
    }
    let quiet =
        Simulation::new(Upgrade::<Naive>(PhantomData)).faults(Faults::none()).run(1).unwrap_err().violation;
    assert!(
        quiet.invariant == SNAPSHOTS_WORK && quiet.what.contains("the previous release can't"),
        "{quiet:?}"
    );
    Simulation::new(Upgrade::<Price>(PhantomData)).check([1]);
}

// ANCHOR: to_store
fn move_to_store(old: &str, new: &str) -> Result<(), StateMachineError> {
    let (house, conversion) = Conversion::from_memory(old, House::<Price>::default())?;
    conversion.into_store::<Disk>(new, |tables, _| {
        for (name, lot) in &house.lots {
            tables.insert(LOTS, name, lot)?;
        }
        tables.insert_feed(CHANGES, &house.changes)?;
        Ok(tables.insert_outbox(EFFECTS, &house.effects)?)
    })
}
// ANCHOR_END: to_store

async fn sell<S: 'static, M: Auction>(raft: &Service<S, M>, received: &Received, count: usize) {
    let expected = received.lock().unwrap().len() + count;
    for lot in (0..count).map(|number| format!("sold {number}")) {
        raft.write(open(&lot, LONG)).await.unwrap();
        raft.write(bid(&lot, "a", 1)).await.unwrap();
        raft.write(bid(&lot, "b", 2)).await.unwrap();
    }
    eventually(|| (received.lock().unwrap().len() >= expected).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn r#move() {
    let (folder, received) = (Folder::new(), Received::default());
    let old = folder.start(house::<u64>(), "old", &[]).await;
    deliver(&old, &received);
    sell(&old, &received, 20).await;
    old.wait_for(|house| (house.effects.room() == 1000).then_some(())).await.unwrap();
    old.node().shutdown().await;

    // The receiver is down, so one event waits.
    let old = folder.start(house::<Price>(), "old", &[]).await;
    old.write(open("vase", LONG)).await.unwrap();
    old.write(bid("vase", "a", 200)).await.unwrap();
    let outbid = SessionOutput::Output(Some("a".to_owned()));
    assert_eq!(write_as(&old, 1, bid("vase", "b", 300)).await, outbid);
    let (before, then) = old.read_with_time(|house, now| (house.clone(), now)).await.unwrap();
    let (term, backup) = (old.node().status().await.term, folder.save(&old, "old.backup").await);
    old.node().shutdown().await;

    move_to_store(&backup, &folder.path("new.backup")).unwrap();
    let new = folder.restore(store::builder::<Disk>(), "new.backup").await;
    let (after, now) = new.read_with_time(|tables, now| (lots(tables).unwrap(), now)).await.unwrap();
    assert_eq!(after, before.lots);
    assert!(now.0 + 1000 > then.0 && now.0 < then.0 + LONG / 2, "{then:?} {now:?}");
    assert!(new.node().status().await.term > term);
    assert_eq!(write_as(&new, 1, bid("vase", "b", 300)).await, outbid, "a retry is not applied again");

    let mut reader = new.follow::<Effect>(Some(before.changes.last_number())).await.unwrap();
    deliver(&new, &received);
    eventually(|| (received.lock().unwrap().len() > 20).then_some(()));
    let origin = received.lock().unwrap()[0].0.split_once('-').unwrap().1.to_owned();
    assert_eq!(received.lock().unwrap()[20].0, format!("{}-{origin}", before.effects.feed().last_number()));
    sell(&new, &received, 20).await;
    let keys = BTreeSet::from_iter(received.lock().unwrap().iter().map(|(key, _)| key.clone()));
    assert_eq!((keys.len(), received.lock().unwrap().len()), (41, 41));
    assert_eq!(reader.next().await.unwrap().value, Effect::Outbid { user: "a".to_owned() });
    new.node().shutdown().await;
}

#[tokio::test]
async fn in_place() {
    for trailing in ["0", "10000"] {
        let (folder, flags) = (Folder::new(), [("trailing_entries", trailing)]);
        let old = folder.start(house::<Price>(), "data", &flags).await;
        old.write(open("vase", LONG)).await.unwrap();
        old.node().snapshot().await.unwrap();
        old.node().shutdown().await;
        let data = PathBuf::from(folder.path("data"));
        let before = files(&data);
        let started = store::builder::<Disk>().settings(settings(&data, &flags)).start().await;
        assert_refused(started, &["not that of a store", "`Conversion`"]);
        assert!(files(&data) == before);
        let old = folder.start(house::<Price>(), "data", &flags).await;
        assert_eq!(old.read(|house| house.lots.len()).await.unwrap(), 1);
        old.node().shutdown().await;
    }
}

const NAME: &str = "erasedone";

type Directories = Arc<Mutex<BTreeSet<PathBuf>>>;

fn noting(directories: &Directories, settings: Settings) -> Settings {
    directories.lock().unwrap().insert(settings.data.clone());
    patient(slow_elections(settings))
}

fn traces(directories: &Directories) -> Vec<PathBuf> {
    let all = directories.lock().unwrap().iter().flat_map(|it| files(it)).collect::<Vec<_>>();
    all.into_iter().filter(|(_, bytes)| has_name(bytes)).map(|(path, _)| path).collect()
}

fn has_name(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(NAME)
}

fn purge(address: String, directories: &Directories) {
    // A write needs only a quorum, so one node can lag.
    raft_harness::wait_until(TIMEOUT, "the name on each node", || traces(directories).len() >= 3);
    let result = Operator::new([address], TIMEOUT).purge().unwrap();
    assert_eq!((result.purged.len(), result.failed), (3, Default::default()));
    assert_eq!(traces(directories), [] as [PathBuf; 0]);
}

async fn erase_in<S: Send + 'static, M: Auction>(builder: fn() -> ServiceBuilder<S, M>) {
    let directories = Directories::default();
    let noted = directories.clone();
    let mut cluster = Cluster::start(async move |settings| {
        let raft = builder().settings(noting(&noted, settings)).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let raft = cluster.node(cluster.leader().await);
    for command in [open("vase", LONG), open("clock", LONG), bid("vase", NAME, 1), bid("clock", NAME, 1)] {
        raft.write(command).await.unwrap();
    }
    write_as(raft, 1, bid("vase", "b", 2)).await;
    write_as(raft, 2, bid("vase", "c", 3)).await;
    Operator::new([cluster.address(1)], TIMEOUT).take_snapshots().unwrap();
    raft.write(Command::Erase { user: NAME.to_owned(), key: String::new() }).await.unwrap();
    purge(cluster.address(1), &directories);
    let folder = Folder::new();
    assert!(!has_name(&fs::read(folder.save(raft, "backup").await).unwrap()));

    let data = directories.lock().unwrap().first().unwrap().clone();
    for aside in [data.join("raft/log/1-1.seg.damaged-1"), data.with_added_extension("set-aside-1")] {
        fs::write(&aside, NAME).unwrap();
        let failed = Operator::new([cluster.address(1)], TIMEOUT).purge().unwrap().failed;
        let naming = failed.values().filter(|it| it.contains(aside.to_str().unwrap()));
        assert_eq!(naming.count(), 1, "{failed:?}");
        fs::remove_file(aside).unwrap();
    }

    (1..=3).for_each(|node| cluster.restart(node));
    let raft = cluster.node(cluster.leader().await);
    assert_eq!(
        write_as(raft, 1, bid("vase", "b", 2)).await,
        SessionOutput::Refused(SessionError::AnswerGone)
    );
    assert_eq!(write_as(raft, 2, bid("vase", "c", 3)).await, SessionOutput::Output(Some("b".to_owned())));

    cluster.kill(3);
    cluster.leader().await;
    let failed = Operator::new([cluster.address(1)], TIMEOUT).purge().unwrap().failed;
    assert_eq!(Vec::from_iter(failed.keys().map(|it| it.0)), [3], "{failed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn erase() {
    erase_in(house::<Price>).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn erase_in_the_store() {
    erase_in(store::builder::<Disk>).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn erase_in_shards() {
    let directories = Directories::default();
    let noted = directories.clone();
    let mut cluster = Cluster::start(async move |settings| {
        let builder = ShardedService::<House<Price>>::builder().shards(4).initial_groups(2);
        let raft = builder.settings(noting(&noted, settings)).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let raft = cluster.node(1);
    for lot in (0..8).map(|number| format!("lot {number}")) {
        for command in [open(&lot, LONG), bid(&lot, NAME, 1), bid(&lot, "b", 2)] {
            raft.write(command).await.unwrap();
        }
    }
    let (user, shards) = (NAME.to_owned(), 4);
    // ANCHOR: each_shard
    for shard in 0..shards {
        let mut keys = (0..u64::MAX).map(|number| number.to_string());
        let key = keys.find(|key| shard_of(key.as_bytes(), shards).0 == shard).unwrap();
        raft.write(Command::Erase { user: user.clone(), key }).await.unwrap();
    }
    // ANCHOR_END: each_shard
    purge(cluster.address(1), &directories);
    assert!(directories.lock().unwrap().iter().all(|it| Path::new(it).join("wal").exists()));
    fs::create_dir_all(cluster.node(1).settings().data.join("group9/lost+found")).unwrap();
    (1..=3).for_each(|node| cluster.restart(node));
    assert_eq!(cluster.node(2).query("lot 0".to_owned()).await.unwrap(), Some(2));

    // A replica that has moved away keeps its files.
    let (group, operator) = (raft_actor::GroupId(1), Operator::new([cluster.address(1)], TIMEOUT));
    let operator = operator.with_group(group);
    let change = MembersChange { remove: vec![raft_actor::NodeId(3)], ..MembersChange::default() };
    eventually(|| {
        let _ = operator.change_members(&change);
        (!cluster.node(3).groups().nodes().contains_key(&group)).then_some(())
    });
    let failed = operator.purge().unwrap().failed;
    assert_eq!(failed.len(), 1, "{failed:?}");
    assert!(failed[&raft_actor::NodeId(3)].contains("delete group1 in"), "{failed:?}");
}
