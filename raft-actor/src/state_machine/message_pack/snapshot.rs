//! Writes, checks and restores a state without keeping its whole encoding in memory.
//!
//! Two cases need the bytes more than once: the search for a lost field, and the second reading of
//! `Some(None)`. [`restore`] then fails, and the node opens the snapshot again. [`check`] has only one
//! attempt, but it loses no fields, and it learns about `Some(None)` from the encoder.

use std::{
    any::TypeId,
    collections::BTreeMap,
    io::{self, Read, Write},
    sync::{Mutex, PoisonError},
};

use serde::{
    Serialize,
    de::{DeserializeOwned, Error as _},
};

use super::{
    DEPTH_MAX, Error, RoundTrip, STATE_MARK, Value, changed, check_round_trip,
    decoder::Decoder,
    encoder::{Encoder, Sink},
    items::ValueHash,
    round_trip,
    stream::{Blocks, Stream},
    tokens::Tokens,
};
use crate::{
    entry::SnapshotView,
    state_machine::{StateMachineError, budget::spend},
};

/// Up to this size, a snapshot is simply buffered.
pub(crate) const SMALL_BYTES: usize = 1 << 20;

/// glibc maps an allocation above 32 MiB separately, so freeing it returns the memory to the system.
const PIECE_BYTES: usize = 33 << 20;

/// For each type of state, whether any of its snapshots in this process has contained a `Some(None)`. This is
/// global because `check_snapshot` receives nothing but the bytes, whose format has no place for it.
static HAS_SOMES: Mutex<BTreeMap<TypeId, bool>> = Mutex::new(BTreeMap::new());

/// Encodes the state immediately. The view frees the bytes while it writes them.
pub(crate) fn capture<T: Serialize + 'static>(state: &T) -> SnapshotView {
    capture_value(TypeId::of::<T>(), &|encoder| encoder.encode(state))
}

fn capture_value(id: TypeId, state: Value<'_>) -> SnapshotView {
    let (mut pieces, mut last) = (Vec::new(), STATE_MARK.to_vec());
    let encoded = encode_for_check(id, state, &mut |bytes| {
        if last.len() + bytes.len() > last.capacity().max(SMALL_BYTES) {
            pieces.push(std::mem::replace(&mut last, Vec::with_capacity(PIECE_BYTES.max(bytes.len()))));
        }
        last.extend_from_slice(bytes);
        Ok(())
    });
    last.shrink_to_fit();
    pieces.push(last);
    Box::new(move |writer| {
        encoded?;
        pieces.into_iter().try_for_each(|piece| writer.write_all(&piece))
    })
}

/// Encodes the state directly into the writer.
pub(crate) fn write<T: Serialize + 'static>(state: &T, writer: &mut dyn Write) -> io::Result<()> {
    write_value(TypeId::of::<T>(), &|encoder| encoder.encode(state), writer)
}

fn write_value(id: TypeId, state: Value<'_>, writer: &mut dyn Write) -> io::Result<()> {
    // The check starts with the first bytes, and must already know about `Some(None)`.
    encode_for_check(id, state, &mut |_| Ok(()))?;
    writer.write_all(&STATE_MARK)?;
    let mut failure = None;
    let encoded = encode(state, &mut |bytes| {
        writer.write_all(bytes).map_err(|error| Error::custom(failure.insert(error)))
    });
    failure.map_or(encoded.map(drop).map_err(invalid), Err)
}

fn encode_for_check(id: TypeId, state: Value<'_>, sink: Sink<'_>) -> io::Result<()> {
    let somes = encode(state, sink).map_err(invalid)?;
    *HAS_SOMES.lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_default() |= somes > 0;
    Ok(())
}

/// Returns the number of `Some`s around nulls.
fn encode(state: Value<'_>, sink: Sink<'_>) -> Result<u64, Error> {
    // An earlier shard may have exhausted the budget.
    spend(0)?;
    let mut encoder = state(Encoder::new(DEPTH_MAX).with_sink(sink))?;
    encoder.drain()?;
    Ok(encoder.somes)
}

fn invalid(error: Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Fails unless a snapshot of this build restores a state with the same encoding.
pub(crate) fn check<T: Serialize + DeserializeOwned + 'static>(
    reader: &mut dyn Read,
) -> Result<(), StateMachineError> {
    check_with(TypeId::of::<T>(), reader, round_trip::<T>, |reader| decode::<T>(reader, true).map(drop))
}

fn check_with(
    id: TypeId,
    reader: &mut dyn Read,
    round_trip: RoundTrip,
    in_one_pass: fn(&mut dyn Read) -> Result<(), StateMachineError>,
) -> Result<(), StateMachineError> {
    let streams = HAS_SOMES.lock().unwrap_or_else(PoisonError::into_inner).get(&id) == Some(&false);
    let (limit, mut bytes) = (if streams { SMALL_BYTES as u64 } else { u64::MAX }, Vec::new());
    if reader.take(limit).read_to_end(&mut bytes)? as u64 == limit {
        return in_one_pass(&mut bytes.as_slice().chain(reader));
    }
    Ok(check_round_trip(round_trip, &bytes, &bytes)?)
}

/// Returns the same state as [`decode_state`](super::decode_state), or fails.
pub(crate) fn restore<T: Serialize + DeserializeOwned>(
    reader: &mut dyn Read,
) -> Result<T, StateMachineError> {
    decode(reader, false)
}

/// Compares the state with the input if `is_check` is set, or if the type may have lost a part of the input.
fn decode<T: Serialize + DeserializeOwned>(
    reader: &mut dyn Read,
    is_check: bool,
) -> Result<T, StateMachineError> {
    let mut state = None;
    let input = read_with(reader, &mut |decoder| {
        state = Some(T::deserialize(decoder)?);
        Ok(())
    })?;
    let state = state.expect("decoding has succeeded");
    input.compare(&|encoder| encoder.encode(&state), is_check)?;
    Ok(state)
}

/// What remains of the bytes of a decoded state.
struct Input {
    hash: u64,
    somes: u64,
    may_ignore: bool,
}

fn read_with(
    reader: &mut dyn Read,
    decode: &mut dyn FnMut(&mut Decoder<'_>) -> Result<(), Error>,
) -> Result<Input, StateMachineError> {
    let mut blocks = Blocks::default();
    let mut decoder = Decoder::new(&[], DEPTH_MAX, false);
    decoder.stream = Some(Box::new(Stream::new(reader, &mut blocks)));
    let decoded = decode(&mut decoder);
    let hash = decoder.stream.expect("the decoder keeps its stream").finish(decoded)?;
    Ok(Input { hash, somes: decoder.somes, may_ignore: decoder.may_ignore })
}

impl Input {
    fn compare(self, state: Value<'_>, is_check: bool) -> Result<(), StateMachineError> {
        let needs_hash = is_check || self.may_ignore;
        if !needs_hash && self.somes == 0 {
            return Ok(());
        }
        let mut hash = ValueHash::default();
        let somes = encode(state, &mut |bytes| {
            let mut tokens = Tokens(bytes);
            while needs_hash && !tokens.0.is_empty() {
                hash.take(&mut tokens)?;
            }
            Ok(())
        })?;
        if somes != self.somes || (needs_hash && hash.result != Some(self.hash)) {
            return Err(changed().into());
        }
        Ok(())
    }
}
