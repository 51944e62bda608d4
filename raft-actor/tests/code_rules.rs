//! Checks the rules in CONTRIBUTING.md that the compiler and clippy cannot check.

mod adapters;
mod cycles;
mod folders;
mod hidden_items;
mod imports;
mod layers;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// Words that must not appear in the code of certain folders.
const FORBIDDEN: &[(&[&str], &[&str], &str)] = &[
    (&["raft-actor/src/core/protocol/"], &["autopilot", "Raft"], "the protocol knows nothing of its callers"),
    (&["raft-actor/src/core/autopilot/"], &["mut Protocol"], "the autopilot only returns actions"),
    (&["raft-actor/src/core/autopilot/roles"], &["Protocol"], "the choice is a function of plain data"),
    (
        &["raft-actor/src/core/"],
        &[
            "async",
            "std::io",
            "std::net",
            "std::sync",
            "std::thread",
            "parking_lot",
            "tokio",
            "tracing",
            "fastrand",
        ],
        "the core is a deterministic state machine",
    ),
    (
        &[
            "raft-actor/src/core/",
            "raft-actor/src/actors/",
            "raft-actor/src/backups",
            "raft-actor/src/node",
            "raft-actor/src/state/exactly_once",
            "raft-actor/src/shards",
            "raft-actor/testkit/src/simul",
        ],
        &["HashMap", "HashSet", "Instant", "SystemTime", "tokio::spawn", "tokio::time", "tokio::select"],
        "the simulator could not repeat a run. Use ordered maps, and the time and tasks of the `Runtime`",
    ),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the path and the text of each source file with one of these extensions.
fn files(extensions: &[&str]) -> Vec<(String, String)> {
    let (mut directories, mut files) = (vec![String::new()], Vec::new());
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root().join(&directory)).expect("the directory can be listed") {
            let entry = entry.expect("the directory can be listed");
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = format!("{directory}{name}");
            // cargo tags its target directory, whatever its name is.
            let is_built = name == "target" || entry.path().join("CACHEDIR.TAG").exists();
            if is_built || (name.starts_with('.') && name != ".ci") {
                continue;
            }
            if entry.file_type().expect("the entry has a type").is_dir() {
                directories.push(path + "/");
            } else if extensions.iter().any(|extension| path.ends_with(extension)) {
                let text = fs::read_to_string(entry.path()).unwrap_or_else(|error| panic!("{path}: {error}"));
                files.push((path, text));
            }
        }
    }
    assert!(files.len() > 10, "there are more than 10 files: {}", files.len());
    files.sort();
    files
}

/// Returns the source without comments.
fn code_of(source: &str) -> String {
    source.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn assert_none(errors: &[String]) {
    assert!(errors.is_empty(), "{} errors:\n{}", errors.len(), errors.join("\n"));
}

#[test]
fn code_uses_no_forbidden_types_and_functions() {
    let mut errors = Vec::new();
    for (path, source) in files(&[".rs"]) {
        for (folders, words, reason) in FORBIDDEN {
            if folders.iter().any(|folder| path.starts_with(folder)) {
                let code = code_of(&source);
                let used = words.iter().filter(|word| contains_word(&code, word));
                errors.extend(used.map(|word| format!("{path}: `{word}` is forbidden here: {reason}")));
            }
        }
    }
    assert_none(&errors);
}

#[test]
fn the_libraries_create_alarms_only_from_their_list() {
    let mut files = files(&[".rs"]);
    files.retain(|(path, _)| path.starts_with("raft-") && path.contains("/src/") && !path.contains("test"));
    files.retain(|(_, source)| code_of(source).contains("Alarm::new("));
    assert_eq!(
        Vec::from_iter(files.iter().map(|it| it.0.as_str())),
        ["raft-actor/src/model/status/problems.rs"]
    );
}

fn contains_word(text: &str, word: &str) -> bool {
    let is_end = |c: Option<char>| c.is_none_or(|c| c != '_' && !c.is_alphanumeric());
    let ends_word =
        |at: usize| is_end(text[..at].chars().last()) && is_end(text[at + word.len()..].chars().next());
    text.match_indices(word).any(|(at, _)| ends_word(at))
}

#[test]
fn lines_have_at_most_110_columns() {
    let mut errors = Vec::new();
    for (path, text) in files(&[".rs", ".ci/run"]) {
        let wide = |(_, line): &(usize, &str)| line.chars().count() > 110 && !line.contains("://");
        errors.extend(text.lines().enumerate().filter(wide).map(|(at, _)| format!("{path}:{}", at + 1)));
    }
    assert_none(&errors);
}

#[test]
fn only_whole_words_are_recognized() {
    assert!(contains_word("let x: HashMap<A, B>;", "HashMap") && !contains_word("MyHashMap", "HashMap"));
}

/// Returns the methods in a part of the core with which other parts can change it.
fn setters(part: &str) -> Vec<String> {
    let (mut methods, prefix) = (BTreeSet::new(), format!("raft-actor/src/core/{part}"));
    for (_, source) in files(&[".rs"]).iter().filter(|(path, _)| path.starts_with(&prefix)) {
        let code = code_of(source).replace("pub(crate) fn ", "pub fn ");
        let signatures = code.split("pub fn ").skip(1).filter_map(|rest| rest.split_once('('));
        let setters = signatures.filter(|(_, rest)| rest.trim_start().starts_with("&mut self"));
        methods.extend(setters.map(|(name, _)| name.to_owned()));
    }
    Vec::from_iter(methods)
}

#[test]
fn only_a_step_changes_a_running_core() {
    // Only the test kit calls `reseed`.
    assert_eq!(setters("raft"), ["reseed", "step", "step_batch"], "add an `Input` instead");
    let stages = ["begin_step", "decide", "end_step", "handle", "perform", "reseed"];
    assert_eq!(setters("protocol"), stages, "add an `Action` instead");
}

#[test]
fn only_the_checked_entry_appends_a_membership() {
    let mut files = files(&[".rs"]);
    files.retain(|(path, code)| {
        path.starts_with("raft-actor/src/core/") && code.contains("Payload::Membership(")
    });
    let names = Vec::from_iter(files.iter().filter_map(|(path, _)| path.rsplit('/').next()));
    // The first begins an empty log. In the second, a follower repeats an entry of its leader. `log.rs` only
    // reads entries.
    assert_eq!(
        names,
        ["creation.rs", "terms_after_restore.rs", "log.rs", "membership_checks.rs", "tests.rs"],
        "add an `Amendment` instead"
    );
}
