//! MessagePack that preserves everything that a value serializes, and never drops a field unnoticed.
//!
//! The serde layer is our own, because the libraries for self-describing formats read `Some(None)` back as
//! `None`. `raft-storage-file/FORMAT.md` describes the format.

mod decoder;
pub(crate) mod edited;
mod encoder;
mod fault;
mod fields;
mod fingerprint;
mod items;
mod losses;
mod result;
mod scratch;
pub(crate) mod snapshot;
mod stream;
mod text;
pub(crate) mod tokens;

use bytes::Bytes;
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, Error as _, value::Error},
};

use self::{decoder::Decoder, encoder::Encoder, items::Ignorable};
pub use self::{fault::Fault, text::command_text};
pub(crate) use self::{fingerprint::fingerprint, result::result_hash};
use super::comparison::check_equal;

/// Tells these bytes from those of other encodings. The last byte is the version of the format.
///
/// It ends a value, so that it also ends a log entry whose wrappers have put their headers first.
const MARK: [u8; 8] = *b"\xC1msgpk\xC1\x01";

/// Begins a snapshot. It is as long as [`MARK`].
pub(crate) const STATE_MARK: [u8; 8] = *b"\xC1state\xC1\x01";

/// Deeper values could overflow the stack of a thread.
const DEPTH_MAX: usize = 400;

/// A state can nest the values of commands, and must still fit into a snapshot.
const REQUEST_DEPTH_MAX: usize = 256;

/// Limits the work that [`encode_request`] spends on finding default values.
const TRIALS_MAX: usize = 32;

/// How many bytes a snapshot reads or writes at a time.
const WINDOW_BYTES: usize = 64 << 10;

fn too_deep(limit: usize) -> Error {
    Error::custom(format_args!("the value is nested more than {limit} levels deep"))
}

/// Returns whether any version of this format has written `bytes`.
pub(super) fn is_marked(bytes: &[u8]) -> bool {
    bytes.split_last().is_some_and(|(_, rest)| rest.ends_with(&MARK[..7]))
}

pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    Ok(scratch::finish(Encoder::on_scratch(DEPTH_MAX).encode(value)?.bytes, &MARK))
}

/// Does the same as [`encode`]. Every replica stores each output, and many are `()` or `None`, which need no
/// allocation.
pub(super) fn encode_output<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, Error> {
    Ok(finish_output(Encoder::on_scratch(DEPTH_MAX).encode(value)?.bytes))
}

fn finish_output(bytes: Vec<u8>) -> Bytes {
    const MARKED_NULL: &[u8] = b"\xC0\xC1msgpk\xC1\x01";
    if MARKED_NULL.strip_suffix(&MARK) != Some(&bytes) {
        return scratch::finish(bytes, &MARK).into();
    }
    scratch::give_back(bytes);
    Bytes::from_static(MARKED_NULL)
}

/// Ignores the fields that `T` does not have.
pub(crate) fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    Ok(read(without_mark(bytes)?, DEPTH_MAX).map_err(Error::custom)?.0)
}

/// Encodes a value, followed by the names of its empty fields that decode the same if they are missing. A
/// build without these fields loses nothing. So requests that don't use a new field work during an upgrade.
pub(crate) fn encode_request<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, Error> {
    finish_request(request_encoder().encode(value)?, round_trip::<T>)
}

/// Does the same, and also fails unless [`decode_request`] returns an equal value. That one decoding is also
/// the round trip.
pub(crate) fn encode_command<T: PartialEq + Serialize + DeserializeOwned>(
    value: &T,
) -> Result<Vec<u8>, Error> {
    finish_command(request_encoder().encode(value)?, round_trip::<T>, &|request| {
        let read: T = decode_request(request)?;
        check_equal(value, &read)?;
        Ok(Encoder::on_scratch(DEPTH_MAX).encode(&read)?.bytes)
    })
}

fn finish_command(
    mut encoded: Encoder<'_>,
    round_trip: RoundTrip,
    strict_round_trip: StrictRoundTrip<'_>,
) -> Result<Vec<u8>, Error> {
    let length = encoded.bytes.len();
    append_defaults(&mut encoded, round_trip)?;
    let request = scratch::finish(encoded.bytes, &MARK);
    check_encodings(&request[..length], strict_round_trip(&request)?)?;
    Ok(request)
}

/// Returns whether [`encode_request`] would return `request`, from which `value` was decoded. That decoding
/// is then the round trip.
pub(crate) fn reproduces<T: Serialize + DeserializeOwned>(value: &T, request: &[u8]) -> bool {
    let Some(request) = request.strip_suffix(&MARK) else { return false };
    request_encoder().encode(value).is_ok_and(|encoded| equals_request(encoded, round_trip::<T>, request))
}

