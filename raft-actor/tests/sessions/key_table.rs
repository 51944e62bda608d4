//! Compares the table of idempotency keys with a plain model of the rules of release 0.1.5, through snapshots
//! and both formats of a database.

use std::{collections::BTreeMap, io, time::Duration};

use bytes::Bytes;
use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Position, Sessions, SnapshotView, StateMachineError,
    error::SessionError,
    internal::{KeyRecords, MachineInfo},
    sessions::SessionOutput,
    state_machine::{BatchEntry, BatchSource, RecordChange, Records},
};

/// Returns each command as its output.
struct Database<const IS_PACKED: bool> {
    records: Records,
}

impl<const IS_PACKED: bool> BatchStateMachine for Database<IS_PACKED> {
    type Command = Bytes;
    type Output = Bytes;
    const INFO: MachineInfo = MachineInfo {
        key_records: if IS_PACKED { KeyRecords::Packed } else { KeyRecords::Single },
        ..MachineInfo::DEFAULT
    };

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        while let Some((_, command)) = batch.next()? {
            batch.reply(command);
        }
        for (name, value) in batch.records() {
            match value {
                Some(value) => self.records.insert(name, value),
                None => self.records.remove(&name),
            };
        }
        Ok(())
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        Ok(Some(self.records.clone()))
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        Ok(Some(Box::new(|_| Ok(()))))
    }

    fn restore(&mut self, records: &Records, _: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.records = records.clone();
        Ok(())
    }
}

type State<const IS_PACKED: bool = true> = Sessions<Database<IS_PACKED>>;

fn open<const P: bool>(records: Records) -> Result<State<P>, StateMachineError> {
    let mut state = Sessions::new(Database { records });
    state.load_records().map(|_| state)
}

fn snapshot<const P: bool>(state: &mut State<P>) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.snapshot().unwrap().unwrap()(&mut bytes).unwrap();
    bytes
}

struct Entry(Option<Position>, Bytes, Option<SessionOutput<Bytes>>);

impl<const P: bool> BatchSource<State<P>> for Entry {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<State<P>>>, StateMachineError> {
        let command = State::<P>::decode_command(&self.1)?;
        Ok(self.0.take().map(|at| (at, Some(command))))
    }

    fn reply(&mut self, output: SessionOutput<Bytes>) {
        self.2 = Some(output);
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

/// The key, the user, the fingerprint, the lifetime and both limits.
type Key = ([u8; 16], [u8; 8], [u8; 8], Duration, u64, u64);

fn write<const P: bool>(state: &mut State<P>, now: u64, key: Key, command: &Bytes) -> SessionOutput<Bytes> {
    let bytes = postcard::to_vec(&(4_u8, 4_u8, key, command)).unwrap();
    let mut entry = Entry(Some(Position::default().with_time(ClusterTime(now))), bytes.into(), None);
    state.apply_batch(&mut Batch::new(&mut entry)).unwrap();
    entry.2.unwrap()
}

#[derive(Default)]
struct Model(BTreeMap<[u8; 16], (u64, Key, Bytes)>);

impl Model {
    fn write(&mut self, now: u64, key: Key, command: &Bytes) -> SessionOutput<Bytes> {
        let (id, user, fingerprint, lifetime, keys_max, user_keys_max) = key;
        self.0.retain(|_, it| it.0 >= now);
        let of_user = self.0.values().filter(|it| it.1.1 == user).count() as u64;
        SessionOutput::Refused(match self.0.get(&id) {
            Some((_, first, output)) if first.2 == fingerprint => {
                return SessionOutput::Output(output.clone());
            }
            Some(_) => SessionError::KeyReused,
            None if of_user >= user_keys_max => SessionError::TooManyKeysOfUser,
            None if self.0.len() as u64 >= keys_max => SessionError::TooManyKeys,
            None => {
                self.0.insert(id, (now + lifetime.as_millis() as u64, key, command.clone()));
                return SessionOutput::Output(command.clone());
            }
        })
    }
}

struct Run {
    random: fastrand::Rng,
    model: Model,
    now: u64,
    step: u64,
    records: Records,
    snapshot: Vec<u8>,
}

impl Run {
    /// Opens the records in one of the formats, and writes until the next restart.
    fn until_restart<const P: bool>(&mut self, seed: u64) {
        let Run { random, model, now, step, .. } = self;
        let mut state = open::<P>(self.records.clone()).unwrap();
        if random.bool() {
            State::<P>::check_snapshot(&mut &self.snapshot[..]).unwrap();
            state.restore(&Records::new(), &mut &self.snapshot[..]).unwrap();
        }
        assert!(snapshot(&mut state) == self.snapshot, "{seed} {step}");
        for _ in 0..random.u8(1..200) {
            *now += random.choice([0, 0, 0, 0, 1, 2, 7]).unwrap() + 900 * u64::from(*step % 1100 == 0);
            // Many keys share the bytes that the index has.
            let (number, mut id) = (random.u16(..700), [0; 16]);
            (id[0], id[14], id[15]) = (number as u8 % 20, (number >> 8) as u8, number as u8);
            let lifetime = Duration::from_millis(random.choice([100, 700, 700, 1500]).unwrap());
            let key = (id, [random.u8(..3); 8], [u8::from(random.u8(..20) == 0); 8], lifetime, 330, 120);
            let command = Bytes::from(vec![*step as u8; random.choice([0, 9, 9, 70, 300, 7000]).unwrap()]);
            assert!(
                write(&mut state, *now, key, &command) == model.write(*now, key, &command),
                "{seed} {step}"
            );
            *step += 1;
        }
        (self.records, self.snapshot) = (state.machine().records.clone(), snapshot(&mut state));
        assert!(self.records.keys().all(|name| name[15] == if P { 0xfe } else { 0xff }));
    }
}

#[test]
fn the_table_follows_its_model_through_restarts_conversions_and_snapshots() {
    for seed in 0..8 {
        let mut run = Run {
            random: fastrand::Rng::with_seed(seed),
            model: Model::default(),
            // The index splits an expiry after 32 bits.
            now: (1 << 32) - 2000,
            step: 0,
            records: Records::new(),
            snapshot: snapshot(&mut open::<true>(Records::new()).unwrap()),
        };
        while run.step < 3000 {
            if run.random.bool() { run.until_restart::<true>(seed) } else { run.until_restart::<false>(seed) }
        }
    }
}

fn receipt(expires: u8, id: u8, output: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 0, 0, 0, 0, expires][..], &[id; 16], &[1; 8], &[2; 8], output].concat()
}

