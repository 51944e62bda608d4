//! The command `table`.

mod aligned;

use std::{
    fs,
    io::{self, IsTerminal, Read, Write},
    path::PathBuf,
};

use clap::{Arg, ArgAction, ArgMatches, Command};
use raft_actor_client::{
    Operator,
    internal::{
        decode_text,
        tables::{PAGE_ROWS_MAX, RowChange, RowsRequest},
    },
};
use serde::de::IgnoredAny;

use crate::{
    Failure,
    flags::{integer, path},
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
                .about("Correct a row, and print the correction")
                .args(row())
                .args([field, value.conflicts_with("field").help("New value of the whole row")]),
        )
        .subcommand(Command::new("delete").about("Delete a row, and print the correction").args(row()))
        .subcommand(
            Command::new("put")
                .about("Put back missing rows. A line with `old` replaces a row that still has that value")
                .arg(file("Lines from `table get` or `export`, or - for standard input")),
        )
        .subcommand(
            Command::new("undo")
                .about("Undo corrections, the last one first")
                .arg(file("Corrections from this command or from `replay`, or - for standard input")),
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
        return correct_each(operator, &read(file)?, command == "undo", out);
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

fn read(file: &PathBuf) -> Result<String, Failure> {
    let mut input: Vec<u8> = Vec::new();
    let bytes = if file == "-" { io::stdin().read_to_end(&mut input).map(|_| input) } else { fs::read(file) };
    let text =
        bytes.map_err(|it| it.to_string()).and_then(|it| decode_text(&it).map_err(|it| it.to_string()));
    text.map_err(|cause| Failure::Refused(format!("cannot read {}: {cause}", file.display())))
}

/// Returns each JSON value in a text, with the number of its first line.
fn objects(text: &str) -> Result<Vec<(usize, &str)>, Failure> {
    let (mut values, mut objects) =
        (serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>(), Vec::new());
    let (mut start, mut line): (usize, usize) = (0, 1);
    while let Some(value) = values.next() {
        value.map_err(|error| Failure::Refused(format!("the input is not valid JSON: {error}")))?;
        let part: &str = &text[start..values.byte_offset()];
        (start, line) = (values.byte_offset(), line + part.matches('\n').count());
        objects.push((line - part.trim_start().matches('\n').count(), part.trim_start()));
    }
    match objects.is_empty() {
        true => Err(Failure::Refused("the input is empty".to_owned())),
        false => Ok(objects),
    }
}

/// Each object is a correction of its own. The first failure ends the command.
fn correct_each(operator: &Operator, text: &str, is_undo: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let mut objects: Vec<(usize, &str)> = objects(text)?;
    if is_undo {
        objects.reverse();
    }
    for (done, (line, object)) in objects.iter().enumerate() {
        let change: RowChange = if is_undo { RowChange::Undo } else { RowChange::Put }((*object).to_owned());
        let progress = |done: usize| format!("{done} of {} corrections are done", objects.len());
        let changed = operator.correct_row(&change).map_err(|error| match done {
            0 => Failure::from(error),
            _ => Failure::from(error).after(&format!("this is line {line}; {}", progress(done))),
        })?;
        // A closed pipe would count as a success, although corrections remain.
        writeln!(out, "{}", changed.line).map_err(|error| Failure::Incomplete {
            message: format!("{}\n{}", Failure::from(error), progress(done + 1)),
            is_unknown: true,
        })?;
    }
    Ok(())
}
