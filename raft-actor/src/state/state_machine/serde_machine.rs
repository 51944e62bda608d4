//! Gives a state machine snapshots and an encoding for every serde type.

use std::{
    io::{self, Read},
    mem,
    ops::Deref,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Digest, Encoding, FeedView, MachineInfo, Position, Queries, StateMachine, StateMachineError,
    needs_restore, own_snapshots,
};
use crate::{
    codec::{
        guard::discard,
        message_pack::{self, Fault, STATE_MARK, edited, snapshot},
    },
    model::{entry::SnapshotView, types::ClusterTime},
};

/// Wraps a state machine whose state implements `PartialEq`, `Serialize` and `Deserialize`, so that it needs
/// only `apply`.
///
/// Commands, outputs, queries and snapshots use [`Encoding::MessagePack`].
///
/// Between two commands, a snapshot encodes the whole state, decodes it, and compares the two states. To
/// avoid that pause, implement [`StateMachine::clone_for_snapshot`]. If they differ, the node discards the
/// snapshot and keeps its log, so wrap a field with `#[serde(skip)]` in [`Transient`](super::Transient). If
/// you implement [`StateMachine::snapshot`] and [`StateMachine::restore`], the wrapper uses them instead.
///
/// Replicas compare their states with [`Digest::of`], unless you implement [`StateMachine::digest`].
///
/// You can wrap the state machine of a cluster that has data. The wrapper reads the earlier commands with
/// your [`StateMachine::decode_command`], and the earlier snapshots with your `restore`.
///
/// ```
/// use std::collections::BTreeMap;
///
/// use raft_actor::{Position, SerdeMachine, StateMachine};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, PartialEq, Serialize, Deserialize)]
/// struct Distances(BTreeMap<(u8, u8), f64>);
///
/// impl StateMachine for Distances {
///     type Command = (u8, u8, f64);
///     type Output = Option<f64>;
///
///     fn apply(&mut self, _: Position, (from, to, distance): Self::Command) -> Option<f64> {
///         self.0.insert((from, to), distance)
///     }
/// }
///
/// let mut machine = SerdeMachine::new(Distances::default());
/// machine.apply(Position::default(), (1, 2, f64::INFINITY));
/// let mut snapshot = Vec::new();
/// machine.snapshot().unwrap()(&mut snapshot).unwrap();
///
/// let mut restored = SerdeMachine::new(Distances::default());
/// restored.restore(&mut snapshot.as_slice()).unwrap();
/// assert_eq!(restored.0[&(1, 2)], f64::INFINITY);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SerdeMachine<S> {
    state: S,
}

impl<S> SerdeMachine<S> {
    /// Wraps `state`, which must be the initial state.
    pub fn new(state: S) -> SerdeMachine<S> {
        SerdeMachine { state }
    }
}

/// Converts a state machine to the MessagePack of an export and back. This is public only for `raft-service`.
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct Codec<M> {
    pub encode: fn(&M) -> Result<Vec<u8>, Fault>,
    pub decode: fn(&[u8]) -> Result<M, Fault>,
    /// The order of a list counts, but not that of a set or a map.
    pub hash: fn(&M) -> Option<u64>,
}

impl<S: Serialize + DeserializeOwned> Codec<SerdeMachine<S>> {
    /// The codec of the wrapped state.
    pub const SERDE: Self = Codec {
        encode: |machine| edited::encode_marking_collections(&machine.state),
        decode: |bytes| edited::decode_edited(bytes).map(SerdeMachine::new),
        hash: |machine| crate::codec::digest::request_hash(&machine.state).ok(),
    };

    /// Returns the wrapped state. A method of the wrapper could hide one of the state.
    pub fn unwrap(machine: SerdeMachine<S>) -> S {
        machine.state
    }
}

impl<S> Deref for SerdeMachine<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

/// Reads a snapshot in the application's own format.
type ReadOwn<'a> = &'a mut dyn FnMut(&mut dyn Read) -> Result<(), StateMachineError>;

