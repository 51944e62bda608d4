//! Replicas compare digests of their states. They must find a difference, and raise no false alarm.

use std::{
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet, LinkedList, VecDeque},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::{join, join_all};
use raft_actor::{
    BatchStateMachine, Config, Consistency, Digest, GroupId, Node, NodeId, Position, SerdeMachine, Sessions,
    StateMachine, Status,
    error::DigestError,
    sessions::SessionCommand,
    status::{Cause, Comparison, Health, StateDigest},
};
use raft_actor_testkit::{
    Cluster,
    release::Release,
    seeds,
    simulation::{Chance, ENCODABLE, Faults, Operation, SAME_STATE, SNAPSHOTS_WORK, Simulation, Workload},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::support::{Sum, first_seed, simulate_on_one_machine};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Insert(u64),
    /// Removes the first key in the order of the `HashMap`.
    RemoveAny,
    /// Stores a value that is not in the log, like the time.
    StoreLocal,
    ClearLocal,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Flags {
    map: HashMap<u64, HashSet<u64>>,
    stored: u64,
    #[serde(skip)]
    local: raft_actor::Transient<u64>,
}

impl StateMachine for Flags {
    type Command = Command;
    type Output = ();

    fn apply(&mut self, _: Position, command: Command) {
        match command {
            Command::Insert(number) => drop(self.map.entry(number % 100).or_default().insert(number)),
            Command::RemoveAny => drop(self.map.keys().next().copied().and_then(|key| self.map.remove(&key))),
            Command::StoreLocal => self.stored = *self.local,
            Command::ClearLocal => self.stored = 0,
        }
    }
}

/// Returns a function that creates one state machine for each value of `local`, in turn.
fn machines(locals: &'static [u64]) -> impl Fn() -> SerdeMachine<Flags> + Send + Sync + 'static {
    let count = AtomicU64::new(0);
    move || {
        let local = locals[count.fetch_add(1, Ordering::Relaxed) as usize % locals.len()];
        SerdeMachine::new(Flags { local: raft_actor::Transient(local), ..Flags::default() })
    }
}

fn config(interval_seconds: u64) -> Config {
    let mut config = Config::default();
    config.digest_interval = Duration::from_secs(interval_seconds);
    config
}

async fn statuses<S: BatchStateMachine>(cluster: &Cluster<S>) -> Vec<Status> {
    join_all(cluster.nodes().values().map(Node::status)).await
}

async fn health<S: BatchStateMachine>(cluster: &Cluster<S>) -> Health {
    Health::of(&statuses(cluster).await.into_iter().map(|status| (status.id, status.into())).collect())
}

fn nodes<const COUNT: usize>(ids: [u64; COUNT]) -> BTreeSet<NodeId> {
    ids.map(NodeId).into()
}

/// Writes for this many tenths of a second.
async fn write_for(cluster: &Cluster<SerdeMachine<Flags>>, tenths: u64) {
    let leader = cluster.node(cluster.leader().await);
    for tenth in 0..tenths {
        join_all((0..3).map(|number| leader.write(Command::Insert(tenth * 3 + number)))).await;
        cluster.sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn a_busy_cluster_names_the_odd_replica_until_the_states_are_equal_again() {
    for apply_inline in [false, true] {
        simulate_on_one_machine(1, async |runtime| {
            let mut config = config(4);
            config.apply_inline = apply_inline;
            let cluster = Cluster::start(runtime, 3, config, machines(&[7, 8, 7])).await.unwrap();
            write_for(&cluster, 100).await;
            let before = statuses(&cluster).await;
            assert!(before.iter().all(|it| it.digests.len() == 2 && it.digests == before[0].digests));
            assert!(health(&cluster).await.is_healthy(), "the order of a hash map does not count");

            let (written, ()) = cluster.node(NodeId(1)).write_with_id(Command::StoreLocal).await.unwrap();
            write_for(&cluster, 45).await;
            let verdict = health(&cluster).await;
            assert!(!verdict.is_working() && verdict.can_lose_a_node());
            let group = &verdict.groups[&GroupId(0)];
            assert_eq!(group.problems, [(NodeId(2), Cause::Diverged)].into());
            let divergence = group.comparison.divergence.clone().unwrap();
            assert_eq!((divergence.odd, divergence.majority), (nodes([2]), nodes([1, 3])));
            assert!(divergence.index >= written.index);

            cluster.node(NodeId(1)).write(Command::ClearLocal).await.unwrap();
            write_for(&cluster, 45).await;
            assert!(health(&cluster).await.is_healthy());
        });
    }
}

#[test]
fn beside_elections_all_reads_agree_with_the_leader_until_the_states_are_equal() {
    for seed in (first_seed()..).take(seeds(6) as usize) {
        simulate_on_one_machine(seed, async |runtime| {
            let mut random = fastrand::Rng::with_seed(seed);
            let locals = random.choice([&[7, 8, 7], &[8, 7, 7], &[7, 8, 9]]).unwrap();
            let cluster = Cluster::start(runtime, 3, config(4), machines(locals)).await.unwrap();
            let stored = async |node: NodeId| cluster.node(node).read(|flags| flags.stored).await.ok();
            cluster.node(cluster.leader().await).write(Command::StoreLocal).await.unwrap();
            write_for(&cluster, 45).await;
            for _ in 0..8 {
                let leader = cluster.leader().await;
                if random.bool() {
                    _ = cluster.node(leader).transfer_leadership(None).await;
                } else {
                    (1..=3).for_each(|node| cluster.network().partition(leader, NodeId(node)));
                    cluster.sleep(Duration::from_millis(random.u64(..3000))).await;
                    cluster.network().heal();
                }
                cluster.sleep(Duration::from_secs(3)).await;
                let leaders = stored(cluster.leader().await).await.expect("the leader serves");
                for (id, node) in cluster.nodes() {
                    let own = node.read_with(Consistency::Local, |flags| flags.stored).await.unwrap();
                    assert_eq!(
                        stored(*id).await,
                        Some(own).filter(|it| *it == leaders),
                        "seed {seed}, node {id}"
                    );
                    node.write(Command::Insert(1)).await.unwrap();
                }
            }
            cluster.node(NodeId(1)).write(Command::ClearLocal).await.unwrap();
            write_for(&cluster, 45).await;
            assert_eq!(
                join_all([1, 2, 3].map(|node| stored(NodeId(node)))).await,
                [Some(0); 3],
                "seed {seed}"
            );
        });
    }
}

#[test]
fn a_diverged_replica_takes_no_snapshot_at_its_stop() {
    for order in [[2, 1, 3], [1, 3, 2]] {
        simulate_on_one_machine(1, async |runtime| {
            let machine = machines(&[7, 8, 7]);
            let cluster =
                Cluster::start(runtime, 3, config(4), move || Sessions::new(machine())).await.unwrap();
            let leader = cluster.node(cluster.leader().await);
            leader.write(SessionCommand::WithoutSession(Command::Insert(1))).await.unwrap();
            cluster.sleep(Duration::from_secs(1)).await;
            leader.write(SessionCommand::WithoutSession(Command::StoreLocal)).await.unwrap();
            cluster.sleep(Duration::from_secs(3)).await;
            for id in order.map(NodeId) {
                cluster.node(id).shutdown().await;
                assert_eq!(cluster.snapshots(id).all().len(), if id.0 == 2 { 1 } else { 2 }, "node {id}");
            }
        });
    }
}

#[test]
fn an_idle_cluster_finds_a_dependence_on_the_order_of_a_hash_map() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = Cluster::start(runtime, 3, Config::default(), machines(&[0])).await.unwrap();
        let leader = cluster.node(cluster.leader().await);
        // The replicas remove the same half of the keys with a probability of 10^-29.
        for command in (0..100).map(Command::Insert).chain(vec![Command::RemoveAny; 50]) {
            leader.write(command).await.unwrap();
        }
        cluster.sleep(Duration::from_secs(31)).await;
        let divergence = health(&cluster).await.groups[&GroupId(0)].comparison.divergence.clone().unwrap();
        assert_eq!((divergence.odd, divergence.majority), (nodes([1, 2, 3]), nodes([])));
        assert_eq!(divergence.index, leader.status().await.commit_index);
    });
}

#[test]
fn requested_digests_are_from_the_same_entry_with_and_without_writes() {
    for (seed, tenths) in (0..6).zip([0, 30].into_iter().cycle()) {
        simulate_on_one_machine(seed, async |runtime| {
            let cluster = Cluster::start(runtime, 3, config(0), machines(&[0])).await.unwrap();
            write_for(&cluster, 3).await;
            let time = statuses(&cluster).await[0].last_log_time.after(Duration::from_millis(500));
            let digests = join_all(cluster.nodes().values().map(|node| node.digest(time)));
            let (digests, ()) = join(digests, write_for(&cluster, tenths)).await;
            let first = digests[0].clone().unwrap();
            assert_eq!(digests, [Ok(first), Ok(first), Ok(first)]);
            cluster.sleep(Duration::from_secs(60)).await;
            for status in statuses(&cluster).await {
                assert_eq!(status.digests, [first], "the periodic digests are off");
                assert_eq!(first.last.index < status.commit_index, tenths > 0);
            }
        });
    }
}

#[test]
fn a_restarted_node_digests_only_the_newest_interval_of_its_log() {
    simulate_on_one_machine(1, async |runtime| {
        let mut config = config(2);
        config.log_cache_bytes_max = 0;
        (config.append_entries_max, config.append_bytes_max) = (4, 100);
        let mut cluster = Cluster::start(runtime.clone(), 3, config, machines(&[0])).await.unwrap();
        write_for(&cluster, 150).await;
        let follower = NodeId(cluster.leader().await.0 % 3 + 1);
        let before = cluster.node(follower).status().await.digests;
        cluster.forget_node(follower).unwrap().shutdown().await;
        cluster.start_node(follower, runtime).await.unwrap();
        cluster.sleep(Duration::from_secs(5)).await;
        let after = cluster.node(follower).status().await.digests;
        assert!(before.len() > 5 && after.len() == 2 && before.contains(&after[0]), "{before:?} {after:?}");
        assert!(health(&cluster).await.is_healthy());
    });
}

/// A release whose state has `Extra` under `flatten`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Counter<Extra> {
    count: u64,
    #[serde(flatten)]
    extra: Extra,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct First {}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Second {
    owner: Option<String>,
}

impl<Extra: Send + 'static> StateMachine for Counter<Extra> {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {
        self.count += 1;
    }
}

