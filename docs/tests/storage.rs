//! Checks that every row of the tables in `raft-storage-file/tests/README.md` names an existing test.

use crate::{book::report, figure_2::read};

/// Returns each test in the last cell of a row, together with the first cell of that row.
fn rows() -> Vec<(String, String)> {
    let page = read("raft-storage-file/tests/README.md");
    let lines = page.lines().filter(|line| line.starts_with("| ") && !line.ends_with("| Test |"));
    let rows = lines.flat_map(|line| {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let tests = cells[cells.len() - 1].split(", ");
        tests.map(move |test| (cells[0].to_owned(), test.trim_matches('`').to_owned()))
    });
    rows.collect()
}

/// Returns what is wrong with a row, if anything is.
fn problem_with((row, test): &(String, String)) -> Option<String> {
    let Some((module, name)) = test.rsplit_once("::") else {
        return Some(format!("row {row}: `{test}` is not of the form `module::test`"));
    };
    let module = module.replace("::", "/");
    let source = read(&format!("raft-storage-file/tests/{module}.rs"));
    let is_test = source.contains(&format!("#[test]\nfn {name}() {{"));
    (!is_test).then(|| format!("row {row}: raft-storage-file/tests/{module}.rs has no test {name}"))
}

#[test]
fn the_tables_are_complete_and_name_existing_tests() {
    let rows = rows();
    assert_eq!(rows.len(), 77);
    report(rows.iter().filter_map(problem_with).collect());
}

#[test]
fn the_page_lists_every_requirement_in_order() {
    let expected = [("P", 8), ("F", 5), ("A", 6), ("R", 4)];
    let expected: Vec<String> = expected
        .iter()
        .flat_map(|(group, count)| (1..=*count).map(move |number| format!("{group}{number}")))
        .collect();
    let listed: Vec<String> = rows().into_iter().take(expected.len()).map(|(id, _)| id).collect();
    assert_eq!(listed, expected);
}

#[test]
fn a_row_without_an_existing_test_is_reported() {
    let row = |test: &str| ("1".to_owned(), test.to_owned());
    assert_eq!(problem_with(&row("damage::a_missing_segment_is_named")), None);
    for test in ["damage::no_such_test", "the same", "damage::example", "crash::calls_of"] {
        assert!(problem_with(&row(test)).is_some(), "{test}");
    }
}
