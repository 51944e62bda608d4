//! Writes a state, and checks and restores it without keeping its whole encoding in memory.
//!
//! Two cases need the bytes more than once: the search for a lost field, and the second reading of
//! `Some(None)`. [`restore`] then fails, and the node opens the snapshot again. [`check`] has only one
//! attempt, but it loses no fields, and it learns about `Some(None)` from the encoder.

use std::{
    any::TypeId,
    borrow::Borrow,
    collections::BTreeMap,
    io::{self, Read, Write},
};

use parking_lot::Mutex;
use serde::{
    Serialize,
    de::{DeserializeOwned, Error as _},
};

use super::{
    DEPTH_MAX, Error, RoundTrip, STATE_MARK, Value, changed, check_round_trip,
    decoder::Decoder,
    encoder::{Encoder, Sink},
    items::ValueHash,
    read, round_trip,
    stream::{Blocks, Stream},
    tokens::Tokens,
};
use crate::{
    codec::{budget::spend, comparison::check_equal, guard::discard, own_check::OwnCheck},
    model::{entry::SnapshotView, error::causes::StateMachineError},
};

/// Up to this size, a snapshot is simply buffered.
pub(crate) const SMALL_BYTES: usize = 1 << 20;

/// glibc maps an allocation above 32 MiB separately, so freeing it returns the memory to the system.
const PIECE_BYTES: usize = 33 << 20;

/// For each type of state, whether any of its snapshots in this process has contained a `Some(None)`. This is
/// global because `check_snapshot` receives nothing but the bytes, whose format has no place for it.
static HAS_SOMES: Mutex<BTreeMap<TypeId, bool>> = Mutex::new(BTreeMap::new());

/// Does the work of [`check`] on a decoded copy of the state, and frees it.
type CheckCopy = Box<dyn FnOnce() -> Result<(), StateMachineError> + Send>;

/// Fails unless the input decodes to the state. The flag says whether that contains a `Some(None)`.
type Compare<'a> = &'a dyn Fn(&mut dyn Read, bool) -> Result<Option<CheckCopy>, StateMachineError>;

/// Encodes and compares the state immediately. The view frees the bytes while it writes them.
pub(crate) fn capture<T: PartialEq + Serialize + DeserializeOwned + Send + 'static>(
    state: &T,
) -> SnapshotView {
    capture_value(TypeId::of::<T>(), &|encoder| encoder.encode(state), &|it, somes| compare(state, it, somes))
}

fn capture_value(id: TypeId, state: Value<'_>, compare: Compare<'_>) -> SnapshotView {
    let own: Option<OwnCheck> = OwnCheck::take();
    let captured = encode_pieces(id, state).and_then(|(pieces, has_somes)| {
        let copy = compare(&mut Pieces::of(pieces.iter()), has_somes).map_err(unreadable)?;
        Ok((own.filter(|_| pieces.len() > 1).zip(copy), pieces))
    });
    Box::new(move |writer| {
        let (own, pieces) = captured?;
        check_copy(own)?;
        writer.write_all(&STATE_MARK)?;
        pieces.into_iter().try_for_each(|piece| writer.write_all(&piece))
    })
}

fn check_copy(own: Option<(OwnCheck, CheckCopy)>) -> io::Result<()> {
    own.map_or(Ok(()), |(own, check)| check().map(|()| own.pass()).map_err(unreadable))
}

/// Returns a view that compares the clone, and then encodes it directly into the writer.
pub(crate) fn of_clone<T: PartialEq + Serialize + DeserializeOwned + Send + 'static>(
    state: T,
) -> SnapshotView {
    let own: Option<OwnCheck> = OwnCheck::take();
    Box::new(move |writer| {
        let compare: Compare<'_> = &|input, has_somes| compare(&state, input, has_somes);
        write_value(TypeId::of::<T>(), &|encoder| encoder.encode(&state), compare, own, writer)
    })
}

