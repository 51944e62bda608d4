//! Prints the result of a statement: aligned at a terminal, and as JSON Lines elsewhere.

use std::io::{self, IsTerminal, Write};

use raft_actor_client::printable;
use rusqlite::Statement;
use serde_json::Value;

use super::{loading::free_name, refused, values::to_json};
use crate::{Failure, rows::aligned, table::table};

/// A large result needs little memory, because each page has its own heading.
const PAGE_ROWS: usize = 1000;

pub(super) fn print(statement: &mut Statement<'_>, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let mut names: Vec<String> = Vec::new();
    // With equal names, most readers of JSON would drop a column.
    statement.column_names().for_each(|name| names.push(free_name(name, &names)));
    let (is_aligned, mut rows) = (!json && io::stdout().is_terminal(), statement.query([]).map_err(refused)?);
    let (mut page, mut is_first): (Vec<Vec<Value>>, bool) = (Vec::new(), true);
    loop {
        while page.len() < PAGE_ROWS
            && let Some(row) = rows.next().map_err(refused)?
        {
            page.push((0..names.len()).map(|column| to_json(row.get_ref_unwrap(column))).collect());
        }
        if page.is_empty() {
            return Ok(if is_aligned && is_first { writeln!(out, "no rows") } else { Ok(()) }?);
        }
        out.write_all(if is_aligned { as_table(&names, &page) } else { as_lines(&names, &page) }.as_bytes())?;
        (page, is_first) = (Vec::new(), false);
    }
}

fn as_table(names: &[String], rows: &[Vec<Value>]) -> String {
    let names: Vec<String> = names.iter().map(|name| printable(name)).collect();
    let cells = |row: &Vec<Value>| row.iter().map(|it| aligned::shortened(aligned::cell(it))).collect();
    table(&Vec::from_iter(names.iter().map(String::as_str)), &Vec::from_iter(rows.iter().map(cells)))
}

/// The fields keep the order of the columns.
fn as_lines(names: &[String], rows: &[Vec<Value>]) -> String {
    let line = |row: &Vec<Value>| {
        let fields = names.iter().zip(row).map(|(name, value)| format!("{}:{value}", Value::from(&**name)));
        format!("{{{}}}\n", Vec::from_iter(fields).join(","))
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn the_text_of_users_neither_controls_the_terminal_nor_adds_lines() {
        let row = vec![json!("\u{1b}[2J\nb"), json!(null), json!({ "$int": "9007199254740993" })];
        let names = ["a\nb", "c", "d"].map(str::to_owned);
        assert_eq!(
            super::as_table(&names, &[row]),
            "a\\nb          c     d\n\\u001b[2J\\nb  null  9007199254740993\n"
        );
    }
}
