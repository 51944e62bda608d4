//! Corrections in the log, in the simulator.

use std::{
    collections::{BTreeMap, HashSet},
    fs,
    sync::Arc,
    time::Duration,
};

use futures_util::future::{LocalBoxFuture, join3};
use raft_actor_testkit::{MemoryLog, MemorySnapshots, Network, SimNode, SimRuntime, seeds, simulation::Disk};
use raft_service::{
    BatchStateMachine, ClusterTime, Position,
    raft_actor::{
        Config, Encoding, LogId, LogIndex, Membership, Node, NodeId, Sessions, Term, WriteError,
        entry::{Entry, LogWrite, Payload},
        internal::{Corrected, CorrectedRow, Correction, SharedMonitor, TableState, execution::Executed},
        runtime::{SharedRuntime, sleep},
        sessions::{SessionCommand, SessionId, SessionOutput},
        storage::LogStorage,
        types::HardState,
    },
    store::{AnyTable, Index, Store, StoreMachine, StoreResult, Table, Transaction, View},
};
use raft_storage_file::simulation::SimulatedStorage;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct User {
    email: String,
    edits: u64,
    /// Each replica stores these in another order.
    tags: HashSet<u8>,
}

const USERS: Table<u64, User> = Table::new("users");
const BY_EDITS: Index<u64, User, u64> = USERS.index("by_edits", |_, user| user.edits.strict_add(1));
const BY_EMAIL: Index<u64, User, String> =
    USERS.index("by_email", |_, user| user.email.clone()).unique().since(2);
const NOTES: Table<u8, bool> = Table::new("notes");

const USER_COUNT: u64 = 1500;

/// Version 2 adds an index, drops a table, and withdraws the permission for corrections.
struct Club<const VERSION: u32>;

impl<const VERSION: u32> Store for Club<VERSION> {
    /// Creates the users below this id.
    type Command = u64;
    type Output = ();
    const VERSION: u32 = VERSION;
    const TABLES: &[&dyn AnyTable] = match VERSION {
        1 => &[&USERS.correctable(), &BY_EDITS, &NOTES.correctable()],
        _ => &[&USERS, &BY_EDITS, &BY_EMAIL, &NOTES.until(2)],
    };

    fn apply(tables: &mut Transaction, _: Position, end: u64) -> StoreResult<()> {
        for id in 0..end {
            let user = User { email: format!("{id}@example.org"), edits: 0, tags: (0..6).collect() };
            tables.insert(USERS, &id, &user)?;
        }
        Ok(())
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        assert!(tables.get(USERS, &0)?.is_none_or(|user| user.email != "bug"), "the deadline has a bug");
        Ok(None)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

type Submitted = Result<(LogIndex, Corrected), WriteError>;

/// A node of either version.
trait Member {
    fn version(&self) -> u32;
    fn create(&self, end: u64) -> LocalBoxFuture<'_, bool>;
    fn submit(&self, correction: Correction) -> LocalBoxFuture<'_, Submitted>;
    fn user(&self, id: u64) -> LocalBoxFuture<'_, Option<User>>;
    /// Compares the indexes with the rows, and returns the digest.
    fn check(&self) -> LocalBoxFuture<'_, u64>;
}

impl<const VERSION: u32> Member for Node<Sessions<StoreMachine<Club<VERSION>>>> {
    fn version(&self) -> u32 {
        VERSION
    }

    fn create(&self, end: u64) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move { self.write(SessionCommand::WithoutSession(end)).await.is_ok() })
    }

    fn submit(&self, correction: Correction) -> LocalBoxFuture<'_, Submitted> {
        Box::pin(self.correct(correction))
    }

    fn user(&self, id: u64) -> LocalBoxFuture<'_, Option<User>> {
        Box::pin(async move { self.read(move |it| it.machine().view().get(USERS, &id).ok()?).await.ok()? })
    }

    fn check(&self) -> LocalBoxFuture<'_, u64> {
        Box::pin(async {
            self.read(|it| check_indexes(it.machine().view())).await.unwrap();
            self.digest(ClusterTime(0)).await.unwrap().value.hash
        })
    }
}

fn check_indexes(tables: &View) {
    let mut rows: Vec<(u64, User)> = tables.scan(USERS).rows().unwrap().flatten().collect();
    rows.sort_by_key(|(id, user)| (user.edits, *id));
    let keys = tables.index(BY_EDITS).unwrap().unwrap().keys().unwrap().flatten();
    assert!(keys.eq(rows.iter().map(|(_, user)| user.edits + 1)), "`by_edits` differs from the rows");
    rows.sort_by_key(|(_, user)| user.email.clone());
    let keys = tables.index(BY_EMAIL).unwrap().unwrap().keys().unwrap().flatten();
    assert!(keys.eq(rows.into_iter().map(|(_, user)| user.email)), "`by_email` differs from the rows");
}