fn equals_request(mut encoded: Encoder<'_>, round_trip: RoundTrip, request: &[u8]) -> bool {
    let is_equal = request.starts_with(&encoded.bytes)
        && append_defaults(&mut encoded, round_trip).is_ok()
        && encoded.bytes == request;
    scratch::give_back(encoded.bytes);
    is_equal
}

fn request_encoder() -> Encoder<'static> {
    Encoder::on_scratch(REQUEST_DEPTH_MAX).noting_empty_fields()
}

fn finish_request(mut encoded: Encoder<'_>, round_trip: RoundTrip) -> Result<Vec<u8>, Error> {
    check_round_trip(round_trip, &encoded.bytes, &encoded.bytes)?;
    append_defaults(&mut encoded, round_trip)?;
    Ok(scratch::finish(encoded.bytes, &MARK))
}

fn append_defaults(encoded: &mut Encoder<'_>, round_trip: RoundTrip) -> Result<(), Error> {
    let Encoder { bytes, empty_fields, .. } = encoded;
    let mut defaults: Vec<String> = Vec::new();
    for (name, places) in empty_fields.take().unwrap_or_default().into_iter().take(TRIALS_MAX) {
        // Under a name that no type has, the field counts as missing.
        let mut hidden: Vec<u8> = bytes.clone();
        places.into_iter().for_each(|place| hidden[place].fill(0));
        if check_round_trip(round_trip, &hidden, bytes).is_ok() {
            defaults.push(name);
        }
    }
    if !defaults.is_empty() {
        bytes.extend(Encoder::new(1).encode(&defaults)?.bytes);
    }
    Ok(())
}

/// Fails if `T` does not have a field that the writer has used.
pub(crate) fn decode_request<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let (value, read) = read(without_mark(bytes)?, REQUEST_DEPTH_MAX).map_err(Error::custom)?;
    check_request(read, &|encoder| encoder.encode(&value), round_trip::<T>)?;
    Ok(value)
}

fn check_request(read: Read<'_>, value: Value<'_>, round_trip: RoundTrip) -> Result<(), Error> {
    let defaults: Vec<&str> = match read.may_ignore && !read.rest.is_empty() {
        true => Vec::deserialize(&mut Decoder::new(read.rest, 1, false))?,
        false => Vec::new(),
    };
    if defaults.len() > TRIALS_MAX {
        return Err(Error::custom("the request lists too many fields with default values"));
    }
    read.check_complete(value, round_trip, &|name, value| value.next_is_empty() && defaults.contains(&name))
}

/// Fails if `T` does not have a field that contains data.
pub(crate) fn decode_state<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let (state, read) = read(bytes, DEPTH_MAX).map_err(Error::custom)?;
    check_restored(read, &|encoder| encoder.encode(&state), round_trip::<T>)?;
    Ok(state)
}

fn check_restored(read: Read<'_>, value: Value<'_>, round_trip: RoundTrip) -> Result<(), Error> {
    if !read.rest.is_empty() {
        return Err(Error::custom(format_args!("{} unexpected bytes follow the state", read.rest.len())));
    }
    read.check_complete(value, round_trip, &|_, value| value.next_has_no_data())
}

/// Encodes a value. With this and [`RoundTrip`], the checks need no type parameter, so an application does
/// not compile them again for each of its types.
type Value<'a> = &'a dyn Fn(Encoder<'_>) -> Result<Encoder<'_>, Error>;

/// Decodes a value, and encodes it again.
type RoundTrip = fn(&[u8]) -> Result<Vec<u8>, Error>;

type StrictRoundTrip<'a> = &'a dyn Fn(&[u8]) -> Result<Vec<u8>, Error>;

fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    Ok(Encoder::on_scratch(DEPTH_MAX).encode(&read::<T>(bytes, DEPTH_MAX).map_err(Error::custom)?.0)?.bytes)
}

/// Fails unless `bytes` decode to a value whose encoding is `expected`, in any order. Different values can
/// have the same encoding, such as two `untagged` variants.
fn check_round_trip(round_trip: RoundTrip, bytes: &[u8], expected: &[u8]) -> Result<(), Error> {
    check_encodings(expected, round_trip(bytes)?)
}

fn check_encodings(expected: &[u8], again: Vec<u8>) -> Result<(), Error> {
    let is_equal = items::are_equal(expected, &again);
    scratch::give_back(again);
    if is_equal { Ok(()) } else { Err(changed()) }
}

