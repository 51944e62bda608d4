//! Finds a field that this build ignores.
//!
//! serde buffers the fields of tagged enums and of `flatten`, and drops unknown ones silently. So the decoded
//! value is encoded again, and every value that does not come back under its name is a suspect. Aliases,
//! skipped fields and conversions have suspects, too. A suspect is ignored if nonsense in its place changes
//! nothing.

use std::{
    collections::{HashMap, HashSet},
    panic::{AssertUnwindSafe, catch_unwind},
};

use super::{
    DEPTH_MAX, Error, Fault, RoundTrip, Value, check_round_trip,
    encoder::Encoder,
    items::{Ignorable, Item, Place, Walk, are_equal, hash, take_value},
    tokens::{Token, Tokens},
};

/// `[{"?": "?"}, "?"]`. A type either refuses this value, or keeps a trace of it.
const NONSENSE: &[u8] = b"\x92\x81\xA1?\xA1?\xA1?";

/// Each trial decodes the whole value again.
const TRIALS_MAX: usize = 128;

/// The entries of a collection are mostly alike, so a few of them stand for all.
const TRIALS_PER_SHAPE: usize = 8;

/// Suspects that look alike can still have different types, as in a tuple. Their trials decode about this
/// much.
const ALIKE_BYTES: usize = 16 << 20;

/// How much more often each item occurs in the input than in the value that is encoded again.
type Surplus = HashMap<u64, i64>;

/// A name, and the tokens that begin with its value.
type Suspect<'a> = (&'a str, Tokens<'a>);

/// Fails if `value`, which was decoded from `input`, lacks a field of it. Otherwise, returns a name that has
/// moved into or out of a flattened map.
pub(super) fn check_complete<'a>(
    input: &'a [u8],
    value: Value<'_>,
    round_trip: RoundTrip,
    ignorable: Ignorable<'_>,
) -> Result<Option<&'a str>, Fault> {
    let again: Vec<u8> = value(Encoder::new(DEPTH_MAX))?.bytes;
    if are_equal(input, &again) {
        return Ok(None);
    }
    let (mut surplus, no_keys): (Surplus, HashSet<u64>) = Default::default();
    count(&mut surplus, &Walk { ignorable, data_keys: &no_keys }, input, 1)?;
    count(&mut surplus, &Walk { ignorable, data_keys: &no_keys }, &again, -1)?;
    let data_keys: Option<HashSet<u64>> = match surplus.values().any(|count| *count > 0) {
        true => value(Encoder::new(DEPTH_MAX).noting_data_keys())?.data_keys,
        false => None,
    };
    let walk = Walk { ignorable, data_keys: &data_keys.unwrap_or_default() };
    let (suspects, moved): (Vec<Suspect<'_>>, Option<&str>) = find_suspects(&walk, input, &surplus)?;

    for (name, mut tokens) in suspects {
        let before: &[u8] = &input[..input.len() - tokens.0.len()];
        take_value(&mut tokens, 0)?;
        let changed: Vec<u8> = [before, NONSENSE, tokens.0].concat();
        if let Ok(Ok(())) = catch_unwind(AssertUnwindSafe(|| check_round_trip(round_trip, &changed, &again)))
        {
            let message = format_args!("this build does not have the field {name:.80?}");
            return Err(Fault::at(input, before.len(), message));
        }
    }
    Ok(moved)
}

/// The items in a map or list count by themselves, so its length does not.
fn value_id(place: Place<'_>, tokens: Tokens<'_>) -> u64 {
    let token: Option<Token<'_>> = tokens.peek().ok().map(|token| match token {
        Token::Array(_) => Token::Array(0),
        Token::Map(_) => Token::Map(0),
        token => token,
    });
    hash((place.name, token))
}

fn count(surplus: &mut Surplus, walk: &Walk<'_>, bytes: &[u8], amount: i64) -> Result<(), Error> {
    let mut add = |id: u64| {
        let count: &mut i64 = surplus.entry(id).or_default();
        *count += amount;
        if *count == 0 {
            surplus.remove(&id);
        }
    };
    walk.all(bytes, |place, item| match item {
        Item::Value(tokens) => add(value_id(place, tokens)),
        // An alias changes the path, but not the name.
        Item::Key { name, is_flattened: true } => [place.path, hash(name)].into_iter().for_each(&mut add),
        Item::Key { .. } => {}
    })
}

/// Returns the suspects to try, and a name that has moved into or out of a flattened map.
fn find_suspects<'a>(
    walk: &Walk<'_>,
    input: &'a [u8],
    surplus: &Surplus,
) -> Result<(Vec<Suspect<'a>>, Option<&'a str>), Error> {
    let surplus = |id: u64| surplus.get(&id).copied().unwrap_or_default();
    let mut chosen: HashMap<u64, Vec<u64>> = HashMap::new();
    // The first suspect of every shape comes before the second of any.
    let mut rounds: [Vec<Suspect<'a>>; TRIALS_PER_SHAPE] = Default::default();
    let mut others: Vec<Suspect<'a>> = Vec::new();
    let others_max: usize = (ALIKE_BYTES / input.len()).clamp(TRIALS_PER_SHAPE, TRIALS_MAX);
    let mut moved: Option<&'a str> = None;
    walk.all(input, |place, item| match (item, place.name) {
        (Item::Key { name, is_flattened: true }, _) if surplus(hash(name)) > 0 => moved = Some(name),
        (Item::Key { name, is_flattened: false }, _) if surplus(place.path) < 0 => moved = Some(name),
        (Item::Value(tokens), Some(name))
            if rounds[0].len() < TRIALS_MAX && surplus(value_id(place, tokens)) > 0 =>
        {
            let (alike, id) = (chosen.entry(place.shape).or_default(), hash((name, place.tag)));
            if alike.len() < TRIALS_PER_SHAPE && !alike.contains(&id) {
                rounds[alike.len()].push((name, tokens));
                alike.push(id);
            } else if others.len() < others_max {
                others.push((name, tokens));
            }
        }
        _ => {}
    })?;
    Ok((rounds.into_iter().flatten().chain(others).take(TRIALS_MAX).collect(), moved))
}
