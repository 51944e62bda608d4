//! SQL statements of clients. A statement must have the same result on every node, and must not stop a node.

use std::{
    error,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use rusqlite::{
    Connection, Error, ErrorCode, Result,
    functions::FunctionFlags,
    hooks::{Action, AuthAction, AuthContext, Authorization},
    params_from_iter,
    types::{Value, ValueRef},
};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

/// The limits of a query. An endless one would use all memory, and block the checkpoints of the WAL.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const QUERY_BYTES_MAX: usize = 64 << 20;

/// An SQL statement. The parameters replace the question marks in it.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Statement {
    pub sql: String,
    #[serde(default)]
    pub parameters: Vec<Json>,
}

impl Statement {
    /// Returns the number of changed rows, or a message if the client made a mistake. After a mistake, the
    /// statement has changed nothing, or has rolled back the whole transaction.
    pub fn execute(&self, connection: &mut Connection) -> Result<Result<u64, String>> {
        if let Some(message) = forbidden_word(&self.sql) {
            return Ok(Err(message));
        }
        // After the highest row id, SQLite chooses random ones.
        let highest_id: Arc<OnceLock<String>> = Arc::default();
        let found = highest_id.clone();
        connection.update_hook(Some(move |action: Action, _: &str, table: &str, id: i64| {
            if id == i64::MAX && action != Action::SQLITE_DELETE {
                found.get_or_init(|| format!("the row ids of {table} must be below {id}"));
            }
        }))?;
        connection.execute_batch("SAVEPOINT statement")?;
        let before = connection.total_changes();
        connection.authorizer(Some(authorize_write))?;
        let result = connection.execute(&self.sql, params_from_iter(self.parameters.iter().map(to_sql)));
        connection.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
        let mistake: String = match (result, highest_id.get()) {
            (Err(error), _) if !is_mistake(&error) => return Err(error),
            (_, Some(message)) => message.clone(),
            (Err(error), None) => error.to_string(),
            (Ok(_), None) => {
                connection.execute_batch("RELEASE statement")?;
                return Ok(Ok(connection.total_changes() - before));
            }
        };
        if !connection.is_autocommit() {
            connection.execute_batch("ROLLBACK TO statement; RELEASE statement")?;
        }
        Ok(Err(mistake))
    }

    /// Returns the rows of a query.
    pub fn query(
        &self,
        reader: &mut Connection,
    ) -> Result<Vec<Vec<Json>>, Box<dyn error::Error + Send + Sync>> {
        let start = Instant::now();
        reader.progress_handler(1000, Some(move || start.elapsed() > QUERY_TIMEOUT))?;
        reader.authorizer(Some(authorize_read))?;
        let mut query = reader.prepare(&self.sql)?;
        let columns = 0..query.column_count();
        let mut rows = query.query(params_from_iter(self.parameters.iter().map(to_sql)))?;
        let (mut result, mut bytes) = (Vec::new(), 0);
        while let Some(row) = rows.next()? {
            let values: Vec<ValueRef<'_>> =
                columns.clone().map(|at| row.get_ref(at)).collect::<Result<_>>()?;
            bytes += values.iter().map(json_bytes).sum::<usize>();
            if bytes > QUERY_BYTES_MAX {
                return Err(format!("the result needs more than {QUERY_BYTES_MAX} bytes; select less").into());
            }
            result.push(values.into_iter().map(to_json).collect());
        }
        Ok(result)
    }
}

/// Returns a message if a write contains a forbidden word. The authorizer can't find these: it sees no
/// keywords, and misses the tables in `REFERENCES`, `RENAME TO` and `NATURAL JOIN`.
fn forbidden_word(sql: &str) -> Option<String> {
    sql.to_ascii_lowercase().split(|c: char| !c.is_ascii_alphanumeric() && c != '_').find_map(|word| {
        let reason: &str = match word {
            "initially" => "a deferred constraint would fail the whole batch",
            "autoincrement" => "its last id would look like a full disk",
            "raft" => "this table belongs to the node",
            _ if word == "dbstat" || word.starts_with("sqlite_") || word.starts_with("pragma_") => {
                "the internals of SQLite differ between nodes"
            }
            _ => return None,
        };
        Some(format!("a write cannot contain `{word}`: {reason}; send text as a parameter"))
    })
}

