//! Walks through an encoded value, and compares two of them. The order of their items does not matter,
//! because that of a hash map changes whenever it is decoded.

use std::{
    collections::HashSet,
    hash::{DefaultHasher, Hash, Hasher},
};

use super::{
    DEPTH_MAX, Error,
    tokens::{Token, Tokens},
    too_deep,
};

/// Decides from the name and the value of a field whether a build may ignore it.
pub(super) type Ignorable<'a> = &'a dyn Fn(&str, Tokens<'_>) -> bool;

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher: DefaultHasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns whether both contain the same value, apart from the order in their maps and lists.
pub(super) fn are_equal(first: &[u8], second: &[u8]) -> bool {
    let hash_of = |bytes: &[u8]| take_value(&mut Tokens(bytes), 0).ok();
    first == second || hash_of(first).is_some_and(|first| Some(first) == hash_of(second))
}

/// Skips the next value, and returns its hash.
pub(super) fn take_value(tokens: &mut Tokens<'_>, depth: usize) -> Result<u64, Error> {
    if depth > DEPTH_MAX {
        return Err(too_deep(DEPTH_MAX));
    }
    let (is_flattened, token): (bool, Token<'_>) = (tokens.next_is_flattened_key(), tokens.next()?);
    let mut sum: u64 = 0;
    if let Token::Array(count) | Token::Map(count) = token {
        for _ in 0..count {
            let mut item: u64 = take_value(tokens, depth + 1)?;
            if let Token::Map(_) = token {
                item = hash((item, take_value(tokens, depth + 1)?));
            }
            sum = sum.wrapping_add(item);
        }
    }
    Ok(hash((token, is_flattened, sum)))
}

/// Computes the hash of [`take_value`] from one token at a time.
#[derive(Default)]
pub(super) struct ValueHash {
    open: Vec<Collection>,
    /// The hash of the first value, as soon as it is complete.
    pub(super) result: Option<u64>,
}

struct Collection {
    header: Token<'static>,
    left: usize,
    /// The hash of the key whose value comes next.
    key: Option<u64>,
    sum: u64,
}

impl ValueHash {
    /// Reads the next token, and adds it to the hash.
    pub(super) fn take<'a>(&mut self, tokens: &mut Tokens<'a>) -> Result<Token<'a>, Error> {
        let (is_flattened, token) = (tokens.next_is_flattened_key(), tokens.next()?);
        let mut begin = |header, left| self.open.push(Collection { header, left, key: None, sum: 0 });
        match token {
            Token::Array(left @ 1..) => begin(Token::Array(left), left),
            Token::Map(left @ 1..) => begin(Token::Map(left), left),
            _ => self.add(hash((token, is_flattened, 0_u64))),
        }
        Ok(token)
    }

    fn add(&mut self, mut item: u64) {
        while let Some(inner) = self.open.last_mut() {
            if let (Token::Map(_), None) = (inner.header, inner.key) {
                inner.key = Some(item);
                return;
            }
            inner.sum = inner.sum.wrapping_add(inner.key.take().map_or(item, |key| hash((key, item))));
            inner.left -= 1;
            if inner.left > 0 {
                return;
            }
            item = hash((inner.header, false, inner.sum));
            self.open.pop();
        }
        self.result.get_or_insert(item);
    }
}

/// Where an item is. All items of a list have the same place.
#[derive(Clone, Copy, Default)]
pub(super) struct Place<'a> {
    /// The innermost name.
    pub(super) name: Option<&'a str>,
    /// The hash of all keys that lead here.
    pub(super) path: u64,
    /// The same without [`Walk::data_keys`], so it is equal for all entries of a collection.
    pub(super) shape: u64,
    /// The first value of the innermost map that begins with a text. If the map is an enum, this is its tag.
    pub(super) tag: &'a str,
}

pub(super) enum Item<'a> {
    /// A name or a textual key. Its place is that of its value.
    Key { name: &'a str, is_flattened: bool },
    /// A value, which begins with these tokens. The items in it follow.
    Value(Tokens<'a>),
}

pub(super) struct Walk<'a> {
    /// The values of these fields are left out.
    pub(super) ignorable: Ignorable<'a>,
    /// The hashes of the keys that are data, rather than names of fields.
    pub(super) data_keys: &'a HashSet<u64>,
}

impl Walk<'_> {
    /// Visits all items of the first value in `bytes`.
    pub(super) fn all<'a>(
        &self,
        bytes: &'a [u8],
        mut visit: impl FnMut(Place<'a>, Item<'a>),
    ) -> Result<(), Error> {
        self.value(&mut Tokens(bytes), Place::default(), 0, &mut visit)
    }

    fn value<'a>(
        &self,
        tokens: &mut Tokens<'a>,
        mut place: Place<'a>,
        depth: usize,
        visit: &mut impl FnMut(Place<'a>, Item<'a>),
    ) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return Err(too_deep(DEPTH_MAX));
        }
        visit(place, Item::Value(*tokens));
        match tokens.next()? {
            Token::Array(count) => (0..count).try_for_each(|_| self.value(tokens, place, depth + 1, visit)),
            Token::Map(count @ 1..) => {
                let mut first: Tokens<'a> = *tokens;
                if let (Ok(Token::Str(_)), Ok(Token::Str(tag))) = (first.next(), first.next()) {
                    place.tag = tag;
                }
                (0..count).try_for_each(|_| self.entry(tokens, place, depth + 1, visit))
            }
            _ => Ok(()),
        }
    }

    fn entry<'a>(
        &self,
        tokens: &mut Tokens<'a>,
        mut place: Place<'a>,
        depth: usize,
        visit: &mut impl FnMut(Place<'a>, Item<'a>),
    ) -> Result<(), Error> {
        let is_flattened: bool = tokens.next_is_flattened_key();
        let Token::Str(name) = tokens.peek()? else {
            // The key can be a struct with fields of its own.
            let key: u64 = take_value(&mut { *tokens }, depth)?;
            let inside = Place { path: hash(place.path), shape: hash(place.shape), ..place };
            self.value(tokens, inside, depth, visit)?;
            return self.value(tokens, Place { path: hash((place.path, key)), ..place }, depth, visit);
        };
        tokens.next()?;
        let key: u64 = hash(name);
        let field: Option<u64> = (!self.data_keys.contains(&key)).then_some(key);
        (place.name, place.path, place.shape) =
            (Some(name), hash((place.path, key)), hash((place.shape, field)));
        visit(place, Item::Key { name, is_flattened });
        match (self.ignorable)(name, *tokens) {
            true => tokens.next().map(drop),
            false => self.value(tokens, place, depth, visit),
        }
    }
}
