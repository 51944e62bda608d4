//! Reads a file of JSON objects, such as an export, as editors and shells write it.

use std::{
    cell::RefCell,
    io::{self, BufRead, BufReader, Read},
};

use encoding_rs_io::DecodeReaderBytesBuilder;
use serde::de::IgnoredAny;

use super::text::without_mark;

/// Gets the number of an object's first line, and its text. It returns the outer error, without any effect,
/// if the text is not valid JSON.
pub type VisitObject<'a, E> = &'a mut dyn FnMut(u64, &str) -> serde_json::Result<Result<(), E>>;

/// Visits each object. It may span several lines, and the file may be UTF-16 or have byte order marks.
///
/// # Errors
///
/// That of `visit`, or one that names the line which is not UTF-8 or not JSON.
pub fn read_objects<E: From<String>>(file: &mut dyn Read, visit: VisitObject<'_, E>) -> Result<(), E> {
    let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(file);
    let (mut text, mut line, mut done) = (BufReader::with_capacity(1 << 16, text), Vec::new(), 0);
    let unreadable = |error: io::Error| format!("cannot read the file: {error}");
    // serde_json reads a string much faster than a stream, so this loop runs while each line is an object.
    while text.read_until(b'\n', &mut line).map_err(unreadable)? > 0
        && let Ok(object) = str::from_utf8(&line)
        && let Ok(visited) = visit(done + 1, without_mark(object).trim_ascii())
    {
        visited?;
        done += 1;
        line.clear();
    }
    // The empty lines keep the numbers in serde_json's errors right.
    let text = BufReader::new(io::repeat(b'\n').take(done).chain(line.as_slice()).chain(text));
    let object: RefCell<Option<(u64, Vec<u8>)>> = RefCell::default();
    let counted = Counted { text, line: 1, object: &object, character: Vec::new() };
    for read in serde_json::Deserializer::from_reader(counted).into_iter::<IgnoredAny>() {
        let (number, bytes) = object.take().unwrap_or_default();
        let visited = read.and_then(|_| visit(number, &String::from_utf8_lossy(&bytes)));
        visited.map_err(|error| match error.is_io() {
            true => unreadable(error.into()),
            false => format!("line {number} is not valid JSON: {error}"),
        })??;
    }
    Ok(())
}

/// Keeps an object and its first line. serde_json reads one byte at a time, and none after an object.
struct Counted<'a, R> {
    text: BufReader<R>,
    line: u64,
    object: &'a RefCell<Option<(u64, Vec<u8>)>>,
    /// The bytes so far of an incomplete character.
    character: Vec<u8>,
}

impl<R> Counted<'_, R> {
    /// serde_json does not name the encoding as the cause. JSON has no zero bytes, but UTF-16 has.
    fn check_encoding(&mut self, byte: u8) -> io::Result<()> {
        self.character.push(byte);
        match str::from_utf8(&self.character).map_err(|error| error.error_len()) {
            Ok("\0") | Err(Some(_)) => {
                let message = format!("line {} is not UTF-8; save the file as UTF-8", self.line);
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            Ok(_) => self.character.clear(),
            Err(None) => {}
        }
        Ok(())
    }
}

impl<R: Read> Read for Counted<'_, R> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (mut object, mark) = (self.object.borrow_mut(), "\u{feff}".as_bytes());
        // Joined files have marks between their objects.
        while object.is_none() && self.text.fill_buf()?.starts_with(mark) {
            self.text.consume(mark.len());
        }
        let count = self.text.read(buffer)?;
        for byte in &buffer[..count] {
            if !matches!(byte, 1..0x80) || !self.character.is_empty() {
                self.check_encoding(*byte)?;
            }
            if object.is_some() || !byte.is_ascii_whitespace() {
                object.get_or_insert((self.line, Vec::new())).1.push(*byte);
            }
            self.line += u64::from(*byte == b'\n');
        }
        Ok(count)
    }
}
