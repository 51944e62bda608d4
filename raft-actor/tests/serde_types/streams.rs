//! Large snapshots stream, with the same bytes and the same checks as small ones.

use std::{
    cell::Cell,
    collections::{BTreeMap, HashMap},
    io::{self, Read, Write},
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

use raft_actor::{
    Config, Encoding::MessagePack, Position, SerdeMachine, Sessions, StateMachine, sessions::SessionCommand,
};
use raft_actor_testkit::Cluster;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned};

use super::{
    format::{Holder, Lax, Patch, snapshot_of},
    shapes::{Shape, shapes},
};
use crate::support::{TestCluster, simulate, simulate_on_one_machine};

trait State: Clone + PartialEq + Serialize + DeserializeOwned + Send + 'static {}
impl<T: Clone + PartialEq + Serialize + DeserializeOwned + Send + 'static> State for T {}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Cheap<T>(T);

impl<T: State> StateMachine for Cheap<T> {
    type Command = T;
    type Output = ();

    fn apply(&mut self, _: Position, value: T) {
        self.0 = value;
    }

    // ANCHOR: clone
    fn clone_for_snapshot(&self) -> Option<Self> {
        Some(self.clone())
    }
    // ANCHOR_END: clone
}

/// Makes a snapshot large enough to stream.
fn padding() -> String {
    "x".repeat(1 << 20)
}

fn streamed<T: State>(mut reader: impl Read) -> Result<T, String> {
    let mut machine = SerdeMachine::new(Holder::<T>(None));
    let result = machine.restore_in_one_pass(&mut reader).map_err(|error| error.to_string());
    assert_eq!(machine.0.is_some(), result.is_ok(), "an error leaves the state unchanged");
    result.map(|()| machine.0.clone().unwrap())
}

fn checked<T: State>(value: T) -> Result<(), String> {
    let bytes = snapshot_of((padding(), Lax(value)))?;
    SerdeMachine::<Holder<(String, Lax<T>)>>::check_snapshot(&mut &bytes[..])
        .map_err(|error| error.to_string())
}

struct ReadWith<F>(F);

impl<F: FnMut(&mut [u8]) -> io::Result<usize>> Read for ReadWith<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0(buffer)
    }
}

#[test]
fn every_shape_streams_with_the_bytes_of_a_buffered_value() {
    let mut random = fastrand::Rng::with_seed(1);
    for shape in shapes(500) {
        // The first window of 64 KiB ends somewhere in the shape.
        let offset = random.usize(..MessagePack.encode(&shape).unwrap().len());
        let value = ("x".repeat((64 << 10) - offset), shape);
        let (buffered, bytes) = (MessagePack.encode(&value).unwrap(), snapshot_of(value.clone()).unwrap());
        assert!(bytes[8..] == buffered[..buffered.len() - 8], "{:?}", value.1);

        let mut rest = &bytes[..];
        let reader = ReadWith(|buffer: &mut [u8]| match random.usize(..4) {
            0 => Err(io::ErrorKind::Interrupted.into()),
            tiny => {
                let count = tiny.max(rest.len() / 2).min(buffer.len());
                rest.read(&mut buffer[..count])
            }
        });
        assert_eq!(streamed::<(String, Shape)>(reader).unwrap().1, value.1);
    }
}

#[test]
fn truncation_trailing_bytes_and_read_errors_fail_a_stream() {
    for shape in shapes(30) {
        let bytes = snapshot_of((String::new(), shape)).unwrap();
        for end in 8..=bytes.len() {
            assert_eq!(streamed::<(String, Shape)>(&bytes[..end]).is_ok(), end == bytes.len());
            let broken = bytes[..end].chain(ReadWith(|_: &mut [u8]| Err(io::Error::other("bad checksum"))));
            assert_eq!(streamed::<(String, Shape)>(broken).unwrap_err(), "bad checksum");
        }
        assert!(streamed::<(String, Shape)>(bytes.chain(&[0][..])).is_err());
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct Lowercase(String);

impl<'de> Deserialize<'de> for Lowercase {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Lowercase, D::Error> {
        <&str>::deserialize(deserializer).map(|text| Lowercase(text.to_lowercase()))
    }
}

#[test]
fn the_check_of_a_large_snapshot_refuses_only_a_changed_value() {
    let mut words: HashMap<u32, _> = (0..5000).map(|key| (key, Lowercase(format!("{key:40}")))).collect();
    assert_eq!(checked(words.clone()), Ok(()));
    words.insert(7, Lowercase("A".into()));
    assert!(checked(words).unwrap_err().contains("would come back as another one"));
    for owner in [None, Some(None), Some(Some(1_u8))] {
        assert_eq!(checked(Patch { owner }), Ok(()));
    }
}

#[test]
fn a_stream_loses_no_field() {
    let bytes = snapshot_of(BTreeMap::from([("owner".to_owned(), 1), ("added".to_owned(), 2)])).unwrap();
    assert!(streamed::<Patch<u8>>(&bytes[..]).unwrap_err().contains("would come back as another one"));
}

thread_local! {
    /// The bytes of the [`Row`]s that this thread has encoded and decoded.
    static ENCODED: Cell<usize> = const { Cell::new(0) };
    static DECODED: Cell<usize> = const { Cell::new(0) };
}

#[derive(Clone, PartialEq)]
struct Row;

const ROW_BYTES: usize = 4000;

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ENCODED.set(ENCODED.get() + ROW_BYTES);
        serializer.serialize_str(&"x".repeat(ROW_BYTES))
    }
}

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Row, D::Error> {
        DECODED.set(DECODED.get() + String::deserialize(deserializer)?.len());
        Ok(Row)
    }
}

