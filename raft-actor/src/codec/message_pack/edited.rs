//! Values on their way to a text file and back. A person may have edited them in between.

mod whole_floats;

use std::collections::HashSet;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    DEPTH_MAX, Fault, MARK, STATE_MARK, decode_state,
    encoder::Encoder,
    fields::check_complete,
    items::{are_equal, take_value},
    losses::check_kept,
    read, round_trip,
    tokens::{Token, Tokens},
};
use crate::codec::{comparison::check_unchanged, encoding::Encoding};

/// Where the bytes for [`recode`] come from.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// A row of the store.
    Row,
    /// An output in a session of a state machine with this encoding.
    Output(Encoding),
    /// A text file.
    Text,
}

/// [`recode`] for one type.
pub type Recode = fn(&[u8], Origin) -> Result<Vec<u8>, Fault>;

/// Decodes a value, and encodes it as this build does, without a mark. It sorts hash maps and hash sets.
pub fn recode<T: Serialize + DeserializeOwned>(bytes: &[u8], origin: Origin) -> Result<Vec<u8>, Fault> {
    let value: T = match origin {
        Origin::Row => decode_state(bytes)?,
        Origin::Output(encoding) => encoding.decode(bytes).map_err(|error| Fault::at(&[], 0, error))?,
        Origin::Text => decode_edited(bytes)?,
    };
    Ok(Encoder::new(DEPTH_MAX).sorting().encode(&value)?.bytes)
}

/// Does the same for the store. An imported row must decode to the value in its text.
pub fn recode_row<T: PartialEq + Serialize + DeserializeOwned>(
    bytes: &[u8],
    origin: Origin,
) -> Result<Vec<u8>, Fault> {
    let Origin::Text = origin else { return recode::<T>(bytes, origin) };
    let value: T = decode_edited(bytes)?;
    let row = Encoder::new(DEPTH_MAX).sorting().encode(&value)?.bytes;
    check_unchanged(&value, &decode_state(&row)?)?;
    Ok(row)
}

/// Fails for any field that `T` does not have or keep. Text does not mark the keys of a flattened map.
/// An integer may be a whole float.
pub fn decode_edited<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Fault> {
    decode_strictly(bytes).or_else(|fault| {
        let again =
            whole_floats::read_again(bytes, &|decoder| T::deserialize(decoder).map(drop), decode_strictly);
        again.unwrap_or(Err(fault))
    })
}

fn decode_strictly<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Fault> {
    let (value, read) = read::<T>(bytes, DEPTH_MAX)?;
    if read.may_ignore {
        check_complete(read.bytes, &|encoder| encoder.encode(&value), round_trip::<T>, &|_, _| false)?;
    }
    check_kept(read.bytes, &|encoder| encoder.encode(&value))?;
    Ok(value)
}

/// Encodes a value so that exactly its sequences and maps have headers of five bytes.
pub(crate) fn encode_marking_collections<T: Serialize>(value: &T) -> Result<Vec<u8>, Fault> {
    Ok(Encoder::new(DEPTH_MAX).marking_collections().sorting().encode(value)?.bytes)
}

/// Returns an output as a session stores it.
pub fn with_mark(value: &[u8]) -> Vec<u8> {
    [value, &MARK].concat()
}

/// Returns the value in a command or an output, unless that has another encoding.
pub fn without_mark(bytes: &[u8]) -> Option<&[u8]> {
    Tokens(bytes.strip_suffix(&MARK)?).value().ok()
}

/// Returns whether a snapshot is that of `SerdeMachine`, and not in a format of the application.
pub fn is_serde_snapshot(bytes: &[u8]) -> bool {
    bytes.starts_with(&STATE_MARK)
}

/// Returns the offset of a part of `first` that `second` lacks. The order of items does not count.
pub fn difference(first: &[u8], second: &[u8]) -> Option<usize> {
    if are_equal(first, second) {
        return None;
    }
    let (mut ours, mut theirs) = (Tokens(first), Tokens(second));
    while let Some(pair) = differing_item(ours, theirs) {
        (ours, theirs) = pair;
    }
    Some(first.len() - ours.0.len())
}

/// Returns an item of `ours` that has changed, and the item of `theirs` with the same key or position.
fn differing_item<'a>(ours: Tokens<'a>, theirs: Tokens<'a>) -> Option<(Tokens<'a>, Tokens<'a>)> {
    let (ours, theirs) = (items(ours)?, items(theirs)?);
    let known: HashSet<(Option<u64>, u64)> = theirs.iter().map(|(key, hash, _)| (*key, *hash)).collect();
    let position = ours.iter().position(|(key, hash, _)| !known.contains(&(*key, *hash)))?;
    let (key, _, item) = ours[position];
    let other = if key.is_some() { theirs.iter().find(|it| it.0 == key) } else { theirs.get(position) };
    Some((item, other.map_or(Tokens(&[]), |it| it.2)))
}

/// Returns the hashes of the key and the value of each item, and the start of the value.
fn items(mut tokens: Tokens<'_>) -> Option<Vec<(Option<u64>, u64, Tokens<'_>)>> {
    let header @ (Token::Array(count) | Token::Map(count)) = tokens.next().ok()? else { return None };
    let item = |_| {
        let key = matches!(header, Token::Map(_)).then(|| take_value(&mut tokens, 0)).transpose().ok()?;
        let start = tokens;
        Some((key, take_value(&mut tokens, 0).ok()?, start))
    };
    (0..count).map(item).collect()
}
