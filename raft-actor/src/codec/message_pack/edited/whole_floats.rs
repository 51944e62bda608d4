//! Table tools and some clients spell an integer as `2.0`. serde refuses that.
//!
//! A type such as `serde_json::Value` tells 2 from 2.0, so a number changes only where the type needs that.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use rmp::{Marker, encode};

use crate::codec::message_pack::{
    DEPTH_MAX, Error, Fault,
    decoder::Decoder,
    read_with,
    tokens::{Token, Tokens},
};

/// Each trial decodes the whole value.
const TRIALS_MAX: usize = 64;

/// The marker and the bits of an `F64`, and equally of an `I64`.
const FLOAT_BYTES: usize = 9;

type Decode<'a> = &'a dyn Fn(&mut Decoder<'_>) -> Result<(), Error>;

/// Repeats `read` with integers for the whole floats that `decode` refuses. Returns `None` if there are none.
pub(super) fn read_again<T>(
    bytes: &[u8],
    decode: Decode<'_>,
    read: impl FnOnce(&[u8]) -> Result<T, Fault>,
) -> Option<Result<T, Fault>> {
    let (mut changed, mut copied) = (Vec::new(), 0);
    // The end of each integer in `changed`, and in `bytes`.
    let mut ends: Vec<(usize, usize)> = Vec::new();
    for offset in refused_floats(bytes, decode)? {
        changed.extend(&bytes[copied..offset]);
        // Only the shortest form reveals a repeated key.
        encode::write_sint(&mut changed, Tokens(&bytes[offset..]).peek().ok()?.whole_float()?).ok()?;
        copied = offset + FLOAT_BYTES;
        ends.push((changed.len(), copied));
    }
    ends.first()?;
    changed.extend(&bytes[copied..]);
    Some(read(&changed).map_err(|mut fault| {
        let before = ends.iter().rfind(|(end, _)| *end <= fault.offset);
        fault.offset += before.map_or(0, |(end, original)| original - end);
        fault
    }))
}

/// Returns their offsets.
fn refused_floats(bytes: &[u8], decode: Decode<'_>) -> Option<BTreeSet<usize>> {
    let taken_as_integers = |bytes: &[u8]| {
        let mut taken: Vec<usize> = Vec::new();
        let read = read_with(bytes, DEPTH_MAX, &mut |decoder| {
            decoder.whole_floats = Some(Vec::new());
            decode(decoder).map(|()| taken = decoder.whole_floats.take().unwrap_or_default())
        });
        read.ok().map(|_| BTreeSet::from_iter(taken.into_iter().map(|left| bytes.len() - left)))
    };
    taken_as_integers(bytes).or_else(|| {
        let (mut tokens, mut changed, mut name) = (Tokens(bytes), bytes.to_vec(), "");
        let mut groups: BTreeMap<&str, Vec<Range<usize>>> = BTreeMap::new();
        while let (start, Ok(token)) = (bytes.len() - tokens.0.len(), tokens.next()) {
            if let Token::Str(text) = token {
                name = text;
            } else if let Some(integer) = token.whole_float() {
                changed[start] = Marker::I64.to_u8();
                changed[start + 1..start + FLOAT_BYTES].copy_from_slice(&integer.to_be_bytes());
                groups.entry(name).or_default().push(start..start + FLOAT_BYTES);
            }
        }
        let offsets = Vec::from_iter(groups.values().flatten().map(|float| float.start));
        let decodes = |bytes: &[u8]| taken_as_integers(bytes).is_some();
        let changed = Token::restore_floats(bytes, changed, groups.into_values().collect(), &decodes)?;
        let needed = offsets.into_iter().filter(|offset| changed[*offset] != bytes[*offset]);
        Some(needed.chain(taken_as_integers(&changed).into_iter().flatten()).collect())
    })
}

impl Token<'_> {
    /// Bisects for the whole floats of `original` that can stay, in any format. `changed` has an integer of
    /// the same length in each place of the `groups`, which have one name each. Returns `None` without
    /// groups.
    ///
    /// serde builds tagged enums and flattened fields from a copy, so only a trial shows what they need.
    pub fn restore_floats(
        original: &[u8],
        mut changed: Vec<u8>,
        mut groups: Vec<Vec<Range<usize>>>,
        decodes: &dyn Fn(&[u8]) -> bool,
    ) -> Option<Vec<u8>> {
        groups.first()?;
        // In a long list, the numbers of one field stay together.
        if groups.iter().flatten().count() <= TRIALS_MAX / 2 {
            groups = groups.into_iter().flatten().map(|place| vec![place]).collect();
        }
        let mut trials = VecDeque::from_iter(decodes(&changed).then_some(&groups[..]));
        for _ in 0..TRIALS_MAX {
            let Some(trial) = trials.pop_front() else { break };
            let mut restored = changed.clone();
            trial.iter().flatten().for_each(|it| restored[it.clone()].copy_from_slice(&original[it.clone()]));
            if decodes(&restored) {
                changed = restored;
            } else if trial.len() > 1 {
                trials.extend(trial.chunks(trial.len().div_ceil(2)));
            }
        }
        Some(changed)
    }
}