#[test]
fn a_rolling_upgrade_that_adds_a_field_raises_no_alarm() {
    simulate_on_one_machine(1, async |runtime| {
        let starts = AtomicU64::new(0);
        let machine = move || {
            Sessions::new(match starts.fetch_add(1, Ordering::Relaxed) {
                0..3 => Release::Previous(SerdeMachine::new(Counter::<First>::default())),
                _ => Release::Current(SerdeMachine::new(Counter::<Second>::default())),
            })
        };
        let mut cluster = Cluster::start(runtime.clone(), 3, config(10), machine).await.unwrap();
        let builds = [vec![nodes([2, 3]), nodes([1])], vec![nodes([1, 2]), nodes([3])], vec![]];
        for (node, builds) in (1..).map(NodeId).zip(builds) {
            cluster.node(cluster.leader().await).write(SessionCommand::WithoutSession(())).await.unwrap();
            cluster.forget_node(node).unwrap().shutdown().await;
            cluster.start_node(node, runtime.clone()).await.unwrap();
            cluster.sleep(Duration::from_secs(5)).await;
            let verdict = health(&cluster).await;
            assert!(verdict.is_healthy(), "{verdict:?}");
            assert_eq!(verdict.groups[&GroupId(0)].comparison.builds, builds);
        }
    });
}

