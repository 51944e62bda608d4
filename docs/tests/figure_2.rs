//! Checks the page about Figure 2 of the Raft paper: every line of the figure has a row, and every name, file
//! and script on the page exists.

use std::{fs, path::PathBuf};

use crate::book::report;

pub(super) fn root() -> PathBuf {
    let package = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    package.parent().expect("the package is in the root directory").to_owned()
}

pub(super) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns whether the directory of any subject has a script with this name.
pub(super) fn is_script(name: &str) -> bool {
    let subjects = fs::read_dir(root().join("raft-actor/tests/scripts")).expect("the directory exists");
    subjects.flatten().any(|subject| subject.path().join(format!("{name}.txt")).is_file())
}

/// The number of lines in each part of Figure 2.
const PARTS: [(&str, usize); 11] = [
    ("State", 7),
    ("AppendEntries argument", 6),
    ("AppendEntries result", 2),
    ("AppendEntries rule", 5),
    ("RequestVote argument", 4),
    ("RequestVote result", 2),
    ("RequestVote rule", 2),
    ("All servers", 2),
    ("Followers", 2),
    ("Candidates", 4),
    ("Leaders", 4),
];

/// Returns the cells of each row: line, words, name, file and script.
fn rows(page: &str) -> Vec<[String; 5]> {
    let cells = page.lines().filter(|line| line.starts_with("| ")).map(|line| {
        let cells = line.trim_matches('|').split('|').map(|cell| cell.trim().trim_matches('`').to_owned());
        cells.collect::<Vec<_>>()
    });
    cells
        .filter(|cells| cells[0] != "Line")
        .map(|cells| cells.try_into().expect("a row has five cells"))
        .collect()
}

/// Returns whether a source contains a function or a field with this name.
fn has(source: &str, name: &str) -> bool {
    let starts = |line: &str| {
        let line = line.trim_start();
        let line = line.strip_prefix("pub(super) ").or_else(|| line.strip_prefix("pub ")).unwrap_or(line);
        line.starts_with(&format!("fn {name}(")) || line.starts_with(&format!("{name}: "))
    };
    source.lines().any(starts)
}

/// Returns what is wrong with a row, if anything is.
fn problem_with(row: &[String; 5]) -> Option<String> {
    let [line, _, name, file, script] = row;
    let path = format!("raft-actor/src/{file}");
    if !root().join(&path).is_file() {
        return Some(format!("{line}: there is no {path}"));
    }
    if !has(&read(&path), name) {
        return Some(format!("{line}: {path} has no `{name}`"));
    }
    (!is_script(script)).then(|| format!("{line}: there is no script `{script}`"))
}

#[test]
fn the_page_lists_every_line_of_figure_2_in_order() {
    let expected: Vec<String> = PARTS
        .iter()
        .flat_map(|(part, count)| (1..=*count).map(move |number| format!("{part} {number}")))
        .collect();
    let listed: Vec<String> =
        rows(&read("raft-actor/tests/figure-2.md")).into_iter().map(|[line, ..]| line).collect();
    assert_eq!(listed, expected);
}

#[test]
fn every_name_file_and_script_on_the_page_exists() {
    let rows = rows(&read("raft-actor/tests/figure-2.md"));
    report(rows.iter().filter_map(problem_with).collect());
}

#[test]
fn a_row_with_an_unknown_name_is_reported() {
    let row = |name: &str, file: &str, script: &str| ["State 1", "", name, file, script].map(str::to_owned);
    let script = "term-and-vote-are-one-write";
    assert_eq!(problem_with(&row("set_hard_state", "core/protocol/step.rs", script)), None);
    for row in [
        row("no_such_function", "core/protocol/step.rs", script),
        row("set_hard_state", "core/missing.rs", script),
        row("set_hard_state", "core/protocol/step.rs", "no-such-script"),
    ] {
        assert!(problem_with(&row).is_some(), "{row:?}");
    }
}

#[test]
fn every_script_on_a_page_exists() {
    let mut problems = Vec::new();
    for page in ["raft-actor/tests/figure-2.md", "raft-actor/tests/README.md"] {
        let text = read(page);
        // Names of scripts are sentences with at least four words.
        let names = text.split('`').skip(1).step_by(2).filter(|name| name.matches('-').count() >= 3);
        for name in names.filter(|name| !name.contains([' ', '/'])) {
            if !is_script(name) {
                problems.push(format!("{page}: there is no script `{name}`"));
            }
        }
    }
    report(problems);
}