struct Site {
    simulator: Arc<SimRuntime>,
    runtime: SharedRuntime,
    network: Network,
    disks: BTreeMap<u64, (MemoryLog, MemorySnapshots, SimulatedStorage)>,
    running: BTreeMap<u64, (SimNode, Arc<dyn Member>, SharedMonitor)>,
}

fn members() -> [(NodeId, String); 3] {
    [1, 2, 3].map(|node| (NodeId(node), Network::address(NodeId(node))))
}

fn simulate(seed: u64, test: impl AsyncFnOnce(&mut Site)) {
    let simulator = Arc::new(SimRuntime::new(seed));
    let runtime: SharedRuntime = Arc::new(simulator.node("network"));
    let disk = |node| (node, (MemoryLog::new(), MemorySnapshots::default(), SimulatedStorage::new(seed)));
    let (network, disks) = (Network::new(runtime.clone(), seed), (1..=3).map(disk).collect());
    let mut site = Site { simulator: simulator.clone(), runtime, network, disks, running: BTreeMap::new() };
    simulator.run_until(test(&mut site));
}

impl Site {
    async fn start<const VERSION: u32>(&mut self, node: u64) {
        self.crash(node);
        let (id, machine) = (NodeId(node), self.simulator.node(&format!("machine {node}")));
        let (log, snapshots, files) = &self.disks[&node];
        let mut store = StoreMachine::<Club<VERSION>>::on_simulated_disk(id, files).unwrap();
        let (monitor, mut config) = (store.backend().unwrap().monitor().unwrap(), Config::default());
        (config.skip_panics, config.snapshot_entries, config.trailing_entries) = (Some(true), 25, 0);
        let builder = Node::builder(id, Sessions::new(store))
            .members(members())
            .storage(log.clone())
            .snapshots(snapshots.clone())
            .transport(self.network.transport(id));
        let started = builder.runtime(Arc::new(machine.clone())).config(config).start().await.unwrap();
        self.network.attach(id, started.inbox());
        self.running.insert(node, (machine, Arc::new(started), monitor));
    }

    async fn start_all(&mut self, users: u64) {
        for node in 1..=3 {
            self.start::<1>(node).await;
        }
        self.wait(3000).await;
        assert!(self.node(1).create(users).await);
    }

    /// The store loses what it has not flushed.
    fn crash(&mut self, node: u64) {
        if let Some((machine, ..)) = self.running.remove(&node) {
            self.disks[&node].2.cut_power(1);
            machine.crash();
            self.network.detach(NodeId(node));
        }
    }

    fn node(&self, node: u64) -> Arc<dyn Member> {
        self.running[&node].1.clone()
    }

    fn is_filling(&self) -> bool {
        let mut tables = self.running.values().flat_map(|(.., monitor)| monitor.tables());
        tables.any(|it| matches!(it.state, TableState::Filling { .. }))
    }

    async fn wait(&self, milliseconds: u64) {
        sleep(&*self.runtime, Duration::from_millis(milliseconds)).await;
    }

    /// Changes a user through this node.
    async fn edit(
        &self,
        node: u64,
        id: u64,
        change: impl FnOnce(&mut User),
    ) -> Result<Corrected, WriteError> {
        let node = self.node(node);
        let old: User = node.user(id).await.unwrap();
        let mut new: User = old.clone();
        change(&mut new);
        Ok(node.submit(correction(node.version(), "users", id, Some(&old), Some(&new))).await?.1)
    }
}

fn correction<V: Serialize>(
    version: u32,
    table: &str,
    key: u64,
    old: Option<&V>,
    new: Option<&V>,
) -> Correction {
    let packed = |value: Option<&V>| value.map(|it| Encoding::encode_row_value(it).unwrap().into());
    let (caller, key) = ("token 0123".to_owned(), Encoding::encode_row_value(&key).unwrap().into());
    let row = CorrectedRow { table: table.to_owned(), key, old: packed(old), new: packed(new) };
    Correction { version, caller, rows: vec![row] }
}

fn note(version: u32, old: Option<bool>, new: Option<bool>) -> Correction {
    correction(version, "notes", 9, old.as_ref(), new.as_ref())
}

