//! The command `sql`. It copies tables into a temporary SQLite database, and runs one statement there.

mod functions;
mod loading;
mod results;
mod values;

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::{Arg, ArgMatches, Command};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raft_actor::internal::{TableInfo, TableState, sync_shared_directory};
use raft_actor_client::{Operator, internal::read_objects};
use rusqlite::{Connection, config::DbConfig, limits::Limit};
use tempfile::NamedTempFile;

use self::{loading::Loader, values::LargeIntegers};
use crate::{Failure, flags::path, input::read_file, terminal::note};

pub(crate) fn command() -> Command {
    let file = |name: &'static str| Arg::new(name).long(name).value_name("FILE").value_parser(path());
    Command::new("sql").about("Run a read-only SQL statement on one consistent view of a store").args([
        Arg::new("statement").required_unless_present("out").help("One statement in the dialect of SQLite"),
        file("from").help("Read this export instead of a running store, or - for standard input"),
        file("out").help("Write all tables to this new SQLite database"),
        Arg::new("large-integers")
            .long("large-integers")
            .value_name("FORM")
            .value_parser(["text", "real"])
            .help("Load an integer that exceeds i64 as text, which sorts wrongly, or as a rounded float"),
    ])
}

pub(crate) fn run(
    operator: impl FnOnce() -> Result<Operator, Failure>,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (statement, target): (Option<&String>, Option<&PathBuf>) =
        (flags.get_one("statement"), flags.get_one("out"));
    let large: LargeIntegers = match flags.get_one::<String>("large-integers").map(String::as_str) {
        Some("text") => LargeIntegers::Text,
        Some(_) => LargeIntegers::Real,
        None => LargeIntegers::Refused,
    };
    let file: Option<NamedTempFile> = target.map(|it| beside(it).map_err(unwritable(it))).transpose()?;
    // SQLite deletes a database without a name when it is closed, and keeps only its cache in memory.
    let database =
        Connection::open(file.as_ref().map_or(Path::new(""), NamedTempFile::path)).map_err(refused)?;
    let words: Option<String> = statement.filter(|_| target.is_none()).map(|it| it.to_ascii_lowercase());
    let mut loader = Loader::new(&database, words.as_deref(), large, json).map_err(refused)?;
    loader.has_lines =
        statement.is_some_and(|it| loading::has_word(&it.to_ascii_lowercase(), loading::LINE_COLUMN));
    match flags.get_one::<PathBuf>("from") {
        Some(export) => read_file(export, &mut |number, line| {
            Ok(loader.add(line)?.map_err(|cause| format!("line {number}: {cause}")))
        })?,
        None => download(&operator()?, &mut loader)?,
    }
    let (rows, names): (u64, Vec<String>) = loader.finish().map_err(Failure::Refused)?;
    if let (Some(file), Some(target)) = (file, target) {
        publish(file, target).map_err(unwritable(target))?;
        note(&format!("saved {}: {rows} rows in {} tables", target.display(), names.len()), json);
    }
    statement.map_or(Ok(()), |statement| query(&database, statement, json, out))
}

fn download(operator: &Operator, loader: &mut Loader<'_>) -> Result<(), Failure> {
    let has_rows = |it: &&TableInfo| it.table.is_none() && it.state == TableState::Ready;
    let tables: Vec<TableInfo> = operator.tables()?;
    let wanted = tables.iter().filter(has_rows).filter(|it| loader.wants(&it.name));
    let query: Vec<String> =
        wanted.map(|it| format!("table={}", utf8_percent_encode(&it.name, NON_ALPHANUMERIC))).collect();
    let mut lines = operator.export_tables(&query.join("&"))?;
    let loaded: Result<(), String> = read_objects(&mut lines, &mut |_, line| loader.add(line));
    loaded.map_err(|cause| Failure::Refused(format!("cannot load the tables: {cause}")))
}

fn query(database: &Connection, text: &str, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    functions::add_to(database).map_err(refused)?;
    database.pragma_update(None, "query_only", true).map_err(refused)?;
    // Nothing else stops `ATTACH` and `VACUUM INTO` from creating files.
    database.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0).map_err(refused)?;
    // Otherwise, a misspelt name in double quotes is a string.
    database.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false).map_err(refused)?;
    let mut statement = database.prepare(text).map_err(|error| explain(database, error))?;
    if !statement.readonly() || statement.column_count() == 0 {
        return Err(refused("the statement must be a query; to change rows, use `raftctl table put`"));
    }
    results::print(&mut statement, json, out)
}

/// Adds the names that exist to an error about one that does not.
fn explain(database: &Connection, error: rusqlite::Error) -> Failure {
    const COLUMNS: &str = "SELECT group_concat(line, char(10)) FROM (SELECT t.name || ': ' || \
        (SELECT group_concat(name, ', ') FROM pragma_table_info(t.name)) AS line FROM sqlite_schema t)";
    let message: String = match error {
        rusqlite::Error::SqlInputError { msg: message, .. } => message,
        rusqlite::Error::MultipleStatement => "pass only one statement".to_owned(),
        rusqlite::Error::Empty => "the statement is empty".to_owned(),
        other => other.to_string(),
    };
    match database.query_one(COLUMNS, [], |row| row.get::<_, String>(0)) {
        Ok(columns) if message.starts_with("no such column") => {
            refused(format!("{message}; the columns are:\n{columns}"))
        }
        _ if message.starts_with("no such table") => refused(format!(
            "{message}; `select name from sqlite_schema` lists the tables, which exclude indexes"
        )),
        _ => refused(message),
    }
}

/// Only its owner can read the file.
fn beside(target: &Path) -> io::Result<NamedTempFile> {
    if target.symlink_metadata().is_ok() {
        return Err(io::Error::other("it exists; delete it, or choose another name"));
    }
    NamedTempFile::new_in(std::path::absolute(target)?.parent().unwrap_or(target))
}

fn publish(file: NamedTempFile, target: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    let directory: PathBuf = file.path().with_file_name("");
    file.persist_noclobber(target)?;
    sync_shared_directory(&directory)
}

fn unwritable(target: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| refused(format!("cannot write {}: {error}", target.display()))
}

fn refused(cause: impl ToString) -> Failure {
    Failure::Refused(cause.to_string())
}
