//! Checks that every row of the tables in `contributing/storage.md` names an existing test.

use crate::{book::report, figure_2::read};

/// Finds the table whose header begins with this cell. Returns the first and the last cell of each row.
fn rows(page: &str, header: &str) -> Vec<(String, String)> {
    let begins = format!("| {header} |");
    let table = page.lines().skip_while(|line| !line.starts_with(&begins)).skip(2);
    let cells = table.take_while(|line| line.starts_with('|')).map(|line| {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        (cells[0].to_owned(), cells[cells.len() - 1].trim_matches('`').to_owned())
    });
    cells.collect()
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

fn check(rows: &[(String, String)]) {
    report(rows.iter().filter_map(problem_with).collect());
}

#[test]
fn the_recovery_table_is_complete_and_names_existing_tests() {
    let rows = rows(&read("docs/src/contributing/storage.md"), "#");
    let numbers: Vec<String> = rows.iter().map(|(number, _)| number.clone()).collect();
    assert_eq!(numbers, (1..=33).map(|number: u32| number.to_string()).collect::<Vec<_>>());
    check(&rows);
}

#[test]
fn the_table_of_repairs_is_complete_and_names_existing_tests() {
    let rows = rows(&read("docs/src/contributing/storage.md"), "Damage");
    assert_eq!(rows.len(), 13);
    check(&rows);
}

#[test]
fn the_table_of_the_shared_log_is_complete_and_names_existing_tests() {
    let rows = rows(&read("docs/src/contributing/storage.md"), "Event");
    assert_eq!(rows.len(), 6);
    check(&rows);
}

#[test]
fn the_table_of_requirements_is_complete_and_names_existing_tests() {
    let rows = rows(&read("docs/src/contributing/storage.md"), "Id");
    let expected = [("P", 8), ("F", 5), ("A", 6), ("R", 4)];
    let expected: Vec<String> = expected
        .iter()
        .flat_map(|(group, count)| (1..=*count).map(move |number| format!("{group}{number}")))
        .collect();
    let listed: Vec<String> = rows.iter().map(|(id, _)| id.clone()).collect();
    assert_eq!(listed, expected);
    check(&rows);
}

#[test]
fn a_row_without_an_existing_test_is_reported() {
    let row = |test: &str| ("1".to_owned(), test.to_owned());
    assert_eq!(problem_with(&row("damage::a_missing_segment_is_named")), None);
    for test in ["damage::no_such_test", "the same", "damage::example", "crash::calls_of"] {
        assert!(problem_with(&row(test)).is_some(), "{test}");
    }
}