#[test]
fn a_correction_and_its_replies_have_the_released_bytes_before_and_after_the_switch() {
    simulate(1, async |site| {
        for node in [1, 2] {
            // A log without a command would switch at once. This one waits for the report of node 3.
            let command = SessionCommand::WithoutSession(0);
            let command = Sessions::<StoreMachine<Club<1>>>::encode_command(&command).unwrap();
            let payloads = [
                Payload::Membership(Box::new(Membership::new(members()).unwrap())),
                Payload::Command(command),
            ];
            let entry = |(number, payload)| Entry::new(LogId::new(Term(number), LogIndex(number)), payload);
            let entries = Vec::from_iter((1..).zip(payloads).map(entry)).into();
            let hard_state = Some(HardState { term: Term(2), voted_for: Some(NodeId(1)), fence: None });
            let write = LogWrite { hard_state, entries, ..LogWrite::default() };
            site.disks[&node].0.clone().write(&[write]).await.unwrap();
            site.start::<1>(node).await;
        }
        for is_switched in [false, true] {
            if is_switched {
                site.start::<1>(3).await;
            }
            site.wait(3000).await;
            for (old, new, values) in
                [(None, Some(true), b"\x00\x01\x01\xc3"), (Some(true), None, b"\x01\x01\xc3\x00")]
            {
                let (index, corrected) = site.node(1).submit(note(1, old, new)).await.unwrap();
                let entry: Entry =
                    site.disks[&1].0.state().tail.iter().find(|it| it.id.index == index).cloned().unwrap();
                let bytes = [&b"\x04\x07\x01\x0atoken 0123\x05notes\x01\x09"[..], values].concat();
                assert_eq!(corrected, Corrected::Done);
                match is_switched {
                    true => assert_eq!(Executed::of(&entry).unwrap().request, bytes),
                    false => assert_eq!(entry.payload, Payload::Command(bytes.into())),
                }
            }
        }
        let rows = [note(1, None, Some(true)).rows, note(1, Some(false), None).rows].concat();
        let (index, corrected) =
            site.node(1).submit(Correction { rows, ..note(1, None, None) }).await.unwrap();
        let entry: Entry =
            site.disks[&1].0.state().tail.iter().find(|it| it.id.index == index).cloned().unwrap();
        let Executed { request, output, rows, .. } = Executed::of(&entry).unwrap();
        let bytes = b"\x04\x09\x01\x0atoken 0123\x02\
                      \x05notes\x01\x09\x00\x01\x01\xc3\x05notes\x01\x09\x01\x01\xc2\x00";
        assert_eq!(
            (corrected, request, output, rows),
            (Corrected::Changed(1), &bytes[..], &[1][..], &[][..])
        );
    });
    let replies = [0, 1, 2, 3, 5].map(|it| Corrected::of_reply(&SessionOutput::<()>::Opened(SessionId(it))));
    let known =
        [Corrected::Done, Corrected::Changed(0), Corrected::Duplicate(0), Corrected::Dropped(0)].map(Some);
    assert_eq!((&replies[..4], replies[4]), (&known[..], None));
}

#[test]
fn each_node_logs_the_caller_of_a_correction_but_not_its_data() {
    // With a single subscriber, the thread of another test could disable the message for this one.
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(Arc::new(file.reopen().unwrap()));
    let _guard = tracing::subscriber::set_default(subscriber.finish());
    simulate(1, async |site| {
        site.start_all(0).await;
        let user = User { email: "secret".to_owned(), ..User::default() };
        let added: Correction = correction(1, "users", 987_654_321, None, Some(&user));
        let (index, _) = site.node(2).submit(added.clone()).await.unwrap();
        assert_eq!(site.node(2).submit(added).await.unwrap().1, Corrected::Changed(0));
        site.wait(1000).await;
        let log: String = fs::read_to_string(file.path()).unwrap();
        let line = format!("corrected a row index={index} table=\"users\" caller=\"token 0123\"\n");
        assert_eq!(
            [&*line, "corrected a row", "secret", "987654321"].map(|it| log.matches(it).count()),
            [3, 3, 0, 0]
        );
    });
}

#[test]
fn a_correction_needs_its_version_its_types_and_its_table() {
    simulate(1, async |site| {
        site.start_all(2).await;
        let wrong = site.node(1).submit(correction(1, "users", 0, None, Some(&true))).await;
        assert!(matches!(wrong, Err(WriteError::Rejected { .. })), "{wrong:?}");
        for node in 1..=3 {
            site.start::<2>(node).await;
            site.wait(3000).await;
            let expected = if node < 3 {
                Err(WriteError::NotYet { version: 2, in_force: 1 })
            } else {
                Ok(Corrected::Done)
            };
            assert_eq!(site.edit(node, 0, |user| user.edits += 1).await, expected);
        }
        assert_eq!(
            site.edit(1, 0, |user| user.email = "1@example.org".into()).await,
            Ok(Corrected::Duplicate(0))
        );
        assert_eq!(site.node(1).submit(note(2, None, Some(true))).await.unwrap().1, Corrected::Dropped(0));
    });
}

