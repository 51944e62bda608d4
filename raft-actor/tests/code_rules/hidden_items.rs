//! A crate has one hidden module, `internal`. Elsewhere, only members of types and traits can be hidden.

use super::{assert_none, code_of, files};

/// The hidden items whose paths programs rely on.
const RELEASED: &[&str] = &[
    // An example uses it.
    "pub mod mixed;",
    // An exported macro is always in the root of its crate.
    "macro_rules! __store_newtype_key {",
    "macro_rules! __store_tables {",
    // A wrapper that forwards every item of a public trait names them.
    "pub use serde_machine::Codec;",
    "pub struct Startup {",
    // A generic caller of `store::simulation` repeats its bound.
    "pub mod stored;",
];

/// Returns the first line of each hidden item at the top level of a formatted file.
fn misplaced(source: &str) -> Vec<String> {
    let (mut is_hidden, mut items) = (false, Vec::new());
    for line in code_of(source).lines().map(str::trim_end) {
        is_hidden |= line.starts_with('#') && line.contains("doc(hidden)");
        if line.starts_with(char::is_alphabetic) && std::mem::take(&mut is_hidden) {
            items.push(line.to_owned());
        }
    }
    items.retain(|it| !it.starts_with("impl") && it != "pub mod internal;" && !RELEASED.contains(&&**it));
    items
}

#[test]
fn hidden_items_are_in_the_module_internal() {
    let mut errors = Vec::new();
    for (path, source) in files(&[".rs"]) {
        errors.extend(misplaced(&source).iter().map(|it| format!("{path}: export `{it}` from `internal`")));
    }
    assert_none(&errors);
}

#[test]
fn a_planted_hidden_item_is_found() {
    for item in ["pub use a::B;", "pub fn f() {}", "pub mod a;", "pub struct A;"] {
        assert_eq!(misplaced(&format!("#[doc(hidden)]\n/// A.\n#[cfg(a)]\n{item}\npub mod b;")), [item]);
    }
    assert_none(&misplaced("impl A {\n    #[doc(hidden)]\n    pub fn f() {}\n}\npub mod b;"));
}
