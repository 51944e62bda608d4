//! Sibling modules must not import each other, whether directly, through other siblings or through their
//! children. A module and its own children may.

use std::collections::BTreeSet;

use super::{
    assert_none, files,
    imports::{Import, imports},
};

/// The directories without cycles.
const ACYCLIC: &[&str] = &[
    "raft-net-http/src/",
    "raft-net-http/admin/src/",
    "raft-net-http/protocol/src/",
    "raft-net-http/client/src/",
    "raft-net-http/ctl/src/",
    "raft-net-http/service/src/",
    "raft-actor/src/actors/",
    "raft-actor/src/state/exactly_once/",
    "raft-actor/src/shards/",
    "raft-storage-file/src/",
];

/// Returns the two sibling modules that contain the ends of an import.
fn siblings(Import { from, to, .. }: &Import) -> Option<(&[String], &[String])> {
    let fork = from.iter().zip(to).position(|(from, to)| from != to)?;
    Some((&from[..=fork], &to[..=fork]))
}

/// Describes each import that is part of a cycle between the files in `directory`.
fn cycles(directory: &str, files: &[(String, String)]) -> Vec<String> {
    let root = directory.split_inclusive("src/").next().unwrap_or(directory);
    let mut imports = imports(root, files);
    imports.retain(|import| import.file.starts_with(directory));
    assert!(!imports.is_empty(), "{directory} contains code");
    let edges: BTreeSet<_> = imports.iter().filter_map(siblings).collect();
    let mut errors = BTreeSet::new();
    for import in &imports {
        let Some((from, to)) = siblings(import) else { continue };
        let (mut reached, mut next) = (BTreeSet::new(), vec![to]);
        while let Some(at) = next.pop() {
            next.extend(
                edges.iter().filter(|edge| edge.0 == at && reached.insert(edge.1)).map(|edge| edge.1),
            );
        }
        if reached.contains(from) {
            let (from, to) = (from.join("::"), to.join("::"));
            errors.insert(format!("{} imports `{to}`, which depends on `{from}`", import.file));
        }
    }
    errors.into_iter().collect()
}

#[test]
fn files_have_no_import_cycles() {
    let files = files(&[".rs"]);
    assert_none(&Vec::from_iter(ACYCLIC.iter().flat_map(|directory| cycles(directory, &files))));
}

/// Returns the cycles after adding code to a crate in which `a` imports `b`, and `b` imports `c`.
fn planted(file: &str, code: &str) -> Vec<String> {
    let files = [
        ("lib", "pub use a::{A, A as Renamed, child::{self}}; pub use a::child::*; pub struct Root;"),
        ("a", "use crate::b::B; pub struct A; pub use self::child::Child;"),
        ("a/child", "use super::A; pub struct Child;"),
        ("b", "use crate::c::C; pub struct B;"),
        ("c/mod", "pub struct C; pub use self::one::One;"),
        ("c/one", "use super::two::Two; pub struct One;"),
        ("c/two", "pub struct Two;"),
    ];
    let added = |name: &str| if name == file { code } else { "" };
    cycles(
        "src/",
        &files.map(|(name, source)| (format!("src/{name}.rs"), format!("{source} {}", added(name)))),
    )
}

#[test]
fn a_planted_cycle_is_found_in_every_form() {
    for (file, code, imported) in [
        ("b", "use crate::a::A;", "a"),
        ("b", "use super::a::A;", "a"),
        ("b", "use {std::fmt, crate::{c::{self, two::Two}, a::{child::{Child}}}};", "a"),
        ("b", "use crate::A;", "a"),
        ("b", "use crate::Renamed as Again;", "a"),
        ("b", "use crate::child::Child;", "a"),
        ("b", "use crate::Child;", "a"),
        ("b", "use super::*; fn f(_: A) {}", "a"),
        ("b", "fn f() -> Vec<crate::A> {}", "a"),
        ("b", "fn f() { vec![crate::A]; }", "a"),
        ("b", "mod inline { use super::super::A; }", "a"),
        ("c/two", "use super::super::a::A;", "a"),
        ("c/two", "use super::One;", "c::one"),
    ] {
        let (errors, expected) = (planted(file, code), format!("src/{file}.rs imports `{imported}`"));
        assert!(errors.iter().any(|error| error.starts_with(&expected)), "{code}: {errors:?}");
    }
}

#[test]
fn parents_comments_tests_and_other_crates_form_no_cycle() {
    for code in [
        "use super::C; use crate::Root;",
        "/** See [`crate::A`]. */ fn f(a: u8) -> u8 { a } // crate::a::A",
        "id! { /** See [`crate::A`]. */ Id }",
        "#[cfg(test)] mod tests { use crate::A; }",
        "use other::{other, a::A};",
    ] {
        assert_none(&planted("c/two", code));
    }
}
