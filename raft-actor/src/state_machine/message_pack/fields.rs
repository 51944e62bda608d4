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

/// Returns the name of a field in `input` that is missing in `again`, together with one of its values.
///
/// A field with an `alias` loses only its name, and a field that is normalized only its value.
pub(super) fn first_lost<'a>(
    input: &'a [u8],
    again: &Encoder,
    ignorable: Ignorable<'_>,
) -> Result<Option<&'a str>, Error> {
    if are_equal(input, &again.bytes) {
        return Ok(None);
    }
    // The writer may not have had the `skip_serializing_if` of this build.
    let ignorable: Ignorable<'_> =
        &|name, value| ignorable(name, value) || (value.next_is_empty() && again.skipped.contains(name));
    // How much more often each item occurs in `input`.
    let mut missing: HashMap<u64, u64> = HashMap::new();
    visit_all(input, ignorable, |item| *missing.entry(item.id()).or_default() += 1)?;
    visit_all(&again.bytes, ignorable, |item| match missing.entry(item.id()) {
        Entry::Occupied(mut entry) if *entry.get() > 1 => *entry.get_mut() -= 1,
        Entry::Occupied(entry) => _ = entry.remove(),
        Entry::Vacant(_) => {}
    })?;

    let mut lost: Option<&'a str> = None;
    walk(&mut Tokens(input), None, 0, ignorable, &mut |field, item| {
        match item {
            _ if !missing.contains_key(&item.id()) => {}
            Item::Name(name) => return field.or(Some(name)),
            Item::Value(_) => lost = lost.or(field),
        }
        field
    })?;
    Ok(lost)
}

#[derive(Clone, Copy, Hash)]
enum Item<'a> {
    Name(&'a str),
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
    let mut ignored: usize = 0;
    for _ in 0..count {
        let mut inner: C = context;
        if is_map && let Token::Str(name) = tokens.peek()? {
            tokens.next()?;
            if ignorable(name, *tokens) {
                ignored += 1;
                tokens.next()?;
                continue;
            }
            inner = visit(context, Item::Name(name));
        } else if is_map {
            walk(tokens, context, depth + 1, ignorable, visit)?;
        }
        walk(tokens, inner, depth + 1, ignorable, visit)?;
    }
    if ignored == count {
        // The map itself is data, even if a build may ignore each of its entries.
        visit(context, Item::Value(Token::Map(0)));
    }
    Ok(())
}