/// Returns the encoded state in a snapshot of the wrapper. Passes any other one to `own`, and returns `None`.
fn read_snapshot(reader: &mut dyn Read, own: ReadOwn<'_>) -> Result<Option<Vec<u8>>, StateMachineError> {
    if !read_mark(reader, own)? {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

/// Skips the mark of a snapshot of the wrapper. Passes any other snapshot to `own`, and returns `false`.
fn read_mark(reader: &mut dyn Read, own: ReadOwn<'_>) -> Result<bool, StateMachineError> {
    let mut bytes: Vec<u8> = Vec::new();
    let error: Option<io::Error> = reader.take(STATE_MARK.len() as u64).read_to_end(&mut bytes).err();
    if !bytes.starts_with(&STATE_MARK[..STATE_MARK.len() - 1]) {
        return own(&mut bytes.as_slice().chain(ReadError(error)).chain(reader)).map(|()| false);
    }
    error.map_or(Ok(()), Err)?;
    if bytes != STATE_MARK {
        return Err("the snapshot has an unknown version of the encoding; upgrade raft-actor".into());
    }
    Ok(true)
}

/// Returns an error of the wrapper's own read to the application, at the same place.
struct ReadError(Option<io::Error>);

impl Read for ReadError {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.take().map_or(Ok(0), Err)
    }
}

#[allow(deprecated, reason = "old releases need these members")]
impl<S: StateMachine + PartialEq + Serialize + DeserializeOwned> StateMachine for SerdeMachine<S> {
    type Command = S::Command;
    type Output = S::Output;

    const ENCODING: Encoding = Encoding::MessagePack;
    const INFO: MachineInfo =
        MachineInfo { logs_requests: true, checks_commands: true, ..<S as StateMachine>::INFO };
    const REPLACES_START_FROM_BACKUP: bool = S::REPLACES_START_FROM_BACKUP;

    fn apply(&mut self, at: Position, command: S::Command) -> S::Output {
        self.state.apply(at, command)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.state.next_deadline()
    }

    fn fire(&mut self, at: Position) {
        self.state.fire(at);
    }

    fn version(&self) -> u32 {
        self.state.version()
    }

    fn since(command: &S::Command) -> u32 {
        S::since(command)
    }

    fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        S::erased_outputs(command)
    }

    fn is_retryable(output: &S::Output) -> bool {
        S::is_retryable(output)
    }

    fn encode_command(command: &S::Command) -> Result<Bytes, StateMachineError> {
        Encoding::MessagePack.encode_unchanged(command)
    }

    fn decode_command(bytes: &Bytes) -> Result<S::Command, StateMachineError> {
        match Self::ENCODING.of(bytes) {
            Encoding::MessagePack => Self::ENCODING.decode_request(bytes),
            Encoding::Postcard => S::decode_command(bytes),
        }
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        self.state.snapshot().inspect(|_| own_snapshots::keep_scratch_state(&self.state)).or_else(|| {
            Some(match self.state.clone_for_snapshot() {
                Some(clone) => snapshot::of_clone(clone),
                None => snapshot::capture(&self.state),
            })
        })
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        if let Some(bytes) = read_snapshot(reader, &mut |reader| self.state.restore(reader))? {
            discard(mem::replace(&mut self.state, message_pack::decode_state(&bytes)?));
        }
        Ok(())
    }

    fn restore_in_one_pass(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        read_mark(reader, &mut |_| Err(needs_restore()))?;
        discard(mem::replace(&mut self.state, snapshot::restore(reader)?));
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn Read) -> Result<(), StateMachineError> {
        if read_mark(reader, &mut own_snapshots::check::<S>)? { snapshot::check::<S>(reader) } else { Ok(()) }
    }

    fn digest(&self) -> Option<Digest> {
        self.state.digest().or_else(|| {
            let with_fields: bool = crate::codec::digest::wants_fields();
            Some(match self.state.clone_for_snapshot() {
                Some(clone) => Digest::later(move || Digest::of_state(&clone, with_fields)),
                None => Digest::of_state(&self.state, with_fields),
            })
        })
    }

    fn start_from_backup(&mut self) {
        self.state.start_from_backup();
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        self.state.change_feed()
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        self.state.outbox_view()
    }

    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        self.state.named_outbox(name)
    }

    fn acknowledge_outbox(&mut self, name: &str, number: u64) {
        self.state.acknowledge_outbox(name, number);
    }

    fn raise_counters(&mut self, floor: u64) {
        self.state.raise_counters(floor);
    }

    fn decode_first_layout(bytes: &Bytes) -> Result<S::Command, StateMachineError> {
        S::decode_first_layout(bytes)
    }

    fn restore_first_layout(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        if let Some(bytes) = read_snapshot(reader, &mut |reader| self.state.restore_first_layout(reader))? {
            discard(mem::replace(&mut self.state, message_pack::decode_state(&bytes)?));
        }
        Ok(())
    }

    fn encode_first_layout_output(at: Position, output: &S::Output) -> Option<Bytes> {
        S::encode_first_layout_output(at, output)
    }

    fn convert_first_layout_output(output: &Bytes) -> Option<Bytes> {
        S::convert_first_layout_output(output)
    }
}

impl<S: StateMachine + Queries + PartialEq + Serialize + DeserializeOwned> Queries for SerdeMachine<S> {
    type Query = S::Query;
    type Answer = S::Answer;

    fn answer(&self, query: S::Query) -> S::Answer {
        self.state.answer(query)
    }

    fn answer_at(&self, now: ClusterTime, query: S::Query) -> S::Answer {
        self.state.answer_at(now, query)
    }
}
