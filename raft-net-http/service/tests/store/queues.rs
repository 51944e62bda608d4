//! The queues of a store follow the rules of those in memory.

use std::{fs, path::Path};

use raft_service::{
    Feed, Outbox, Position, Settings, StateMachine,
    raft_actor::{
        LogId,
        types::{LogIndex, Term},
    },
    store::{AnyTable, FeedTable, OutboxTable, Standalone, Store, StoreResult, Table, Transaction},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Command {
    Push,
    Acknowledge(u64),
    SetCapacity(u64),
}

struct Queues<const CAPACITY: u64>;

impl<const CAPACITY: u64> Queues<CAPACITY> {
    const FEED: FeedTable<u64> = FeedTable::new("feed", CAPACITY);
    const OUTBOX: OutboxTable<u64> = OutboxTable::new("outbox", CAPACITY);
}

impl<const CAPACITY: u64> Store for Queues<CAPACITY> {
    type Command = Command;
    /// The number in the outbox, and the room afterwards.
    type Output = (Option<u64>, u64);
    const TABLES: &[&dyn AnyTable] = &[&Self::FEED, &Self::OUTBOX];

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Self::Output> {
        let mut number = None;
        match command {
            Command::Push => {
                tables.publish(Self::FEED, at, &0)?;
                number = tables.enqueue(Self::OUTBOX, at, &0)?.ok();
            }
            Command::Acknowledge(number) => tables.acknowledge(Self::OUTBOX, number)?,
            Command::SetCapacity(capacity) => {
                tables.set_capacity(Self::FEED, capacity)?;
                tables.set_capacity(Self::OUTBOX, capacity)?;
            }
        }
        Ok((number, tables.room(Self::OUTBOX)?))
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

fn at(index: u64, version: u32) -> Position {
    Position::new(LogId::new(Term(1), LogIndex(index))).with_version(version)
}

fn upgrade<Old: Store, New: Store>(old: &Standalone<Old>) -> Standalone<New> {
    let (mut new, mut snapshot) = (Standalone::<New>::new(), Vec::new());
    old.snapshot().unwrap()(&mut snapshot).unwrap();
    new.restore(&mut &snapshot[..]).unwrap();
    new
}

#[test]
fn random_commands_have_the_same_results_as_in_memory() {
    for seed in 0..10 {
        let (mut random, mut store) = (fastrand::Rng::with_seed(seed), Standalone::<Queues<4>>::new());
        let (mut feed, mut outbox) = (Feed::new(4), Outbox::new(4));
        for index in (1..400).step_by(3) {
            let (at, mut number) = (at(index, 1 + index as u32 / 100), None);
            let command = match random.u8(..10) {
                0 => Command::SetCapacity(random.u64(..8)),
                1..4 => Command::Acknowledge(random.u64(index.saturating_sub(30)..index + 10)),
                _ => Command::Push,
            };
            match command {
                Command::Push => (_, number) = (feed.push(at, 0), outbox.push(at, 0).ok()),
                Command::Acknowledge(number) => outbox.acknowledge(number),
                Command::SetCapacity(it) => {
                    _ = (feed.set_capacity(it as usize), outbox.set_capacity(it as usize))
                }
            }
            assert_eq!(store.apply(at, command), (number, outbox.room() as u64), "seed {seed}");
            // The text has the numbers of the last dropped event and of the latest one.
            assert_eq!(format!("{:?}", store.change_feed().unwrap()), format!("{:?}", feed.view()));
            assert_eq!(format!("{:?}", store.outbox_view().unwrap()), format!("{:?}", outbox.view()));
        }
    }
}

#[test]
fn another_declared_capacity_counts_only_from_the_next_version_on() {
    let mut old = Standalone::<Queues<2>>::new();
    assert_eq!(old.apply(at(1, 1), Command::Push), (Some(1), 1));
    let mut new = upgrade::<_, Queues<50>>(&old);
    for (index, expected) in [(2, (Some(2), 0)), (3, (None, 0))] {
        assert_eq!(
            [old.apply(at(index, 1), Command::Push), new.apply(at(index, 1), Command::Push)],
            [expected; 2]
        );
    }
    assert_eq!(new.apply(at(4, 2), Command::Push), (Some(4), 47));
    new.apply(at(5, 2), Command::SetCapacity(10));
    assert_eq!(upgrade::<_, Queues<70>>(&new).apply(at(6, 3), Command::Push), (Some(6), 6));
}

/// Overwrites its last event with a value of another type, as an earlier release could have stored it.
struct Texts;

impl Store for Texts {
    type Command = ();
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&OutboxTable::<String>::new("outbox", 1)];

    fn apply(tables: &mut Transaction, at: Position, (): ()) -> StoreResult<()> {
        let outbox = OutboxTable::<String>::new("outbox", 1);
        if let number @ 1.. = tables.last_event_number(outbox)? {
            tables.insert(Table::<u64, bool>::new("outbox"), &number, &true)?;
        }
        tables.acknowledge(outbox, u64::MAX)?;
        tables.enqueue(outbox, at, &String::new()).map(|number| _ = number.unwrap())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[test]
fn a_queue_drops_and_acknowledges_events_that_it_cannot_decode() {
    let mut store = Standalone::<Texts>::new();
    (1..5).for_each(|index| store.apply(at(index, 1), ()));
    assert_eq!(format!("{:?}", store.outbox_view().unwrap()), "FeedView(3 to 4)");
}

#[tokio::test]
async fn a_queue_keeps_its_capacity_before_its_first_event() {
    let data = tempfile::tempdir().unwrap();
    super::alone::<Queues<2>>(data.path()).await.unwrap().node().shutdown().await;
    let raft = super::alone::<Queues<50>>(data.path()).await.unwrap();
    assert_eq!(raft.write(Command::Push).await.unwrap().1, 1);
    raft.node().shutdown().await;
    let mut joined = upgrade::<_, Queues<50>>(&Standalone::<Queues<2>>::new());
    assert_eq!(joined.apply(at(1, 1), Command::Push).1, 1);
}

#[test]
fn replicas_with_different_capacities_have_different_digests() {
    let hash = |store: &Standalone<Queues<50>>| store.digest().unwrap().compute().unwrap().hash;
    assert_ne!(hash(&Standalone::new()), hash(&upgrade(&Standalone::<Queues<2>>::new())));
}

#[test]
fn a_second_constant_still_changes_the_capacity_in_a_new_version() {
    struct Chooses;
    impl Store for Chooses {
        type Command = ();
        type Output = u64;
        const TABLES: &[&dyn AnyTable] = Queues::<2>::TABLES;
        fn apply(tables: &mut Transaction, at: Position, (): ()) -> StoreResult<u64> {
            let outbox = if at.version >= 2 { Queues::<9>::OUTBOX } else { Queues::<2>::OUTBOX };
            let room = tables.room(outbox)?;
            tables.enqueue(outbox, at, &0).map(|_| room)
        }

        fn is_refusal(_: &Self::Output) -> bool {
            false
        }
    }
    let mut store = Standalone::<Chooses>::new();
    assert_eq!(
        [(1, 1), (2, 2), (3, 2), (4, 3)].map(|(index, version)| store.apply(at(index, version), ())),
        [2, 8, 7, 6]
    );
}

#[test]
fn a_store_of_an_earlier_release_keeps_its_capacities_and_sends_them() {
    let empty = b"\xC1store\xC1\x01\0\0\0\0";
    let mut old = Standalone::<Queues<2>>::new();
    old.restore(&mut &empty[..]).unwrap();
    assert_eq!(upgrade::<_, Queues<50>>(&old).apply(at(1, 1), Command::Push).1, 1);

    // A node of the next build keeps what it has stored, and passes it on.
    let mut new = upgrade::<_, Queues<50>>(&Standalone::<Queues<2>>::new());
    new.restore(&mut &empty[..]).unwrap();
    assert_eq!(upgrade::<_, Queues<50>>(&new).apply(at(1, 1), Command::Push).1, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_finds_damage_at_its_start_gets_the_capacities_of_the_leader() {
    let mut cluster = Cluster::start(async |settings: Settings| {
        let file = settings.data.join(super::DATABASE);
        if file.exists() {
            fs::remove_file(&file).and_then(|()| fs::write(&file, [7; 9000]))?;
        } else {
            super::start::<Queues<2>>(settings.clone()).await?.node().shutdown().await;
        }
        let raft = super::start::<Queues<50>>(crate::support::slow_elections(settings)).await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let follower = cluster.leader().await % 3 + 1;
    assert_eq!(cluster.node(follower).write(Command::Push).await.unwrap().1, 1);
    cluster.restart(follower);
    let room = || cluster.node(follower).read(|tables| tables.room(Queues::<50>::OUTBOX).ok());
    crate::sharded::until(async || room().await.is_ok()).await;
    assert_eq!(room().await.unwrap(), Some(1));
}

struct Second<const CAPACITY: u64>;
impl<const CAPACITY: u64> Store for Second<CAPACITY> {
    type Command = Command;
    type Output = (Option<u64>, u64);
    const TABLES: &[&dyn AnyTable] = Queues::<CAPACITY>::TABLES;
    const VERSION: u32 = 2;
    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Self::Output> {
        Queues::<CAPACITY>::apply(tables, at, command)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test]
async fn a_version_stores_its_capacities_before_its_first_command() {
    let data = tempfile::tempdir().unwrap();
    let raft = super::alone::<Queues<2>>(data.path()).await.unwrap();
    raft.write(Command::Acknowledge(0)).await.unwrap();
    raft.node().shutdown().await;
    let raft = super::alone::<Second<7>>(data.path()).await.unwrap();
    let room = || raft.read(|tables| tables.room(Queues::<7>::OUTBOX).unwrap());
    let raised = async { while room().await.unwrap() != 7 {} };
    tokio::time::timeout(crate::support::TIMEOUT, raised).await.unwrap();
    // These are the files after a crash.
    let names = [super::DATABASE, "store/checksums"].map(|name| data.path().join(name));
    let files = loop {
        let files = names.each_ref().map(|name| fs::read(name).unwrap());
        room().await.unwrap();
        if files == names.each_ref().map(|name| fs::read(name).unwrap()) {
            break files;
        }
    };
    raft.node().shutdown().await;
    for (name, bytes) in names.iter().zip(files) {
        fs::remove_file(name).and_then(|()| fs::write(name, bytes)).unwrap();
    }
    let raft = super::alone::<Second<50>>(data.path()).await.unwrap();
    assert_eq!(raft.write(Command::Push).await.unwrap().1, 6);
    raft.node().shutdown().await;
}

#[tokio::test]
async fn an_older_build_stores_no_capacity_for_a_version_that_it_does_not_know() {
    let data = tempfile::tempdir().unwrap();
    let raft = super::alone::<Queues<2>>(data.path()).await.unwrap();
    raft.write(Command::Acknowledge(0)).await.unwrap();
    raft.node().shutdown().await;
    let file = data.path().join(super::DATABASE);
    let before = fs::read(&file).unwrap();
    let raft = super::alone::<Second<7>>(data.path()).await.unwrap();
    crate::sharded::until(async || raft.read(|it| it.room(Queues::<7>::OUTBOX).unwrap()).await.unwrap() == 7)
        .await;
    let raised = raft.node().status().await.membership_log_id.index;
    raft.node().shutdown().await;
    // The old build now applies the entry that raises the version.
    fs::remove_file(&file).and_then(|()| fs::write(&file, before)).unwrap();
    for _ in 0..2 {
        let raft = super::alone::<Queues<2>>(data.path()).await.unwrap();
        crate::sharded::until(async || raft.node().status().await.applied_index >= raised).await;
        raft.node().shutdown().await;
    }
    let raft = super::alone::<Second<7>>(data.path()).await.unwrap();
    assert_eq!(raft.write(Command::Push).await.unwrap().1, 6);
    raft.node().shutdown().await;
}

/// The fixtures are from `Queues<2>`, and have all four sources of a capacity. The database has no records,
/// so it fits a new log.
#[tokio::test]
async fn capacities_of_format_1_stay_readable() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/store");
    let data = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::create_dir(data[0].path().join("store")).unwrap();
    let database = fs::read(fixtures.join("capacities-1.redb")).unwrap();
    fs::write(data[0].path().join(super::DATABASE), database).unwrap();
    for (raft, expected) in [
        (super::alone::<Queues<50>>(data[0].path()).await.unwrap(), 4),
        (super::restored(data[1].path(), &fixtures.join("capacities-1.backup")).await.unwrap(), 7),
    ] {
        let room = raft.read(|tables| tables.room(Queues::<50>::OUTBOX).unwrap());
        assert_eq!(room.await.unwrap(), expected);
        raft.node().shutdown().await;
    }
}