#[test]
fn a_correction_fails_if_an_index_panics_and_can_mend_a_row_on_which_the_deadline_panics() {
    simulate(1, async |site| {
        site.start_all(1).await;
        let error: WriteError = site.edit(1, 0, |user| user.edits = u64::MAX).await.unwrap_err();
        assert!(error.to_string().contains("the application has failed on this command"), "{error}");
        for email in ["bug", "0@example.org"] {
            assert_eq!(site.edit(1, 0, |user| user.email = email.into()).await, Ok(Corrected::Done));
            site.wait(3000).await;
        }
        assert_eq!(site.edit(2, 0, |user| user.edits += 1).await, Ok(Corrected::Done));
        for node in 1..=3 {
            let user: User = site.node(node).user(0).await.unwrap();
            assert_eq!((&*user.email, user.edits), ("0@example.org", 1));
        }
    });
}

/// Lets two operators raise the count of the same row. Returns the results.
async fn race(site: &mut Site, random: &mut fastrand::Rng, id: u64, crashes: Option<u64>) -> Vec<Submitted> {
    let nodes = [(); 2].map(|()| site.node(random.u64(1..=3)));
    let Some(old) = nodes[0].user(id).await else { return Vec::new() };
    let new = User { email: format!("{id}-{}@example.org", old.edits), edits: old.edits + 1, ..old.clone() };
    let [first, second] = nodes
        .each_ref()
        .map(|node| node.submit(correction(node.version(), "users", id, Some(&old), Some(&new))));
    let fault = async {
        site.wait(random.u64(0..8)).await;
        crashes.into_iter().for_each(|node| site.crash(node));
    };
    let (first, second, ()) = join3(first, second, fault).await;
    vec![first, second]
}

#[test]
fn replicas_stay_equal_while_corrections_meet_crashes_snapshots_and_a_new_index() {
    let (mut while_filling, mut conflicts) = (0, 0);
    for seed in 0..seeds(6) {
        simulate(seed, async |site| {
            site.start_all(USER_COUNT).await;
            let mut random = fastrand::Rng::with_seed(seed);
            // The acknowledged edits of each row, and those with an unknown outcome.
            let mut edits: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
            for round in 0..90 {
                let upgraded: Option<u64> =
                    [(30, 1), (35, 2), (40, 3)].into_iter().find(|it| it.0 == round).map(|it| it.1);
                let crashes: Option<u64> = upgraded.or((random.u8(..6) == 0).then(|| random.u64(1..=3)));
                let version: u32 =
                    if upgraded.is_some() { 2 } else { site.node(crashes.unwrap_or(1)).version() };
                let (id, is_filling) = (random.u64(0..10) * (USER_COUNT / 10), site.is_filling());
                let results: Vec<Submitted> = race(site, &mut random, id, crashes).await;
                let count = |wanted| results.iter().flatten().filter(|(_, it)| *it == wanted).count() as u64;
                assert!(count(Corrected::Done) <= 1, "seed {seed}: one edit has overwritten the other");
                let (done, unknown) = edits.entry(id).or_default();
                *done += count(Corrected::Done);
                *unknown += u64::from(results.contains(&Err(WriteError::Unknown)) || crashes.is_some());
                while_filling += count(Corrected::Done) * u64::from(is_filling);
                conflicts += count(Corrected::Changed(0));
                match (crashes, version) {
                    (Some(node), 1) => site.start::<1>(node).await,
                    (Some(node), _) => site.start::<2>(node).await,
                    (None, _) => {}
                }
                // The index fills within a few rounds, once the version is in force.
                for _ in (0..2000).take_while(|_| upgraded == Some(3) && !site.is_filling()) {
                    site.wait(5).await;
                }
            }
            site.wait(10_000).await;
            for (id, (done, unknown)) in edits {
                let found: u64 = site.node(1).user(id).await.unwrap().edits;
                assert!((done..=done + unknown).contains(&found), "seed {seed}: {found} of {done} edits");
            }
            let digests =
                [site.node(1).check().await, site.node(2).check().await, site.node(3).check().await];
            assert_eq!(digests, [digests[0]; 3], "seed {seed}");
        });
    }
    assert!(
        while_filling >= 3 && conflicts >= 100,
        "{while_filling} edits beside a fill, {conflicts} conflicts"
    );
}