fn packed(receipts: &[Vec<u8>]) -> (Vec<u8>, Vec<u8>) {
    let chunk = receipts.iter().flat_map(|it| [&[it.len() as u8][..], it].concat());
    ([b"session/\xff\xff\xff\xff\xff\xff\xff\xfe", &receipts[0][..24]].concat(), chunk.collect())
}

#[test]
fn packed_keys_of_release_0_1_6_stay_readable() {
    let records =
        [packed(&[receipt(5, 9, b"\x01a"), receipt(6, 8, b"\x01b")]), packed(&[receipt(7, 7, b"\x00")])];
    let mut state = open::<true>(records.clone().into()).unwrap();
    for (id, output) in [(9, "a"), (8, "b"), (7, "")] {
        let key = ([id; 16], [1; 8], [2; 8], Duration::from_secs(1), 9, 9);
        assert_eq!(write(&mut state, 5, key, &"new".into()), SessionOutput::Output(output.into()));
    }
    assert_eq!(state.machine().records, records.into());
}

#[test]
fn inconsistent_packed_keys_are_refused() {
    let [a, b, c] = [5, 6, 7].map(|it| receipt(it, it, b""));
    let (name, chunk) = packed(&[a.clone(), b.clone()]);
    for records in [
        vec![(name.clone(), chunk[..chunk.len() - 1].to_vec())],
        vec![(name.clone(), Vec::new())],
        vec![(name, chunk[41..].to_vec())],
        vec![packed(&[b.clone(), a.clone()])],
        vec![packed(&[a.clone(), c]), packed(&[b])],
        vec![packed(&[a]), packed(&[receipt(6, 5, b"")])],
    ] {
        assert!(open::<true>(records.into_iter().collect()).is_err());
    }
}

#[test]
fn a_snapshot_with_keys_fails_its_check_unless_it_is_whole() {
    let records = [packed(&[receipt(5, 9, b"\x01a"), receipt(6, 8, b"\x01b")])];
    let whole = snapshot(&mut open::<true>(records.into()).unwrap());
    // The empty list of sessions alone is a valid table.
    for length in (0..whole.len()).filter(|it| *it != 9) {
        let mut cut = whole[..length].to_vec();
        assert!(<State>::check_snapshot(&mut &cut[..]).is_err(), "{length}");
        if let Some(start) = cut.first_chunk_mut() {
            *start = (length as u64 - 8).to_le_bytes();
            assert!(<State>::check_snapshot(&mut &cut[..]).is_err(), "{length}");
        }
    }
}
