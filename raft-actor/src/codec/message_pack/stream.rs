//! Reads tokens from a reader through a bounded window.

use std::{
    collections::HashSet,
    io::{self, Read},
    mem, slice,
};

use serde::de::Error as _;

use super::{
    Error, WINDOW_BYTES,
    items::ValueHash,
    tokens::{Token, Tokens},
};
use crate::model::error::causes::StateMachineError;

/// The longest token, apart from the content of a string or of binary data.
const HEADER_BYTES_MAX: usize = 18;

/// Limits the set that finds repeated strings, and the length of those strings.
const NAMES_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 128;

pub(super) struct Stream<'de> {
    window: Window<'de>,
    arena: Arena<'de>,
}

impl<'de> Stream<'de> {
    /// `blocks` receives the strings that the type may borrow.
    pub(super) fn new(reader: &'de mut dyn Read, blocks: &'de mut Blocks) -> Stream<'de> {
        let mut window =
            Window { reader, bytes: Vec::new(), start: 0, end: None, hash: ValueHash::default() };
        window.fill(HEADER_BYTES_MAX);
        Stream {
            window,
            arena: Arena { blocks: blocks.iter_mut(), free: &mut [], bytes: 0, names: HashSet::new() },
        }
    }

    /// Returns at least the header of the next token.
    pub(super) fn ahead(&self) -> Tokens<'_> {
        self.window.ahead()
    }

    /// Reads the next token only if it is a string or binary data.
    pub(super) fn next_transient(&mut self) -> Result<Option<Token<'_>>, Error> {
        self.ahead().next_length().map(|_| self.window.next()).transpose()
    }

    /// Reads a token that outlives the window. Even an owned type can deserialize through a `&str`, and serde
    /// does not tell in advance.
    pub(super) fn next_borrowed(&mut self) -> Result<Token<'de>, Error> {
        Ok(match self.window.next()? {
            Token::Str(text) => {
                Token::Str(str::from_utf8(self.arena.keep(text.as_bytes())).map_err(Error::custom)?)
            }
            Token::Bytes(bytes) => Token::Bytes(self.arena.keep(bytes)),
            Token::Null => Token::Null,
            Token::SomeNull(count) => Token::SomeNull(count),
            Token::Bool(value) => Token::Bool(value),
            Token::U64(value) => Token::U64(value),
            Token::I64(value) => Token::I64(value),
            Token::U128(value) => Token::U128(value),
            Token::I128(value) => Token::I128(value),
            Token::F32(bits) => Token::F32(bits),
            Token::F64(bits) => Token::F64(bits),
            Token::Array(count) => Token::Array(count),
            Token::Map(count) => Token::Map(count),
        })
    }

    /// Returns the hash of the input. An error of the reader comes first, because the type sees only that the
    /// input ends, and may even ignore that.
    pub(super) fn finish(self, decoded: Result<(), Error>) -> Result<u64, StateMachineError> {
        let is_at_end = self.ahead().0.is_empty();
        self.window.end.transpose()?;
        decoded?;
        Ok(self
            .window
            .hash
            .result
            .filter(|_| is_at_end)
            .ok_or("the state and the snapshot end at different bytes")?)
    }
}

struct Window<'a> {
    reader: &'a mut dyn Read,
    bytes: Vec<u8>,
    /// Where the next token begins.
    start: usize,
    /// How the reader has ended.
    end: Option<io::Result<()>>,
    hash: ValueHash,
}

impl Window<'_> {
    fn ahead(&self) -> Tokens<'_> {
        Tokens(&self.bytes[self.start..])
    }

    /// Reads until `wanted` bytes are ahead. A header may be wrong, so this allocates only what arrives.
    fn fill(&mut self, wanted: usize) {
        if self.ahead().0.len() < wanted && self.end.is_none() {
            self.bytes.drain(..mem::take(&mut self.start));
            let missing = wanted.max(WINDOW_BYTES) - self.bytes.len();
            match self.reader.take(missing as u64).read_to_end(&mut self.bytes) {
                Ok(count) if count == missing => {}
                end => self.end = Some(end.map(drop)),
            }
        }
    }

    fn next(&mut self) -> Result<Token<'_>, Error> {
        // This token, and the header of the following one.
        self.fill(self.ahead().next_length().unwrap_or(0).saturating_add(2 * HEADER_BYTES_MAX));
        let mut tokens = Tokens(&self.bytes[self.start..]);
        let token = self.hash.take(&mut tokens)?;
        self.start = self.bytes.len() - tokens.0.len();
        Ok(token)
    }
}

/// The memory of an [`Arena`]. Each block at least doubles it, so these are enough for 128 TiB.
pub(super) type Blocks = [Vec<u8>; 32];

/// Keeps strings until the whole state is decoded.
struct Arena<'de> {
    blocks: slice::IterMut<'de, Vec<u8>>,
    free: &'de mut [u8],
    /// The size of all blocks in use.
    bytes: usize,
    /// The names of fields and variants repeat in every entry, and share one copy.
    names: HashSet<&'de [u8]>,
}

impl<'de> Arena<'de> {
    fn keep(&mut self, bytes: &[u8]) -> &'de [u8] {
        if bytes.len() > NAME_BYTES_MAX {
            return self.copy(bytes);
        }
        if let Some(name) = self.names.get(bytes) {
            return name;
        }
        if self.names.len() == NAMES_MAX {
            self.names.clear();
        }
        let name = self.copy(bytes);
        self.names.insert(name);
        name
    }

    fn copy(&mut self, bytes: &[u8]) -> &'de [u8] {
        if self.free.len() < bytes.len() {
            let block = self.blocks.next().expect("memory runs out before the blocks do");
            *block = vec![0; bytes.len().max(self.bytes).max(WINDOW_BYTES)];
            self.bytes += block.len();
            self.free = block;
        }
        let copy;
        (copy, self.free) = mem::take(&mut self.free).split_at_mut(bytes.len());
        copy.copy_from_slice(bytes);
        copy
    }
}