/// Returns whether a client caused this error. Every node then gets the same error. Any other error, such as
/// a full disk, stops the node.
fn is_mistake(error: &Error) -> bool {
    use ErrorCode::*;
    let code = match error {
        Error::SqliteFailure(error, _) | Error::SqlInputError { error, .. } => error.code,
        _ => return true,
    };
    matches!(code, Unknown | ConstraintViolation | TypeMismatch | TooBig | AuthorizationForStatementDenied)
}

/// Allows statements that only read or change tables. This excludes `COMMIT`, `ATTACH` and `PRAGMA`.
/// Recursive queries are not allowed either: they could run forever.
fn authorize_write(context: AuthContext<'_>) -> Authorization {
    use AuthAction::*;
    match context.action {
        // `CREATE TABLE temp.t` inserts into the temporary schema, which a restart loses.
        Insert { .. } if context.database_name != Some("main") => Authorization::Deny,
        Select | Function { .. } | Read { .. } | Insert { .. } | Update { .. } | Delete { .. } => {
            Authorization::Allow
        }
        CreateTable { .. } | AlterTable { .. } | DropTable { .. } | CreateView { .. } | DropView { .. } => {
            Authorization::Allow
        }
        CreateIndex { .. }
        | Reindex { .. }
        | DropIndex { .. }
        | CreateTrigger { .. }
        | DropTrigger { .. } => Authorization::Allow,
        _ => Authorization::Deny,
    }
}

/// Allows queries, and the pragmas that describe the schema. Other pragmas can affect the whole process, and
/// `ATTACH` opens any file.
fn authorize_read(context: AuthContext<'_>) -> Authorization {
    use AuthAction::*;
    match context.action {
        Select | Function { .. } | Read { .. } | Recursive => Authorization::Allow,
        Pragma {
            pragma_name: "table_list" | "table_info" | "index_list" | "index_info" | "foreign_key_list",
            ..
        } => Authorization::Allow,
        _ => Authorization::Deny,
    }
}

/// Makes each function fail that can return something else on another node, such as `random()`. SQLite marks
/// these functions, except for those that work with dates. They use the clock if their argument is `now`.
pub fn forbid_functions(connection: &Connection) -> Result<()> {
    let mut query = connection.prepare(
        "SELECT DISTINCT name, narg, flags FROM pragma_function_list WHERE type = 's' AND (flags & 0x800 = 0
         OR name IN ('date', 'time', 'datetime', 'julianday', 'unixepoch', 'strftime', 'timediff'))",
    )?;
    let functions = query.query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
    for (name, arguments, flags) in functions.collect::<Result<Vec<(String, i32, i32)>>>()? {
        let message = format!("{name}() can differ between nodes; send its result as a parameter");
        // Without this flag, a `CHECK` could name the function, and no new connection could load the schema.
        let flags = FunctionFlags::from_bits_truncate(flags) & FunctionFlags::SQLITE_DIRECTONLY;
        connection.create_scalar_function(
            &*name,
            arguments,
            FunctionFlags::default() | flags,
            move |_| Err::<i64, _>(Error::UserFunctionError(message.clone().into())),
        )?;
    }
    Ok(())
}

fn to_sql(value: &Json) -> Value {
    match value {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Integer((*value).into()),
        Json::Number(value) => match value.as_i64() {
            Some(integer) => Value::Integer(integer),
            None => Value::Real(value.as_f64().unwrap_or_default()),
        },
        Json::String(value) => Value::Text(value.clone()),
        other => Value::Text(other.to_string()),
    }
}

/// Returns how much memory a value needs as JSON. A blob becomes an array of numbers.
fn json_bytes(value: &ValueRef<'_>) -> usize {
    match value {
        ValueRef::Text(text) => size_of::<Json>() + text.len(),
        ValueRef::Blob(blob) => size_of::<Json>() * (1 + blob.len()),
        _ => size_of::<Json>(),
    }
}

fn to_json(value: ValueRef<'_>) -> Json {
    match value {
        ValueRef::Null => Json::Null,
        ValueRef::Integer(value) => value.into(),
        ValueRef::Real(value) => value.into(),
        ValueRef::Text(value) => String::from_utf8_lossy(value).into(),
        ValueRef::Blob(value) => value.into(),
    }
}
