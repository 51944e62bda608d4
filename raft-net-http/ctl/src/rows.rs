//! The command `table`.

pub(crate) mod aligned;
mod bulk;

use std::{
    io::{self, IsTerminal, Write},
    path::PathBuf,
};

use clap::{Arg, ArgAction, ArgMatches, Command};
use raft_actor_client::{
    Operator,
    internal::tables::{PAGE_ROWS_MAX, RowChange, RowsRequest},
};

use crate::{
    Failure,
    flags::{integer, path, switch},
    status::print_json,
};

pub(crate) fn command() -> Command {
    let name = |help: &'static str| Arg::new("name").required(true).help(help);
    let key = |help: &'static str| Arg::new("key").num_args(0..).allow_negative_numbers(true).help(help);
    let row = || [name("Name of the table"), key("Key of the row, with one argument for each part")];
    let limit =
        Arg::new("limit").long("limit").value_name("ROWS").value_parser(integer::<usize>(1..=u64::MAX));
    let limit = limit.help("Stop after this many rows");
    let file = |help: &'static str| Arg::new("file").required(true).value_parser(path()).help(help);
    let dry_run = || switch("dry-run", "Check all lines against their rows, and change nothing");
    let field = Arg::new("field").long("field").value_name("NAME=VALUE").action(ArgAction::Append);
    let field = field.value_parser(assignment).required_unless_present("value").help(
        "New value of a field, such as address.city=Bonn. It is JSON if the field accepts that, or else text",
    );
    let value = Arg::new("value").long("value").value_name("VALUE").allow_negative_numbers(true);
    Command::new("table")
        .about("List the tables and indexes of a store")
        .subcommand(Command::new("get").about("Print the rows of a table or an index").args([
            name("Name of the table or the index"),
            key("Its key, or the first parts of it, with one argument for each part"),
            limit.clone(),
        ]))
        .subcommand(
            Command::new("duplicates")
                .about("Print the rows that share a key in a unique index")
                .args([name("Name of the index"), limit.clone()]),
        )
        .subcommand(
            Command::new("faulty")
                .about(
                    "Print the rows that the node cannot decode or index, or the failing keys of a schedule",
                )
                .args([name("Name of the table"), limit]),
        )
        .subcommand(
            Command::new("reindex")
                .about("Empty an index, and fill it with the leader's function. Its reads fail meanwhile")
                .arg(name("Name of the index")),
        )
        .subcommand(
            Command::new("set")
                .about("Correct a row or raise a sequence, and print the correction")
                .args(row())
                .args([field, value.conflicts_with("field").help("New value of the whole row")]),
        )
        .subcommand(Command::new("delete").about("Delete a row, and print the correction").args(row()))
        .subcommand(
            Command::new("put")
                .about("Put back missing rows. A line with `old` replaces a row that still has that value")
                .arg(file("Lines from `table get` or `export`, or - for standard input"))
                .args([
                    dry_run(),
                    switch("resume", "Let a line with `old` count as done if its row has the new value"),
                ]),
        )
        .subcommand(
            Command::new("undo")
                .about("Undo corrections, the last one first")
                .arg(file("Corrections from this command or from `replay`, or - for standard input"))
                .arg(dry_run()),
        )
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let parts: Option<(&str, &str)> = text.split_once('=').filter(|(name, _)| !name.is_empty());
    parts.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("it must be NAME=VALUE")
}

pub(crate) fn run(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let is_aligned: bool = !json && io::stdout().is_terminal();
    let Some((command, flags)) = flags.subcommand() else {
        let tables = operator.tables()?;
        return match is_aligned {
            true => Ok(write!(out, "{}", aligned::tables(&tables))?),
            false => tables.iter().try_for_each(|table| print_json(table, out)),
        };
    };
    if let Ok(Some(file)) = flags.try_get_one::<PathBuf>("file") {
        let is_undo: bool = command == "undo";
        let (resumes, is_dry) = (is_undo || flags.get_flag("resume"), flags.get_flag("dry-run"));
        return bulk::Bulk { operator, is_undo, resumes, json }.run(file, is_dry, out);
    }
    let table: String = flags.get_one::<String>("name").cloned().unwrap_or_default();
    let key: Vec<String> = flags.try_get_many("key").ok().flatten().into_iter().flatten().cloned().collect();
    let change: RowChange = match command {
        "set" => {
            let whole = flags.get_one::<String>("value").map(|value| (String::new(), value.clone()));
            let fields = flags.get_many("field").into_iter().flatten().cloned().chain(whole).collect();
            RowChange::Set { table, key, fields }
        }
        "delete" => RowChange::Delete { table, key },
        "reindex" => RowChange::Reindex(table),
        _ => {
            let request = RowsRequest {
                table,
                prefix: key,
                duplicates: command == "duplicates",
                faulty: command == "faulty",
                after: None,
                limit: None,
            };
            return print_rows(operator, request, flags.get_one("limit").copied(), is_aligned, out);
        }
    };
    Ok(writeln!(out, "{}", operator.correct_row(&change)?.line)?)
}

/// Prints each page as it arrives, so a large table needs little memory.
fn print_rows(
    operator: &Operator,
    mut request: RowsRequest,
    limit: Option<usize>,
    is_aligned: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (limit, mut printed): (usize, usize) = (limit.unwrap_or(usize::MAX), 0);
    loop {
        request.limit = Some(PAGE_ROWS_MAX.min(limit - printed));
        let page = operator.rows(&request)?;
        match is_aligned && !page.lines.is_empty() {
            true => write!(out, "{}", aligned::rows(&page.lines))?,
            false => page.lines.iter().try_for_each(|line| writeln!(out, "{line}"))?,
        }
        (request.after, printed) = (page.next, printed + page.lines.len());
        if request.after.is_none() || printed >= limit {
            break;
        }
    }
    if is_aligned && printed == 0 {
        writeln!(out, "no rows")?;
    }
    Ok(())
}