struct WithDigest(fn() -> Digest);

impl StateMachine for WithDigest {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}

    fn digest(&self) -> Option<Digest> {
        Some(self.0())
    }
}

#[test]
fn a_missing_or_broken_digest_is_an_error_and_stops_nothing() {
    let broken: [fn() -> Digest; 3] = [
        || panic!("a bug"),
        || Digest::later(|| panic!("a bug")),
        || Digest::of_bytes(|_| Err(io::Error::other("a bug"))),
    ];
    simulate_on_one_machine(1, async |runtime| {
        for digest in broken {
            let cluster =
                Cluster::start(runtime.clone(), 1, config(1), move || WithDigest(digest)).await.unwrap();
            let node = cluster.node(cluster.leader().await);
            assert!(node.digest(Default::default()).await.unwrap_err().to_string().contains("a bug"));
            assert_eq!(node.write(()).await, Ok(()));
        }
        let cluster = Cluster::start(runtime, 1, config(1), Sum::default).await.unwrap();
        assert_eq!(cluster.node(NodeId(1)).digest(Default::default()).await, Err(DigestError::Unsupported));
    });
}

#[test]
fn a_slow_node_does_not_hide_the_majority() {
    let digests = |hashes: &[(u64, u64)]| -> Vec<StateDigest> {
        let last = |index| json!({"term": 1, "index": index});
        let digest = |(index, hash)| json!({"last": last(index), "value": {"schema": 1, "hash": hash}});
        hashes.iter().map(|it| serde_json::from_value(digest(*it)).unwrap()).collect()
    };
    let all =
        [digests(&[(5, 1), (9, 2)]), digests(&[(5, 1)]), digests(&[(5, 3), (9, 4)]), digests(&[(7, 5)])];
    let comparison = Comparison::of(&(1..).map(NodeId).zip(all.iter().map(Vec::as_slice)).collect());
    let divergence = comparison.divergence.unwrap();
    assert_eq!((divergence.index.0, divergence.odd, divergence.majority), (5, nodes([3]), nodes([1, 2])));
}

