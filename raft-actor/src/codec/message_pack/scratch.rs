//! Buffers that a thread reuses for small encodings. A request is encoded several times to check it.

use std::cell::RefCell;

/// A check compares two encodings.
const BUFFERS_MAX: usize = 2;
const BYTES_MAX: usize = 16 << 10;

thread_local! {
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer.
pub(super) fn take() -> Vec<u8> {
    SPARE.try_with(|spare| spare.borrow_mut().pop()).ok().flatten().unwrap_or_else(|| Vec::with_capacity(256))
}

pub(super) fn give_back(mut buffer: Vec<u8>) {
    buffer.clear();
    // This fails only while the thread ends.
    let _ = SPARE.try_with(|spare| {
        let mut spare = spare.borrow_mut();
        if spare.len() < BUFFERS_MAX && buffer.capacity() <= BYTES_MAX {
            spare.push(buffer);
        }
    });
}

/// Returns the bytes of `buffer` and `end`. They have no spare capacity, because sessions and the log cache
/// keep them.
pub(super) fn finish(mut buffer: Vec<u8>, end: &[u8]) -> Vec<u8> {
    buffer.reserve_exact(end.len());
    buffer.extend_from_slice(end);
    if buffer.capacity() > BYTES_MAX {
        buffer.shrink_to_fit();
        return buffer;
    }
    let bytes = buffer.clone();
    give_back(buffer);
    bytes
}
