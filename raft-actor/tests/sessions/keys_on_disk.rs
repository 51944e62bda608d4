//! Compares the idempotency keys of a store with a plain model, through power failures, snapshots, erasures
//! and rewrites of its file. Plain entries also panic.

use std::{
    collections::{BTreeMap, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Config, Encoding, LogId, LogIndex, Membership, Node, NodeId,
    Position, Sessions, StateMachineError, Term, WriteError,
    entry::{self, LogWrite, Payload},
    error::SessionError,
    internal::{
        CHUNK_PREFIX, DatabaseFailure, KEY_PREFIX, KeyedRequest,
        execution::{Executed, Verdict, Work},
    },
    runtime::sleep,
    sessions::SessionOutput,
    state_machine::{BatchEntry, BatchSource, RecordChange, Records},
    storage::LogStorage,
    types::HardState,
};
use raft_actor_testkit::{MemoryLog, MemorySnapshots, Network, simulation::Disk};
use raft_storage_file::{
    simulated_disk::SimulatedDisk,
    simulation::SimulatedStorage,
    store::{AnyTable, Store, StoreMachine, StoreResult, Transaction},
};

use crate::support::{simulate_on_one_machine, single_node};

const PANIC: &str = "panic";
const ERASE: &str = "erase";
const SECRET: char = 's';

/// The record with the number of applied entries.
const APPLIED: &[u8] = b"applied";

/// Returns each command as its output.
struct Echo;

impl Store for Echo {
    type Command = String;
    type Output = String;
    const TABLES: &[&dyn AnyTable] = &[];
    const CACHE_BYTES: usize = 64 << 10;

    fn apply(_: &mut Transaction, _: Position, command: String) -> StoreResult<String> {
        if command == PANIC { resume_unwind(Box::new(PANIC)) } else { Ok(command) }
    }

    fn erased_outputs(command: &String) -> Option<impl Fn(&String) -> bool> {
        (command == ERASE).then_some(|output: &String| output.starts_with(SECRET))
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

type State = Sessions<StoreMachine<Echo>>;
type Output = SessionOutput<String>;

/// The key, the user, the fingerprint, the lifetime and both limits.
type Key = ([u8; 16], [u8; 8], [u8; 8], Duration, u64, u64);

/// The time and the bytes of a command.
type Entry = (u64, Bytes);

fn write(now: u64, key: Key, command: &str) -> Entry {
    let head: Vec<u8> = postcard::to_vec(&(4_u8, 4_u8, key)).unwrap();
    (now, [&head[..], &Encoding::MessagePack.encode(&command).unwrap()].concat().into())
}

/// Returns what a leader logs for a request after the switch. `command` is the one that it has run.
fn executed((now, request): Entry, command: Option<&str>) -> Entry {
    let output: Bytes = command.map_or_default(|it| Encoding::MessagePack.encode(&it).unwrap());
    let (verdict, request): (Verdict, &[u8]) = match command {
        Some(_) => (Verdict::Applied, &request),
        None => {
            let (_, command) = postcard::take_from_bytes::<(u8, u8, Key)>(&request).unwrap();
            (Verdict::NotRun, &request[..request.len() - command.len()])
        }
    };
    let (work, erases) = (Work::Request, command == Some(ERASE));
    (now, Executed { date: 0, work, verdict, erases, request, output: &output, rows: &[] }.encode())
}

fn is_executed((_, bytes): &Entry) -> bool {
    Executed::decode(bytes).is_some()
}

fn key(number: u32) -> Key {
    let id: u128 = u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    (id.to_be_bytes(), [1; 8], [2; 8], Duration::from_secs(3600), u64::MAX, u64::MAX)
}

#[derive(Default)]
struct Source {
    entries: VecDeque<Entry>,
    /// The entry in progress, if it is an executed one.
    executed: Option<Bytes>,
    outputs: Vec<Output>,
    records: Vec<RecordChange>,
}

impl BatchSource<State> for Source {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<State>>, StateMachineError> {
        let Some(entry) = self.entries.pop_front() else { return Ok(None) };
        let at: Position = Position::default().with_time(ClusterTime(entry.0));
        self.executed = is_executed(&entry).then(|| entry.1.clone());
        Ok(Some((at, self.executed.is_none().then(|| State::decode_command(&entry.1)).transpose()?)))
    }

    fn is_executed(&self) -> bool {
        self.entries.front().is_some_and(is_executed)
    }

    fn executed_entry(&self) -> Option<Bytes> {
        self.executed.clone()
    }

    fn answer(&mut self, answer: Option<Result<Output, WriteError>>) {
        let logged: &[u8] = Executed::decode(self.executed.as_ref().unwrap()).unwrap().output;
        let of_run =
            || SessionOutput::Output(Encoding::MessagePack.decode(logged).expect("the write has run"));
        self.outputs.push(answer.map_or_else(of_run, Result::unwrap));
    }

    fn reply(&mut self, output: Output) {
        self.outputs.push(output);
    }

    fn records(&mut self) -> Vec<RecordChange> {
        std::mem::take(&mut self.records)
    }
}

impl Source {
    fn of(entries: impl IntoIterator<Item = Entry>) -> Source {
        Source { entries: entries.into_iter().collect(), ..Source::default() }
    }

    /// Returns whether the batch has succeeded.
    fn apply_to(&mut self, state: &mut State) -> bool {
        matches!(catch_unwind(AssertUnwindSafe(|| state.apply_batch(&mut Batch::new(self)))), Ok(Ok(())))
    }
}

fn apply(state: &mut State, entries: impl IntoIterator<Item = Entry>) -> Vec<Output> {
    let mut source = Source::of(entries);
    assert!(source.apply_to(state));
    source.outputs
}

fn open(disk: &SimulatedStorage) -> (State, Records) {
    let mut state = Sessions::new(StoreMachine::on_simulated_disk(NodeId(1), disk).unwrap());
    let records: Records = state.load_records().unwrap().unwrap();
    assert!(!records.keys().any(|name| name.starts_with(CHUNK_PREFIX)));
    (state, records)
}

fn panic_and_roll_back(state: &mut State, now: u64) -> Records {
    assert!(!Source::of([write(now, key(u32::MAX), PANIC)]).apply_to(state));
    state.backend().unwrap().roll_back().unwrap();
    state.load_records().unwrap().unwrap()
}

fn snapshot(state: &mut State) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.snapshot().unwrap().unwrap()(&mut bytes).unwrap();
    State::check_snapshot(&mut &bytes[..]).unwrap();
    bytes
}

/// The expiry, the request and the output of each key.
#[derive(Default)]
struct Model(BTreeMap<[u8; 16], (u64, Key, Option<String>)>);

impl Model {
    fn write(&mut self, now: u64, key: Key, command: &str) -> Output {
        let (id, user, fingerprint, lifetime, keys_max, user_keys_max) = key;
        self.0.retain(|_, it| it.0 >= now);
        let of_user = self.0.values().filter(|it| it.1.1 == user).count() as u64;
        SessionOutput::Refused(match self.0.get(&id) {
            Some((_, first, _)) if first.2 != fingerprint => SessionError::KeyReused,
            Some((_, _, Some(output))) => return SessionOutput::Output(output.clone()),
            Some(_) => SessionError::AnswerGone,
            None if of_user >= user_keys_max => SessionError::TooManyKeysOfUser,
            None if self.0.len() as u64 >= keys_max => SessionError::TooManyKeys,
            None => {
                for (_, _, output) in self.0.values_mut().filter(|_| command == ERASE) {
                    output.take_if(|it| it.starts_with(SECRET));
                }
                self.0.insert(id, (now + lifetime.as_millis() as u64, key, Some(command.to_owned())));
                return SessionOutput::Output(command.to_owned());
            }
        })
    }
}

struct Run {
    random: fastrand::Rng,
    model: Model,
    now: u64,
    /// The number of plain entries.
    switch: usize,
    /// Each entry with the model's output. A release has none.
    log: Vec<(Entry, Option<Output>)>,
}

impl Run {
    fn append(&mut self) {
        let Run { random, model, now, switch, log } = self;
        let is_plain: bool = log.len() < *switch;
        let logged =
            |entry: Entry, command: Option<&str>| if is_plain { entry } else { executed(entry, command) };
        *now += random.choice([0, 0, 0, 0, 1, 2, 3]).unwrap() + 1200 * u64::from(random.u16(..1500) == 0);
        let mut key: Key = key(random.u32(..1200));
        // Some keys share the bytes that the index has.
        key.0[..4].iter_mut().for_each(|byte| *byte &= 0x83);
        key.3 = Duration::from_millis(random.choice([100, 700, 1500, 1500]).unwrap());
        (key.1, key.2) = ([random.u8(..3); 8], [u8::from(random.u8(..20) == 0); 8]);
        (key.4, key.5) = (random.choice([300, 600, 600]).unwrap(), random.choice([150, 600, 600]).unwrap());
        if random.u8(..20) == 0 {
            model.0.retain(|id, it| *id != key.0 || it.1.2 != key.2);
            return log
                .push((logged((*now, postcard::to_vec(&(4_u8, 3_u8, key)).unwrap().into()), None), None));
        }
        let letter: String = random.choice([SECRET, 'a', 'b']).unwrap().to_string();
        let command: String = match random.u8(..) {
            0 => ERASE.to_owned(),
            _ => letter.repeat(random.choice([1, 9, 70, 70, 300, 300, 7000]).unwrap()),
        };
        let was_known: bool = model.0.get(&key.0).is_some_and(|it| it.0 >= *now);
        let output: Output = model.write(*now, key, &command);
        let has_run: bool = !was_known && matches!(output, SessionOutput::Output(_));
        log.push((logged(write(*now, key, &command), has_run.then_some(&command)), Some(output)));
    }

    fn apply_from(&self, state: &mut State, start: usize) {
        let switch: usize = self.switch.clamp(start, self.log.len());
        for batch in [start..switch, switch..self.log.len()].into_iter().filter(|it| !it.is_empty()) {
            let mut source = Source::of(self.log[batch.clone()].iter().map(|it| it.0.clone()));
            source.records.push((APPLIED.to_vec(), Some(batch.end.to_le_bytes().to_vec())));
            assert!(source.apply_to(state));
            assert_eq!(source.outputs.len(), batch.len());
            for (index, output) in batch.zip(&source.outputs) {
                assert!(self.log[index].1.as_ref().is_none_or(|it| it == output), "entry {index}");
            }
        }
    }

    fn replay(&self, state: &mut State, records: &Records) {
        let applied = records.get(APPLIED).map(|it| usize::from_le_bytes(it[..].try_into().unwrap()));
        self.apply_from(state, applied.unwrap_or(0));
    }
}

#[test]
fn keys_on_disk_follow_their_model_through_crashes_snapshots_erasures_and_rewrites() {
    follow_model(&[0, 0, 2500]);
}

#[test]
fn keys_on_disk_follow_their_model_through_panics_of_plain_entries() {
    follow_model(&[usize::MAX; 4]);
}

/// Runs one seed for each number of plain entries.
fn follow_model(switches: &[usize]) {
    for (seed, &switch) in (0..).zip(switches) {
        // The index splits an expiry after 32 bits.
        let (random, now) = (fastrand::Rng::with_seed(seed), (1 << 32) - 2500);
        let mut run = Run { random, model: Model::default(), now, switch, log: Vec::new() };
        let disk = SimulatedStorage::new(0);
        let (mut state, _) = open(&disk);
        while run.log.len() < 5000 {
            let start: usize = run.log.len();
            (0..run.random.u8(1..80)).for_each(|_| run.append());
            run.apply_from(&mut state, start);
            let records: Records;
            match run.random.u8(..20) {
                0..4 if run.log.len() <= switch => records = panic_and_roll_back(&mut state, run.now),
                4 => {
                    disk.cut_power(run.random.u64(..));
                    (state, records) = open(&disk);
                }
                5 => {
                    let bytes: Vec<u8> = snapshot(&mut state);
                    assert!(state.restore(&Records::new(), &mut &bytes[..bytes.len() / 2]).is_err());
                    let applied = (APPLIED.to_vec(), run.log.len().to_le_bytes().to_vec());
                    state.restore(&Records::from([applied]), &mut &bytes[..]).unwrap();
                    assert!(snapshot(&mut state) == bytes);
                    continue;
                }
                6 => {
                    let backend = state.backend().unwrap();
                    backend.monitor().unwrap().request_rewrite();
                    backend.rewrite().unwrap();
                    continue;
                }
                7 | 8 => {
                    state.sync().unwrap();
                    continue;
                }
                _ => continue,
            }
            run.replay(&mut state, &records);
        }
    }
}

/// The leader decides before the keys of the same run are applied, and before the expired ones are removed.
#[test]
fn a_leader_runs_exactly_the_writes_that_the_model_admits() {
    const LIFETIME: Duration = Duration::from_secs(25);
    simulate_on_one_machine(1, async |runtime| {
        let mut config = Config::default();
        config.idempotency_key_lifetime = Some(LIFETIME);
        // So few keys have no reserve.
        (config.idempotency_keys_max, config.idempotency_user_keys_max) = (Some(7), Some(3));
        let store = StoreMachine::<Echo>::on_simulated_disk(NodeId(1), &SimulatedStorage::new(0)).unwrap();
        let builder = single_node(&runtime, Sessions::new(store)).snapshots(MemorySnapshots::new());
        let node = builder.config(config).start().await.unwrap();
        let (mut random, mut model, mut now) = (fastrand::Rng::with_seed(1), Model::default(), 0);
        for round in 0..100 {
            let pause: u64 = random.u64(1..3) * 10_000;
            sleep(&*runtime, Duration::from_millis(pause)).await;
            now += pause;
            let (mut writes, mut expected) = (Vec::new(), Vec::new());
            for number in 0..random.u8(1..12) {
                let (key, user) = ([random.u8(..14); 16], [random.u8(..3); 8]);
                let fingerprint: u64 = if random.u8(..8) == 0 { u64::MAX } else { 0 };
                let command: String = format!("{round}.{number}");
                let in_model: Key = (key, user, fingerprint.to_be_bytes(), LIFETIME, 7, 3);
                expected.push(model.write(now, in_model, &command));
                writes.push(node.write_keyed(KeyedRequest { key, user: Some(user), fingerprint }, command));
            }
            let outputs = join_all(writes).await.into_iter().map(|result| {
                result.unwrap().map_or_else(|it| SessionOutput::Refused(it.error), SessionOutput::Output)
            });
            assert_eq!(Vec::from_iter(outputs), expected, "round {round}");
        }
    });
}

#[test]
fn a_damaged_chunk_fails_the_database_and_only_a_retry_reads_it() {
    let disk = SimulatedStorage::new(0);
    let (mut state, _) = open(&disk);
    let writes = |numbers: std::ops::Range<u32>| {
        let commands = numbers.map(|it| (it, format!("<{it:060}>")));
        commands.map(|(it, command)| executed(write(it.into(), key(it), &command), Some(&command)))
    };
    apply(&mut state, writes(0..5000));
    drop(state);
    let (mut state, _) = open(&disk);
    let files: Arc<SimulatedDisk> = disk.files().unwrap().downcast().unwrap();
    files.damage("/node/store/state.redb".as_ref(), |bytes| {
        let wanted: String = format!("<{:057}", 2);
        for start in 0..bytes.len() {
            bytes[start] ^= u8::from(bytes[start] == b'<' && bytes[start..].starts_with(wanted.as_bytes()));
        }
    });
    apply(&mut state, writes(5000..6000));

    let mut retry = Source::of([executed(write(6000, key(2000), "again"), None)]);
    assert!(!retry.apply_to(&mut state));
    assert_eq!(retry.outputs, []);
    let failure = state.backend().unwrap().monitor().unwrap().failure();
    assert!(matches!(failure, Some(DatabaseFailure::Damaged(_))), "{failure:?}");
}

/// Returns a disk with 500 keys in the format of an older release.
fn with_single_keys() -> SimulatedStorage {
    let disk = SimulatedStorage::new(0);
    let mut old = Source::default();
    for (id, user, fingerprint, ..) in (0..500).map(key) {
        let output: Bytes = Encoding::MessagePack.encode(&"first").unwrap();
        let receipt: Vec<u8> = [&9000_u64.to_be_bytes()[..], &id, &user, &fingerprint, &output].concat();
        old.records.push(([KEY_PREFIX, &id].concat(), Some(receipt)));
    }
    assert!(old.apply_to(&mut open(&disk).0));
    disk
}

#[test]
fn an_executed_entry_converts_the_single_keys_of_older_releases() {
    let disk: SimulatedStorage = with_single_keys();
    for has_single_keys in [true, false] {
        let (mut state, records) = open(&disk);
        assert_eq!(records.is_empty(), !has_single_keys);
        let outputs = apply(&mut state, (0..500).map(|it| executed(write(1, key(it), "again"), None)));
        assert_eq!(outputs, vec![SessionOutput::Output("first".to_owned()); 500]);
    }
}

#[test]
fn single_keys_of_older_releases_survive_a_snapshot_and_a_panic_before_their_conversion() {
    let disk: SimulatedStorage = with_single_keys();
    let check = |state: &mut State| {
        let outputs: Vec<Output> = apply(state, (0..500).map(|it| write(1, key(it), "again")));
        assert_eq!(outputs, vec![SessionOutput::Output("first".to_owned()); 500]);
    };

    let (mut state, _) = open(&disk);
    let bytes: Vec<u8> = snapshot(&mut state);
    check(&mut state);
    check(&mut state);
    assert_eq!(panic_and_roll_back(&mut state, 1).len(), 500, "the panic undoes the conversion");
    check(&mut state);
    assert!(snapshot(&mut state) == bytes);
    drop(state);
    let (mut state, records) = open(&disk);
    assert_eq!(records.len(), 0);
    check(&mut state);
}

#[test]
fn a_store_has_the_larger_default_limit_before_and_after_its_switch() {
    simulate_on_one_machine(1, async |runtime| {
        let network = Network::new(runtime.clone(), 1);
        let members = || (1..=3).map(|id| (NodeId(id), Network::address(NodeId(id))));
        let start = async |id: u64| {
            // Without a command, the cluster would switch at once.
            let command = Payload::Command(write(0, key(1), "old").1);
            let first = Payload::Membership(Box::new(Membership::new(members()).unwrap()));
            let entry = |(index, payload): (u64, Payload)| {
                entry::Entry::new(LogId::new(Term(index.min(2)), LogIndex(index)), payload)
            };
            let entries = Vec::from_iter((1..).zip([first, Payload::Noop, command]).map(entry)).into();
            let hard_state = Some(HardState { term: Term(2), voted_for: Some(NodeId(1)), fence: None });
            let (id, log) = (NodeId(id), MemoryLog::new());
            log.clone().write(&[LogWrite { hard_state, entries, ..LogWrite::default() }]).await.unwrap();
            let store = StoreMachine::<Echo>::on_simulated_disk(id, &SimulatedStorage::new(0)).unwrap();
            let builder = Node::builder(id, Sessions::new(store)).members(members()).storage(log.clone());
            let builder = builder.snapshots(MemorySnapshots::default()).transport(network.transport(id));
            let node = builder.runtime(runtime.clone()).start().await.unwrap();
            network.attach(id, node.inbox());
            (node, log)
        };
        let ((node, log), _second) = (start(1).await, start(2).await);
        let logged_limit = async |key: u8| {
            sleep(&*runtime, Duration::from_secs(5)).await;
            let request = KeyedRequest { key: [key; 16], user: None, fingerprint: 0 };
            node.write_keyed(request, String::new()).await.unwrap().unwrap();
            log.state().tail.iter().rev().find_map(|entry| {
                let Payload::Command(bytes) = &entry.payload else { return None };
                let executed: Option<Executed<'_>> = Executed::decode(bytes);
                let head: &[u8] = executed.map_or(&bytes[..], |it| it.request).strip_prefix(&[4, 4])?;
                Some((executed.is_some(), postcard::take_from_bytes::<Key>(head).unwrap().0.4))
            })
        };
        assert_eq!(logged_limit(1).await, Some((false, 28_000_000)));
        let _third = start(3).await;
        assert_eq!(logged_limit(2).await, Some((true, 28_000_000)));
    });
}
