//! Compares two encodings of a value. The order of their items does not matter, because that of a hash map
//! changes whenever it is decoded.

use std::{
    collections::{HashMap, hash_map::Entry},
    hash::{DefaultHasher, Hash, Hasher},
};

use super::{
    DEPTH_MAX, Error,
    encoder::Encoder,
    tokens::{Token, Tokens},
};

/// Decides from the name and the value of a field whether a build may ignore it.
pub(super) type Ignorable<'a> = &'a dyn Fn(&str, Tokens<'_>) -> bool;

/// Returns whether both contain the same names and values, each equally often.
pub(super) fn are_equal(first: &[u8], second: &[u8]) -> bool {
    let sum = |bytes: &[u8]| {
        let mut sum: u64 = 0;
        let add = |item: Item<'_>| sum = sum.wrapping_add(item.id());
        visit_all(bytes, &|_, _| false, add).ok().map(|()| sum)
    };
    first == second || sum(first).is_some_and(|first| Some(first) == sum(second))
}

/// Fails if a field in `input` is missing in `again` together with one of its values, or has moved into or
/// out of a flattened map.
///
/// A field with an `alias` loses only its name, and a field that is normalized only its value.
pub(super) fn check_complete(input: &[u8], again: &Encoder, ignorable: Ignorable<'_>) -> Result<(), Error> {
    if are_equal(input, &again.bytes) {
        return Ok(());
    }
    // The writer may not have had the `skip_serializing_if` of this build.
    let ignorable: Ignorable<'_> =
        &|name, value| ignorable(name, value) || (value.next_is_empty() && again.skipped.contains(name));
    // How much more often each item occurs in `input`.
    let mut missing: HashMap<u64, u64> = HashMap::new();
    visit_all(input, ignorable, |item| *missing.entry(item.id()).or_default() += 1)?;
    let mut moved: Option<&str> = None;
    visit_all(&again.bytes, ignorable, |item| match missing.entry(item.id()) {
        Entry::Occupied(mut entry) if *entry.get() > 1 => *entry.get_mut() -= 1,
        Entry::Occupied(entry) => _ = entry.remove(),
        Entry::Vacant(_) => {
            if let Item::FlattenedKey(key) = item {
                moved = Some(key);
            }
        }
    })?;

    let mut lost: Option<&str> = None;
    walk(&mut Tokens(input), None, 0, ignorable, &mut |field, item| {
        match item {
            _ if !missing.contains_key(&item.id()) => {}
            Item::Name(name) => return field.or(Some(name)),
            Item::FlattenedKey(key) => moved = Some(key),
            Item::Value(_) => lost = lost.or(field),
        }
        field
    })?;
    match (lost, moved) {
        (Some(name), _) => Err(Error::new(format_args!("this build does not have the field {name:.80?}"))),
        (_, Some(name)) => Err(Error::new(format_args!(
            "{name:.80?} is a field in one build, and a key of a flattened map in the other"
        ))),
        _ => Ok(()),
    }
}

#[derive(Clone, Copy, Hash)]
enum Item<'a> {
    Name(&'a str),
    /// Precedes the name.
    FlattenedKey(&'a str),
    Value(Token<'a>),
}

impl Item<'_> {
    fn id(self) -> u64 {
        let mut hasher: DefaultHasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

fn visit_all<'a>(
    bytes: &'a [u8],
    ignorable: Ignorable<'_>,
    mut visit: impl FnMut(Item<'a>),
) -> Result<(), Error> {
    walk(&mut Tokens(bytes), (), 0, ignorable, &mut |(), item| visit(item))
}

/// Visits the items of the next value. What `visit` returns for a name is the context of that field's items.
fn walk<'a, C: Copy>(
    tokens: &mut Tokens<'a>,
    context: C,
    depth: usize,
    ignorable: Ignorable<'_>,
    visit: &mut impl FnMut(C, Item<'a>) -> C,
) -> Result<(), Error> {
    if depth > DEPTH_MAX {
        return Err(Error::too_deep(DEPTH_MAX));
    }
    let (count, is_map): (usize, bool) = match tokens.next()? {
        Token::Array(count @ 1..) => (count, false),
        Token::Map(count @ 1..) => (count, true),
        token => {
            visit(context, Item::Value(token));
            return Ok(());
        }
    };
    if is_map {
        // The map itself is data, even if a build may ignore each of its entries.
        visit(context, Item::Value(Token::Map(0)));
    }
    for _ in 0..count {
        let mut inner: C = context;
        if is_map && let Token::Str(name) = tokens.peek()? {
            if tokens.next_is_flattened_key() {
                visit(context, Item::FlattenedKey(name));
            }
            tokens.next()?;
            if ignorable(name, *tokens) {
                tokens.next()?;
                continue;
            }
            inner = visit(context, Item::Name(name));
        } else if is_map {
            walk(tokens, context, depth + 1, ignorable, visit)?;
        }
        walk(tokens, inner, depth + 1, ignorable, visit)?;
    }
    Ok(())
}
