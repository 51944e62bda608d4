//! Turns the lines of an export into the tables of a SQLite database.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    fmt,
};

use rusqlite::{Connection, Statement};
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::values::{LargeIntegers, to_sql};
use crate::meter::Meter;

/// The column with the whole line of a row.
pub(super) const LINE_COLUMN: &str = "_row";

/// The column of a value that is no struct.
const VALUE_COLUMN: &str = "value";

const ROWS_PER_PROGRESS: u64 = 4096;

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

#[derive(Deserialize)]
#[serde(expecting = "a line of an export")]
struct Line<'a> {
    #[serde(borrow)]
    table: Option<Text<'a>>,
    /// A plain `Option` would take a null for a missing field.
    #[serde(borrow, default, deserialize_with = "present")]
    key: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    columns: Option<String>,
    #[serde(default)]
    key_names: Vec<String>,
    fields: Option<Vec<String>>,
    state: Option<IgnoredAny>,
    error: Option<String>,
    #[serde(default)]
    end: bool,
}

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

fn present<'a, D: Deserializer<'a>>(from: D) -> Result<Option<&'a RawValue>, D::Error> {
    Deserialize::deserialize(from).map(Some)
}

/// The fields of an object, in their order.
struct Fields<'a>(Vec<(Text<'a>, &'a RawValue)>);

impl<'a> Visitor<'a> for Fields<'a> {
    type Value = Fields<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut entries: A) -> Result<Fields<'a>, A::Error> {
        while let Some(entry) = entries.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

pub(super) struct Loader<'a> {
    database: &'a Connection,
    /// The statement in lower case. Without it, all tables are wanted.
    words: Option<&'a str>,
    /// Whether the tables get [`LINE_COLUMN`].
    pub(super) has_lines: bool,
    large: LargeIntegers,
    /// `None` for a table that the statement does not name.
    tables: BTreeMap<String, Option<Table<'a>>>,
    rows: u64,
    has_end: bool,
    meter: Meter,
}

#[derive(Default)]
struct Table<'a> {
    /// Those of the key come first.
    columns: Vec<String>,
    key_parts: usize,
    /// The position of each field's column.
    positions: HashMap<String, usize>,
    /// `None` if the values are no structs. An export of release 0.2.0 does not say so.
    fields: Option<Vec<String>>,
    /// How many of the columns the database has.
    created: usize,
    insert: Option<Statement<'a>>,
}

/// Both texts are in lower case.
pub(super) fn has_word(text: &str, word: &str) -> bool {
    let is_inner = |character: char| character.is_alphanumeric() || character == '_';
    text.match_indices(word)
        .any(|(at, _)| !text[..at].ends_with(is_inner) && !text[at + word.len()..].starts_with(is_inner))
}