/// The order of items does not count. Two values without an encoding count as the same.
pub(super) fn have_same_encoding<T: Serialize>(first: &T, second: &T) -> bool {
    items::are_equal(&encode(first).unwrap_or_default(), &encode(second).unwrap_or_default())
}

pub(super) fn changed() -> Error {
    Error::custom(
        "the value would come back as another one; wrap a cache in `Transient`, or check `skip`, `untagged`, \
         `flatten` and `deserialize_with`",
    )
}

fn without_mark(bytes: &[u8]) -> Result<&[u8], Error> {
    let unknown = || Error::custom("the value has an unknown version of the encoding; upgrade raft-actor");
    bytes.strip_suffix(&MARK).ok_or_else(unknown)
}

/// The bytes of a decoded value.
struct Read<'a> {
    bytes: &'a [u8],
    rest: &'a [u8],
    /// Whether the type may have ignored a part of the bytes.
    may_ignore: bool,
}

/// Decodes the first value in `bytes`.
///
/// A field with `deserialize_with` often reads `Some(None)` from a plain null, as JSON has it. So if such
/// values don't come back, this function tries that reading, too.
fn read<T: Serialize + DeserializeOwned>(bytes: &[u8], depth_max: usize) -> Result<(T, Read<'_>), Fault> {
    let mut value: Option<T> = None;
    let read = read_with(bytes, depth_max, &mut |decoder| {
        // The result of an earlier attempt can be large.
        value = None;
        let value = value.insert(T::deserialize(&mut *decoder)?);
        check_somes(decoder.somes, &|encoder| encoder.encode(value))
    })?;
    Ok((value.expect("the last attempt has succeeded"), read))
}

fn read_with<'a>(
    bytes: &'a [u8],
    depth_max: usize,
    decode: &mut dyn FnMut(&mut Decoder<'a>) -> Result<(), Error>,
) -> Result<Read<'a>, Fault> {
    let mut attempt = |is_flat: bool| {
        let mut decoder: Decoder<'_> = Decoder::new(bytes, depth_max, is_flat);
        let read = decode(&mut decoder).map(|()| {
            let (bytes, rest) = bytes.split_at(bytes.len() - decoder.rest().len());
            Read { bytes, rest, may_ignore: decoder.may_ignore }
        });
        let fault = |error| Fault::at(bytes, decoder.failed.map_or(0, |left| bytes.len() - left), error);
        (read.map_err(fault), decoder.somes > 0)
    };
    match attempt(false) {
        (Err(error), true) => attempt(true).0.map_err(|_| error),
        (read, _) => read,
    }
}

/// Fails unless the value has as many `Some`s around nulls as its bytes.
fn check_somes(somes: u64, value: Value<'_>) -> Result<(), Error> {
    if somes > 0 && value(Encoder::new(DEPTH_MAX))?.somes != somes {
        return Err(Error::custom(
            "a value such as `Some(None)` would come back as another one; if a field has \
             `deserialize_with`, give it a matching `serialize_with`",
        ));
    }
    Ok(())
}

impl Read<'_> {
    /// Fails if a field is lost.
    fn check_complete(
        self,
        value: Value<'_>,
        round_trip: RoundTrip,
        ignorable: Ignorable<'_>,
    ) -> Result<(), Error> {
        if !self.may_ignore {
            return Ok(());
        }
        let moved = fields::check_complete(self.bytes, value, round_trip, ignorable);
        moved.map_err(Error::custom)?.map_or(Ok(()), |name| {
            Err(Error::custom(format_args!(
                "{name:.80?} is a field in one build, and a key of a flattened map in the other; if this \
                 build has the field, go back to the previous one, and give the field another name"
            )))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Order {
        #[serde(deserialize_with = "even")]
        count: u8,
        note: Option<String>,
    }

    fn even<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
        Ok(u8::deserialize(deserializer)? & !1)
    }

    fn is_reproduced(request: &[u8]) -> bool {
        reproduces(&decode_request::<Order>(request).unwrap(), request)
    }

    #[test]
    fn only_the_bytes_that_a_node_would_log_skip_its_check() {
        let order = |count, note: Option<&str>| Order { count, note: note.map(str::to_owned) };
        assert!(is_reproduced(&encode_request(&order(2, None)).unwrap()));
        let plain = encode(&order(2, Some("gift"))).unwrap();
        assert!(is_reproduced(&plain));
        assert!(!is_reproduced(&encode(&order(3, Some("gift"))).unwrap()), "decoding changes the count");
        assert!(!is_reproduced(&encode(&order(2, None)).unwrap()), "the list of defaults is missing");
        let false_default = [without_mark(&plain).unwrap(), &encode(&["count"]).unwrap()].concat();
        assert!(!is_reproduced(&false_default));
    }
}