fn hash(value: impl Serialize) -> u64 {
    Digest::of(&value).compute().unwrap().hash
}

#[test]
fn different_values_have_different_digests() {
    #[derive(Serialize)]
    enum Shape {
        Empty,
        Other,
        One(u8),
        Pair(u8, u8),
        Named { a: u8, b: u8 },
    }
    let mut hashes =
        vec![hash(()), hash(None::<()>), hash(Some(())), hash(Some(None::<()>)), hash(u128::MAX)];
    hashes.extend([Shape::Empty, Shape::Other].map(hash));
    hashes.extend(["", "\0", "\0\0", "ab", "ba", "12345678", "12345678\0"].map(hash));
    hashes.extend([0.0, -0.0, 1.0, f64::NAN, f64::INFINITY].map(hash));
    hashes.extend([false, true].map(hash));
    hashes.extend((-300..300).map(hash));
    hashes.extend(
        [vec![], vec![vec![]], vec![vec![], vec![]], vec![vec![1, 2], vec![3]], vec![vec![1], vec![2, 3]]]
            .map(hash),
    );
    for a in 0..40 {
        hashes.push(hash(Shape::One(a)));
        for b in 0..40 {
            hashes.extend([hash((a, b)), hash(Shape::Pair(a, b)), hash(Shape::Named { a, b })]);
            hashes.extend([hash(BTreeMap::from([(a, b)])), hash(BTreeMap::from([(100, a), (101, b)]))]);
            hashes.push(hash(vec![a, b]));
        }
    }
    assert_eq!(HashSet::<&u64>::from_iter(&hashes).len(), hashes.len());
    assert_eq!(hash(f64::NAN), hash(-f64::NAN));
}

/// Defines a sequence that serializes its items one by one, as those of other crates do.
macro_rules! by_hand {
    ($name:ident) => {
        struct $name([u8; 3]);

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeSeq;
                let mut items = serializer.serialize_seq(Some(3))?;
                self.0.iter().try_for_each(|item| items.serialize_element(item))?;
                items.end()
            }
        }
    };
}

#[test]
fn a_digest_sees_the_order_of_a_list() {
    by_hand!(SmallVec);
    let [first, second] = [[1, 2, 3], [3, 1, 2]].map(|items| {
        let of_std = [hash(Vec::from(items)), hash(VecDeque::from(items)), hash(LinkedList::from(items))];
        [&of_std[..], &[hash(json!({ "items": items })), hash(SmallVec(items))]].concat()
    });
    assert!(first.iter().zip(&second).all(|(first, second)| first != second), "{first:?} {second:?}");
}

#[test]
fn a_digest_ignores_the_order_of_a_set() {
    by_hand!(Set);
    #[derive(PartialEq, Serialize)]
    enum Kind {
        Tagged { tags: HashSet<u8> },
    }
    #[derive(PartialEq, Serialize)]
    struct Flattened {
        #[serde(flatten)]
        kind: Kind,
    }
    let [first, second] = [[1, 2, 3], [3, 2, 1]].map(|items| {
        let (tags, map) = (HashSet::<u8>::from_iter(0..99), HashMap::<u8, u8>::from_iter((0..99).zip(1..)));
        let maps = [hash(&map), hash(Vec::from_iter(&map))];
        let sets = [hash(&tags), hash(Flattened { kind: Kind::Tagged { tags } }), hash(Set(items))];
        (maps, sets, hash(BinaryHeap::from(items)))
    });
    assert_eq!(first, second);
}