/// Returns `name`, with a suffix if it is taken. SQL ignores the case of names.
pub(super) fn free_name(name: &str, taken: &[String]) -> String {
    let mut names =
        (1..).map(|number| if number == 1 { name.to_owned() } else { format!("{name}_{number}") });
    names.find(|name| !taken.iter().any(|it| it.eq_ignore_ascii_case(name))).unwrap_or_default()
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

impl<'a> Loader<'a> {
    pub(super) fn new(
        database: &'a Connection,
        words: Option<&'a str>,
        large: LargeIntegers,
        json: bool,
    ) -> Result<Loader<'a>> {
        database.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; BEGIN")?;
        // A statement about the schema must see all of it.
        let words: Option<&str> = words.filter(|it| !it.contains("sqlite_") && !it.contains("pragma"));
        let (tables, meter) = (BTreeMap::new(), Meter::new(json));
        Ok(Loader { database, words, has_lines: false, large, tables, rows: 0, has_end: false, meter })
    }

    /// SQLite's authorizer could name the tables, but it omits those of a `NATURAL JOIN`.
    pub(super) fn wants(&self, table: &str) -> bool {
        self.words.is_none_or(|words| has_word(words, &table.to_ascii_lowercase()))
    }

    /// The outer error means that the text is no line.
    pub(super) fn add(&mut self, text: &str) -> serde_json::Result<Result<(), String>> {
        Ok(self.add_line(serde_json::from_str(text)?, text).map_err(|error| error.to_string()))
    }

    fn add_line(&mut self, line: Line<'_>, text: &str) -> Result<()> {
        self.has_end |= line.end;
        match line {
            Line { error: Some(error), .. } => Err(error.into()),
            Line { state: Some(_), .. } => Err("only the export of a store has tables".into()),
            Line { columns: Some(name), key_names, fields, .. } => {
                let table: Option<Table<'_>> = self.table(&name, key_names, fields);
                match self.tables.insert(name, table) {
                    Some(_) => Err("`columns` must precede the rows of its table, and be there once".into()),
                    None => Ok(()),
                }
            }
            Line { table: Some(Text(name)), key: Some(key), value: Some(value), .. } => {
                let added: Result<()> = self.add_row(&name, [key, value], text);
                Ok(added.map_err(|cause| format!("the row {:.100} of `{name}`: {cause}", key.get()))?)
            }
            Line { table: Some(_), .. } => Err("a row needs `key` and `value`".into()),
            _ => Ok(()),
        }
    }

    fn table(&self, name: &str, key_names: Vec<String>, fields: Option<Vec<String>>) -> Option<Table<'a>> {
        let mut table = Table { key_parts: key_names.len(), fields, ..Table::default() };
        for name in key_names.iter().map(String::as_str).chain(self.has_lines.then_some(LINE_COLUMN)) {
            table.columns.push(free_name(name, &table.columns));
        }
        self.wants(name).then_some(table)
    }

    fn add_row(&mut self, name: &str, [key, value]: [&RawValue; 2], text: &str) -> Result<()> {
        let tuple = || serde_json::from_str::<Vec<&RawValue>>(key.get()).ok();
        if !self.tables.contains_key(name) {
            let names = |parts: Vec<&RawValue>| (0..parts.len()).map(|it| format!("key{it}")).collect();
            let table =
                self.table(name, tuple().map_or_else(|| vec!["key".to_owned()], names), Some(Vec::new()));
            self.tables.insert(name.to_owned(), table);
        }
        let Some(Some(table)) = self.tables.get_mut(name) else { return Ok(()) };
        let parts: Vec<&RawValue> = key.get().starts_with('[').then(tuple).flatten().unwrap_or_default();
        let mut cells: Vec<(usize, &RawValue)> = match table.key_parts {
            count if count == parts.len() => parts.into_iter().enumerate().collect(),
            1 => vec![(0, key)],
            count => return Err(format!("the key must have {count} parts").into()),
        };
        let is_object: bool = table.fields.is_some() && value.get().starts_with('{');
        let fields = is_object.then(|| value.deserialize_map(Fields(Vec::new()))).transpose()?;
        match fields.filter(|it| !it.0.iter().any(|(Text(name), _)| name.starts_with('$'))) {
            Some(Fields(fields)) => {
                cells.extend(fields.into_iter().map(|(Text(name), it)| (table.position(&name), it)))
            }
            None => cells.push((table.position(VALUE_COLUMN), value)),
        }
        if table.created < table.columns.len() || table.insert.is_none() {
            table.create_columns(self.database, name)?;
        }
        let Some(insert) = &mut table.insert else { return Ok(()) };
        insert.clear_bindings();
        for (position, cell) in cells {
            insert.raw_bind_parameter(position + 1, to_sql(cell.get(), self.large)?)?;
        }
        if self.has_lines {
            insert.raw_bind_parameter(table.key_parts + 1, text)?;
        }
        insert.raw_execute()?;
        self.rows += 1;
        if self.rows.is_multiple_of(ROWS_PER_PROGRESS) {
            self.meter.show(&format!("loaded {} rows, now from {name}", self.rows));
        }
        Ok(())
    }

    /// Returns the number of rows, and the names of the tables.
    pub(super) fn finish(self) -> Result<(u64, Vec<String>), String> {
        if !self.has_end {
            return Err(
                r#"the last line, {"end":true}, is missing, so the tables may be incomplete"#.to_owned()
            );
        }
        let mut names: Vec<String> = Vec::new();
        for (name, mut table) in self.tables.into_iter().filter_map(|(name, table)| Some((name, table?))) {
            // In a table with rows, the alias of a field would be a column of nulls.
            if table.insert.is_none() {
                let fields: Vec<String> =
                    table.fields.take().unwrap_or_else(|| vec![VALUE_COLUMN.to_owned()]);
                fields.iter().for_each(|field| _ = table.position(field));
                table.create_columns(self.database, &name).map_err(|it| format!("`{name}`: {it}"))?;
            }
            names.push(name);
        }
        self.database.execute_batch("COMMIT").map_err(|it| it.to_string())?;
        Ok((self.rows, names))
    }
}

impl<'a> Table<'a> {
    /// Adds the column if it is new.
    fn position(&mut self, field: &str) -> usize {
        if let Some(position) = self.positions.get(field) {
            return *position;
        }
        self.positions.insert(field.to_owned(), self.columns.len());
        self.columns.push(free_name(field, &self.columns));
        self.columns.len() - 1
    }

    /// The columns have no type, so SQLite converts no value.
    fn create_columns(&mut self, database: &'a Connection, name: &str) -> Result<()> {
        if self.columns.is_empty() {
            self.position(VALUE_COLUMN);
        }
        let (name, new): (String, Vec<String>) =
            (quoted(name), self.columns[self.created..].iter().map(|it| quoted(it)).collect());
        database.execute_batch(&match self.insert.take() {
            None => format!("CREATE TABLE {name} ({})", new.join(", ")),
            Some(_) => new.iter().map(|column| format!("ALTER TABLE {name} ADD COLUMN {column};")).collect(),
        })?;
        self.created = self.columns.len();
        self.insert = Some(
            database
                .prepare(&format!("INSERT INTO {name} VALUES ({})", vec!["?"; self.created].join(", ")))?,
        );
        Ok(())
    }
}
