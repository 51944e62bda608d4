//! Compares two encodings of a value. The order of their items does not matter, because that of a hash map
//! changes whenever it is decoded.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::{
    DEPTH_MAX, Error,
    tokens::{Token, Tokens},
};

/// The fields that a build may ignore.
#[derive(Clone, Copy)]
pub(super) enum Ignorable<'a> {
    /// Those with these names, if their value is empty. The writer has checked that this is their default.
    Named(&'a [&'a str]),
    /// Those whose value is a null, or an empty string or collection.
    WithoutData,
}

impl Ignorable<'_> {
    fn contains(self, name: &str, value: Token<'_>) -> bool {
        match self {
            Ignorable::Named(names) => value.is_empty() && names.contains(&name),
            Ignorable::WithoutData => value.has_no_data(),
        }
    }
}

/// Returns whether both contain the same names and values, each equally often.
pub(super) fn are_equal(first: &[u8], second: &[u8]) -> bool {
    let is_balanced = |balance: Balance| balance.0.iter().all(|count| *count == 0);
    first == second || Balance::of(first, second, Ignorable::Named(&[])).is_ok_and(is_balanced)
}

/// Returns the name of a field in `input` that is missing in `again`, together with one of its values.
///
/// A field with an `alias` loses only its name, and a field that is normalized only its value.
pub(super) fn first_lost<'a>(
    input: &'a [u8],
    again: &[u8],
    ignorable: Ignorable<'_>,
) -> Result<Option<&'a str>, Error> {
    if input == again {
        return Ok(None);
    }
    let mut balance: Balance = Balance::of(input, again, ignorable)?;
    let mut lost: Option<&'a str> = None;
    walk(&mut Tokens(input), &mut Vec::new(), ignorable, &mut |names, item| {
        if lost.is_none() && matches!(item, Item::Value(_)) && *balance.count(item) > 0 {
            lost = names.iter().flatten().copied().find(|name| *balance.count(Item::Name(name)) > 0);
        }
    })?;
    Ok(lost)
}

#[derive(Clone, Copy, Hash)]
enum Item<'a> {
    Name(&'a str),
    Value(Token<'a>),
}

/// How much more often each item occurs in the first encoding than in the second. Items share counters by
/// their hash, so the memory does not grow with the state. Items that occur in both cancel out exactly.
struct Balance(Vec<i64>);

impl Balance {
    fn of(first: &[u8], second: &[u8], ignorable: Ignorable<'_>) -> Result<Balance, Error> {
        let mut balance: Balance = Balance(vec![0; first.len().clamp(1 << 12, 1 << 18)]);
        for (bytes, sign) in [(first, 1), (second, -1)] {
            walk(&mut Tokens(bytes), &mut Vec::new(), ignorable, &mut |_, item| {
                *balance.count(item) += sign
            })?;
        }
        Ok(balance)
    }

    fn count(&mut self, item: Item<'_>) -> &mut i64 {
        let mut hasher: DefaultHasher = DefaultHasher::new();
        item.hash(&mut hasher);
        let counters: u64 = self.0.len() as u64;
        &mut self.0[(hasher.finish() % counters) as usize]
    }
}

/// Visits the items of the next value. `names` has one element for each collection around it.
fn walk<'a>(
    tokens: &mut Tokens<'a>,
    names: &mut Vec<Option<&'a str>>,
    ignorable: Ignorable<'_>,
    visit: &mut impl FnMut(&[Option<&'a str>], Item<'a>),
) -> Result<(), Error> {
    if names.len() > DEPTH_MAX {
        return Err(Error::too_deep(DEPTH_MAX));
    }
    let (count, is_map): (usize, bool) = match tokens.next()? {
        Token::Array(count @ 1..) => (count, false),
        Token::Map(count @ 1..) => (count, true),
        token => {
            visit(names, Item::Value(token));
            return Ok(());
        }
    };
    for _ in 0..count {
        let mut name: Option<&'a str> = None;
        if is_map && let Token::Str(key) = tokens.peek()? {
            tokens.next()?;
            if ignorable.contains(key, tokens.peek()?) {
                tokens.next()?;
                continue;
            }
            visit(names, Item::Name(key));
            name = Some(key);
        }
        names.push(name);
        if is_map && name.is_none() {
            walk(tokens, names, ignorable, visit)?;
        }
        walk(tokens, names, ignorable, visit)?;
        names.pop();
    }
    Ok(())
}