#[test]
fn a_very_deep_state_is_an_error_instead_of_a_stack_overflow() {
    struct Nested(u32);

    impl Serialize for Nested {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq(self.0.checked_sub(1).map(Nested))
        }
    }

    Digest::of(&Nested(400)).compute().unwrap();
    assert!(Digest::of(&Nested(1_000_000)).compute().unwrap_err().to_string().contains("nested"));
}

#[test]
fn a_schema_makes_digests_comparable_across_builds_and_releases() {
    let of = Digest::of(&json!({"a": [1, -2, 0.5], "text": "more than eight bytes", "b": null}));
    let value = of.with_schema(3).compute().unwrap();
    assert_eq!(
        (value.schema, value.hash),
        (0x1_0000_0003, 0xf136_2b6d_3d69_24f6),
        "release 0.1.6 has the schema 3"
    );
    let bytes = Digest::of_bytes(|writer| writer.write_all(b"123456789")).compute().unwrap();
    assert_eq!(bytes.hash, 0xae8b_1486_0a79_9888, "the check value of CRC-64/NVME");
}

/// Clients that only write, so that no answer reveals a mistake.
struct Writes<M: StateMachine>(Arc<dyn Fn() -> M + Send + Sync>, fn(u64) -> M::Command);

impl<M: StateMachine<Command: Clone + std::fmt::Debug, Output = ()>> Workload for Writes<M> {
    type Machine = M;
    type Query = ();
    type Answer = ();

    fn machine(&self) -> M {
        self.0()
    }

    fn next(&self, _: u64, number: u64, _: &mut Chance) -> Operation<M::Command, ()> {
        Operation::Write(self.1(number))
    }

    fn read(_: &M, (): &()) {}
}

fn violation<W: Workload>(workload: W) -> (&'static str, String) {
    let mut config = Config::default();
    config.snapshot_entries = 50;
    let simulation = Simulation::new(workload).faults(Faults::none()).duration(Duration::from_secs(5));
    let violation = simulation.config(config).run(1).unwrap_err().violation;
    (violation.invariant, violation.what)
}

#[test]
fn the_simulator_finds_a_difference_that_no_client_reads() {
    let command = |number| if number == 3 { Command::StoreLocal } else { Command::Insert(number) };
    let (rule, what) = violation(Writes(Arc::new(machines(&[1, 2])), command));
    assert!(rule == SAME_STATE && what.contains("not deterministic"), "{rule}: {what}");
    let deterministic = Simulation::new(Writes(Arc::new(machines(&[0])), command));
    deterministic.duration(Duration::from_secs(5)).check([1]);
}

/// Has the default encoding, which does not support `flatten`.
struct Careless<const HAS_READABLE_SNAPSHOTS: bool>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    fields: BTreeMap<String, u64>,
}

impl<const HAS_READABLE_SNAPSHOTS: bool> StateMachine for Careless<HAS_READABLE_SNAPSHOTS> {
    type Command = Option<Flattened>;
    type Output = ();

    fn apply(&mut self, _: Position, _: Option<Flattened>) {}

    fn snapshot(&self) -> Option<raft_actor::SnapshotView> {
        Some(Box::new(|_| Ok(())))
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), raft_actor::StateMachineError> {
        if HAS_READABLE_SNAPSHOTS { Ok(()) } else { Err("unreadable".into()) }
    }
}

#[test]
fn the_simulator_fails_on_a_command_that_cannot_be_encoded_and_on_an_unreadable_snapshot() {
    let command = |number| (number % 3 == 2).then(|| Flattened { fields: BTreeMap::new() });
    let (rule, what) = violation(Writes(Arc::new(|| Careless::<true>), command));
    assert!(rule == ENCODABLE && what.contains("Flattened"), "{rule}: {what}");
    let (rule, what) = violation(Writes(Arc::new(|| Careless::<false>), |_| None));
    assert!(rule == SNAPSHOTS_WORK && what.contains("unreadable"), "{rule}: {what}");
}
