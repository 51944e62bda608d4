//! Recognizes a lack of threads, memory or file descriptors, which can end by itself.

/// ENFILE and EMFILE. An fsync can't fail in this way.
const DESCRIPTORS: [&str; 2] = ["Too many open files", "No file descriptors available"];

/// EAGAIN, ENOBUFS, ENOLCK, and ENOMEM in the words of glibc, musl and Rust.
const OTHERS: [&str; 6] = [
    "Resource temporarily unavailable",
    "No buffer space available",
    "No locks available",
    "Cannot allocate memory",
    "Out of memory",
    "out of memory",
];

/// Returns whether a failure casts no doubt on the files, so that a later start is safe and may succeed. A
/// node that has stopped reports only a text, which can also be that of a panic.
pub fn is_shortage(reason: &str) -> bool {
    let names = |texts: &[&str]| texts.iter().any(|text| reason.contains(text));
    // After a failed fsync, the next start could read data that is only in the page cache.
    names(&DESCRIPTORS) || (names(&OTHERS) && !reason.contains("cannot flush"))
}
