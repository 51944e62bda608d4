//! Checks the page about bugs in other implementations: every bug has a row, and every script and test that a
//! row names exists. Also checks that the patches with known bugs name tests that exist.

use std::{fs, path::Path};

use crate::{
    book::report,
    figure_2::{is_script, read, root},
};

/// The number of bugs on the page.
const BUGS: usize = 45;

/// Returns the number of each row, and the names of its scripts and tests.
fn rows(page: &str) -> Vec<(String, Vec<String>)> {
    let rows = page.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| Bug "));
    let cells = rows.map(|line| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>());
    cells
        .map(|cells| {
            let names = cells[2].split('`').skip(1).step_by(2).map(str::to_owned).collect();
            (cells[0].to_owned(), names)
        })
        .collect()
}

/// Appends the text of every Rust file in a directory and its subdirectories.
fn sources(directory: &Path, texts: &mut String) {
    let entries = fs::read_dir(directory).expect("the directory can be read");
    for path in entries.map(|entry| entry.expect("the directory can be read").path()) {
        if path.is_dir() {
            sources(&path, texts);
        } else if path.extension().is_some_and(|end| end == "rs") {
            texts.push_str(&fs::read_to_string(&path).expect("the file is text"));
        }
    }
}

/// Returns the source of all tests in the workspace.
fn tests() -> String {
    let mut texts = String::new();
    let nested = ["raft-net-http/service", "example-app/torture"];
    for package in ["raft-actor", "raft-storage-file", "raft-net-http", "example-app"].iter().chain(&nested) {
        for directory in ["src", "tests"] {
            sources(&root().join(package).join(directory), &mut texts);
        }
    }
    texts
}

/// Returns what is wrong with a row, if anything is.
fn problem_with((number, names): &(String, Vec<String>), tests: &str) -> Option<String> {
    if names.is_empty() {
        return Some(format!("{number}: the row names no test; if there is none, write `not covered`"));
    }
    let exists =
        |name: &&String| *name == "not covered" || is_script(name) || tests.contains(&format!("fn {name}("));
    let missing = names.iter().find(|name| !exists(name))?;
    Some(format!("{number}: there is no script or test `{missing}`"))
}

#[test]
fn the_page_lists_every_bug_in_order() {
    let numbers: Vec<String> =
        rows(&read("raft-actor/tests/bugs.md")).into_iter().map(|(number, _)| number).collect();
    assert_eq!(numbers, (1..=BUGS).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[test]
fn every_script_and_test_on_the_page_exists() {
    let tests = tests();
    let rows = rows(&read("raft-actor/tests/bugs.md"));
    report(rows.iter().filter_map(|row| problem_with(row, &tests)).collect());
}

#[test]
fn every_mutant_names_an_existing_test() {
    let tests = tests();
    let patches =
        fs::read_dir(root().join("raft-actor/test-tools/mutants")).expect("the directory can be read");
    let mut problems = Vec::new();
    for path in patches.map(|entry| entry.expect("the directory can be read").path()) {
        let patch = fs::read_to_string(&path).expect("the file is text");
        let command = patch.lines().find(|line| line.starts_with("Caught by: "));
        let command = command.expect("the patch names a command");
        // The last word is a module, or the beginning of the name of a test.
        let name = command.split(' ').next_back().unwrap_or_default();
        if ![format!("mod {name};"), format!("fn {name}")].iter().any(|text| tests.contains(text)) {
            problems.push(format!("{}: there is no test `{name}`", path.display()));
        }
    }
    report(problems);
}

#[test]
fn a_row_with_an_unknown_name_is_reported() {
    let row = |names: &[&str]| ("1".to_owned(), names.iter().map(|name| (*name).to_owned()).collect());
    let tests = "fn an_existing_test() {";
    assert_eq!(problem_with(&row(&["term-and-vote-are-one-write", "an_existing_test"]), tests), None);
    assert_eq!(problem_with(&row(&["not covered"]), tests), None);
    for names in [&["no-such-script"][..], &["an_existing_test", "no_such_test"], &[]] {
        assert!(problem_with(&row(names), tests).is_some(), "{names:?}");
    }
}