#[test]
fn a_restore_and_a_check_read_only_a_little_ahead() {
    let bytes = snapshot_of(vec![Row; 1000]).unwrap();
    let reader = |ahead_max: usize| {
        DECODED.set(0);
        let mut cursor = io::Cursor::new(&bytes);
        ReadWith(move |buffer: &mut [u8]| {
            assert!(cursor.position() as usize <= DECODED.get() + ahead_max);
            cursor.read(buffer)
        })
    };
    assert_eq!(streamed::<Vec<Row>>(reader(128 << 10)).unwrap().len(), 1000);
    SerdeMachine::<Holder<Vec<Row>>>::check_snapshot(&mut reader(2 << 20)).unwrap();
}

#[test]
fn a_clone_is_encoded_by_the_view_while_it_writes() {
    /// Notes the progress of the encoder at each write.
    struct Progress(Vec<u8>, Vec<usize>);

    impl Write for Progress {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.1.push(ENCODED.get());
            self.0.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let (state, before) = (Cheap(vec![Row; 300]), ENCODED.get());
    let mut machine = SerdeMachine::new(state.clone());
    let (view, digest) = (machine.snapshot().unwrap(), machine.digest().unwrap());
    assert_eq!(ENCODED.get(), before);
    let full = machine.snapshot().unwrap()(&mut &mut [0; 100][..]).unwrap_err();
    assert_eq!(full.kind(), io::ErrorKind::WriteZero);
    machine.apply(Position::default(), Vec::new());

    let mut writer = Progress(Vec::new(), Vec::new());
    thread::scope(|scope| scope.spawn(|| view(&mut writer)).join()).unwrap().unwrap();
    assert!(writer.1.windows(2).all(|pair| (1..128 << 10).contains(&(pair[1] - pair[0]))), "{:?}", writer.1);
    assert_eq!(digest.compute().unwrap(), raft_actor::Digest::of(&state).compute().unwrap());
    assert!(writer.0 == snapshot_of(state.0).unwrap());
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Table(Vec<Row>, Patch<u8>);

impl StateMachine for Table {
    type Command = Patch<u8>;
    type Output = ();

    fn apply(&mut self, _: Position, patch: Patch<u8>) {
        *self = Table(vec![Row; 300], patch);
    }
}

#[test]
fn a_node_installs_and_restores_a_large_snapshot_in_one_pass_or_reads_it_again() {
    for owner in [Some(Some(1)), Some(None)] {
        simulate(1, async |simulator| {
            let mut config = Config::default();
            config.trailing_entries = 1;
            let initial = || Sessions::new(SerdeMachine::new(Table(Vec::new(), Patch { owner: None })));
            let mut test = TestCluster::with(&simulator, config, initial);
            let leader = test.start_all().await.0;
            let absent = leader % 3 + 1;
            test.crash(absent);
            for _ in 0..5 {
                test.node(leader).write(SessionCommand::WithoutSession(Patch { owner })).await.unwrap();
            }
            test.node(leader).snapshot().await.unwrap();
            for step in ["install", "restart"] {
                DECODED.set(0);
                test.start(absent).await;
                let state = test.node(absent).read(|it| (it.machine().0.len(), it.machine().1.owner)).await;
                assert_eq!(state, Ok((300, owner)), "{step}");
                // `Some(None)` fails the stream and the first buffered reading.
                let passes = if owner == Some(None) { 3 } else { 1 };
                assert_eq!(DECODED.get(), passes * 300 * ROW_BYTES, "{step}");
                test.crash(absent);
            }
        });
    }
}

static COPIES: AtomicU64 = AtomicU64::new(0);

/// Counts its copies. `PartialEq` misses that a capital letter comes back as a small one.
#[derive(Clone, Serialize)]
struct Counted<const CLONES: bool>(String);

impl<const CLONES: bool> PartialEq for Counted<CLONES> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<'de, const CLONES: bool> Deserialize<'de> for Counted<CLONES> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        COPIES.fetch_add(1, Ordering::Relaxed);
        String::deserialize(deserializer).map(|text| Counted(text.to_ascii_lowercase()))
    }
}

impl<const CLONES: bool> StateMachine for Counted<CLONES> {
    type Command = char;
    type Output = ();

    fn apply(&mut self, _: Position, letter: char) {
        self.0 += &format!("{letter}{}", padding());
    }

    fn clone_for_snapshot(&self) -> Option<Self> {
        CLONES.then(|| self.clone())
    }
}

#[test]
fn a_large_snapshot_decodes_the_state_once_and_still_compares_its_encoding() {
    fn check<const CLONES: bool>() {
        simulate_on_one_machine(1, async |runtime| {
            let machine = || Sessions::new(SerdeMachine::new(Counted::<CLONES>(String::new())));
            let cluster = Cluster::start(runtime, 1, Config::default(), machine).await.unwrap();
            let node = cluster.node(cluster.leader().await);
            node.write(SessionCommand::WithoutSession('a')).await.unwrap();
            COPIES.store(0, Ordering::Relaxed);
            node.snapshot().await.unwrap();
            assert_eq!(COPIES.load(Ordering::Relaxed), 1);
            node.write(SessionCommand::WithoutSession('A')).await.unwrap();
            let error = node.snapshot().await.unwrap_err().to_string();
            assert!(error.contains("would come back as another one"), "{error}");
        });
    }
    check::<false>();
    check::<true>();
}
