//! Tables and rows at a terminal.

use std::collections::BTreeSet;

use raft_actor::internal::{TableInfo, TableState, backups::quoted};
use raft_actor_client::printable;
use serde_json::Value;

use crate::table::table;

/// Rows with more fields have their whole value in one column.
const COLUMNS_MAX: usize = 16;

/// A longer cell would pad all other rows. `--json` has the whole text.
const CELL_CHARS_MAX: usize = 120;

pub(super) fn tables(tables: &[TableInfo]) -> String {
    let row = |it: &TableInfo| {
        let state: String = match it.state {
            TableState::Ready => "ready".to_owned(),
            TableState::Waiting { version } => format!("waits for version {version}"),
            TableState::Filling { rows } => format!("filling, {rows} rows read"),
            TableState::HasDuplicates { duplicates } => format!("not ready, duplicates: {duplicates}"),
            TableState::Dropping { rows } => format!("dropping, {rows} rows removed"),
            TableState::Dropped => "dropped".to_owned(),
        };
        let kind: String =
            it.table.as_ref().map_or_else(|| it.kind.clone(), |of| format!("{} of {of}", it.kind));
        let key: String = if it.key.is_empty() { "-".to_owned() } else { it.key.join(" ") };
        vec![it.name.clone(), kind, key, if it.is_correctable { "yes" } else { "no" }.to_owned(), state]
    };
    table(&["NAME", "KIND", "KEY", "CORRECTABLE", "STATE"], &Vec::from_iter(tables.iter().map(row)))
}

/// Gives each field of the values a column. The key has the form that `raftctl table` accepts.
pub(super) fn rows(lines: &[String]) -> String {
    // serde_json refuses a deep value.
    let parse =
        |line: &String| serde_json::from_str(line).unwrap_or_else(|_| serde_json::json!({ "value": line }));
    let lines: Vec<Value> = lines.iter().map(parse).collect();
    let objects: Option<Vec<_>> = lines.iter().map(|line| line["value"].as_object()).collect();
    let names: BTreeSet<&String> = objects.into_iter().flatten().flat_map(|object| object.keys()).collect();
    let has_fields: bool =
        (1..=COLUMNS_MAX).contains(&names.len()) && !names.iter().any(|it| it.starts_with('$'));
    let row = |line: &Value| {
        let values: Vec<String> = match has_fields {
            true => names
                .iter()
                .map(|name| line["value"].get(name).map_or_else(|| "-".to_owned(), cell))
                .collect(),
            false => vec![cell(&line["value"])],
        };
        [words(&line["key"])].into_iter().chain(values).map(shortened).collect()
    };
    let names: Vec<String> = match has_fields {
        true => names.iter().map(|name| printable(&shortened((*name).clone()))).collect(),
        false => vec!["VALUE".to_owned()],
    };
    let heading: Vec<&str> = ["KEY"].into_iter().chain(names.iter().map(String::as_str)).collect();
    table(&heading, &Vec::from_iter(lines.iter().map(row)))
}

fn words(key: &Value) -> String {
    match key {
        Value::Array(parts) => Vec::from_iter(parts.iter().map(words).filter(|it| !it.is_empty())).join(" "),
        Value::String(text) if text.is_empty() => "''".to_owned(),
        Value::String(text) => quoted(text).into_owned(),
        // `$int` or `$bytes`.
        Value::Object(marked) => marked.values().map(words).collect(),
        other => other.to_string(),
    }
}

pub(crate) fn cell(value: &Value) -> String {
    match value.get("$int").unwrap_or(value) {
        Value::String(text) if !text.is_empty() => text.clone(),
        other => other.to_string(),
    }
}

pub(crate) fn shortened(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(CELL_CHARS_MAX) {
        text.replace_range(end.., "…");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(lines: &[&str]) -> String {
        rows(&Vec::from_iter(lines.iter().map(|it| (*it).to_owned())))
    }

    #[test]
    fn each_field_has_a_column_and_each_key_suits_a_shell() {
        let lines = [
            r#"{"key":["a b",[-1,{"$bytes":"AQ=="}]],"value":{"n":{"$int":"18446744073709551615"}}}"#,
            r#"{"key":["",[2,{"$bytes":""}]],"value":{"n":1,"s":""}}"#,
        ];
        let expected = "KEY            n                     s\n\
                        'a b' -1 AQ==  18446744073709551615  -\n\
                        '' 2 ''        1                     \"\"\n";
        assert_eq!(shown(&lines), expected);
        assert_eq!(shown(&[r#"{"key":1,"value":[1]}"#]), "KEY  VALUE\n1    [1]\n");
    }

    #[test]
    fn the_text_of_users_neither_controls_the_terminal_nor_adds_lines() {
        let text: String = shown(&[r#"{"key":"\u001b[2J","value":{"a\nb":"c\nd\u202e"}}"#]);
        assert_eq!(text, "KEY          a\\nb\n'\\u001b[2J'  c\\nd\\u202e\n");
        let long: String = shown(&[&format!(r#"{{"key":1,"value":"{}"}}"#, "é".repeat(9000))]);
        assert!(long.ends_with(&format!("1    {}…\n", "é".repeat(CELL_CHARS_MAX))), "{long}");
    }
}