fn write_value(
    id: TypeId,
    state: Value<'_>,
    compare: Compare<'_>,
    own: Option<OwnCheck>,
    writer: &mut dyn Write,
) -> io::Result<()> {
    // The second state takes the memory of the pieces that it has read.
    let (pieces, has_somes) = encode_pieces(id, state)?;
    let own: Option<OwnCheck> = own.filter(|_| pieces.len() > 1);
    check_copy(own.zip(compare(&mut Pieces::of(pieces.into_iter()), has_somes).map_err(unreadable)?))?;
    writer.write_all(&STATE_MARK)?;
    let mut failure = None;
    let encoded = encode(state, &mut |bytes| {
        writer.write_all(bytes).map_err(|error| Error::custom(failure.insert(error)))
    });
    failure.map_or(encoded.map(drop).map_err(invalid), Err)
}

/// Also returns whether the state contains a `Some(None)`, and notes that for [`check`].
fn encode_pieces(id: TypeId, state: Value<'_>) -> io::Result<(Vec<Vec<u8>>, bool)> {
    let (mut pieces, mut last) = (Vec::new(), Vec::new());
    let somes = encode(state, &mut |bytes| {
        if last.len() + bytes.len() > last.capacity().max(SMALL_BYTES) {
            pieces.push(std::mem::replace(&mut last, Vec::with_capacity(PIECE_BYTES.max(bytes.len()))));
        }
        last.extend_from_slice(bytes);
        Ok(())
    });
    let has_somes = somes.map_err(invalid)? > 0;
    *HAS_SOMES.lock().entry(id).or_default() |= has_somes;
    last.shrink_to_fit();
    pieces.push(last);
    Ok((pieces, has_somes))
}

/// Compares only the values. The result or [`check`] compares the encodings, while commands continue.
fn compare<T: PartialEq + Serialize + DeserializeOwned + Send + 'static>(
    state: &T,
    input: &mut dyn Read,
    has_somes: bool,
) -> Result<Option<CheckCopy>, StateMachineError> {
    let (restored, input): (T, Option<Input>) = if has_somes {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        (read(&bytes, DEPTH_MAX).map_err(Error::custom)?.0, None)
    } else {
        decode_stream(input).map(|(restored, input)| (restored, Some(input)))?
    };
    let copy = Copied(Some(restored));
    copy.0.iter().try_for_each(|restored| check_equal(state, restored))?;
    Ok(input.map(|input| -> CheckCopy { Box::new(move || copy.check(input)) }))
}

/// A copy of the state, whose `Drop` may panic.
struct Copied<T>(Option<T>);

impl<T: Serialize> Copied<T> {
    fn check(self, input: Input) -> Result<(), StateMachineError> {
        self.0.as_ref().map_or(Ok(()), |copy| input.compare(&|encoder| encoder.encode(copy), true))
    }
}

impl<T> Drop for Copied<T> {
    fn drop(&mut self) {
        discard(self.0.take());
    }
}

/// Reads the pieces of an encoded state, and drops each one at its end.
struct Pieces<I: Iterator> {
    rest: I,
    current: Option<I::Item>,
    position: usize,
}

impl<I: Iterator> Pieces<I> {
    fn of(mut rest: I) -> Pieces<I> {
        Pieces { current: rest.next(), rest, position: 0 }
    }
}

impl<I: Iterator<Item: Borrow<Vec<u8>>>> Read for Pieces<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // This tells the watchdog that the work advances.
        spend(0).map_err(invalid)?;
        while let Some(piece) = &self.current {
            let piece: &Vec<u8> = piece.borrow();
            if self.position < piece.len() {
                return (&piece[self.position..]).read(buffer).inspect(|count| self.position += count);
            }
            (self.current, self.position) = (self.rest.next(), 0);
        }
        Ok(0)
    }
}

fn unreadable(cause: StateMachineError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("cannot read the snapshot back: {cause}"))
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
    if OwnCheck::take().is_some_and(OwnCheck::has_passed) {
        return Ok(io::copy(reader, &mut io::sink()).map(drop)?);
    }
    let streams = HAS_SOMES.lock().get(&id) == Some(&false);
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
    let (state, input) = decode_stream::<T>(reader)?;
    input.compare(&|encoder| encoder.encode(&state), is_check)?;
    Ok(state)
}

fn decode_stream<T: DeserializeOwned>(reader: &mut dyn Read) -> Result<(T, Input), StateMachineError> {
    let mut state = None;
    let input = read_with(reader, &mut |decoder| {
        state = Some(T::deserialize(decoder)?);
        Ok(())
    })?;
    Ok((state.expect("decoding has succeeded"), input))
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
