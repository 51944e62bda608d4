//! A state machine that keeps its state in SQLite.

use std::{fs::File, io, path::PathBuf};

use bytes::Bytes;
use raft_actor::{
    Batch, BatchStateMachine, SnapshotView, StateMachineError,
    state_machine::{RecordChange, Records},
};
use rusqlite::{Connection, MAIN_DB, OpenFlags, Result, backup::Progress};
use tempfile::NamedTempFile;

use crate::statement::{Statement, forbid_functions};

pub struct Database {
    connection: Connection,
    path: PathBuf,
}

impl Database {
    pub fn open(path: impl Into<PathBuf>) -> Result<Database> {
        let path = path.into();
        let connection = Connection::open(&path)?;
        // With `NORMAL`, commits are atomic, but not flushed. The statements are on disk already, in the log.
        // On macOS, only `fullfsync` flushes the cache of the disk.
        connection.execute_batch(
            "PRAGMA journal_mode = WAL;
             PRAGMA synchronous = NORMAL;
             PRAGMA fullfsync = ON;
             CREATE TABLE IF NOT EXISTS raft (key BLOB PRIMARY KEY, value BLOB)",
        )?;
        forbid_functions(&connection)?;
        Ok(Database { connection, path })
    }

    /// Opens a connection that can only read. It sees the current state, whatever changes later.
    pub fn reader(&self) -> Result<Connection> {
        let reader = Connection::open_with_flags(&self.path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        reader.execute_batch("BEGIN; SELECT * FROM sqlite_schema")?;
        Ok(reader)
    }
}

impl BatchStateMachine for Database {
    type Command = Statement;
    /// The number of changed rows, or the mistake of the client.
    type Output = Result<u64, String>;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Database>) -> Result<(), StateMachineError> {
        let mut done: Vec<Statement> = Vec::new();
        self.connection.execute_batch("BEGIN")?;
        while let Some((_, statement)) = batch.next()? {
            let output = statement.execute(&mut self.connection)?;
            if self.connection.is_autocommit() {
                // A few errors roll back the whole transaction. Repeat the earlier statements.
                self.connection.execute_batch("BEGIN")?;
                done.iter().try_for_each(|earlier| earlier.execute(&mut self.connection).map(drop))?;
            }
            if output.is_ok() {
                done.push(statement);
            }
            batch.reply(output);
        }
        store(&self.connection, batch.records())?;
        Ok(self.connection.execute_batch("COMMIT")?)
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        let mut query = self.connection.prepare("SELECT key, value FROM raft")?;
        let records = query.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        Ok(Some(records.collect::<Result<_>>()?))
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        // With `FULL`, the next commit that writes something is flushed, together with all earlier ones.
        let flush = "PRAGMA synchronous = FULL; PRAGMA user_version = 1; PRAGMA synchronous = NORMAL";
        Ok(self.connection.execute_batch(flush)?)
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        let (reader, copy) = (self.reader()?, NamedTempFile::new()?);
        Ok(Some(Box::new(move |writer| {
            reader.backup(MAIN_DB, copy.path(), None::<fn(Progress)>).map_err(io::Error::other)?;
            io::copy(&mut File::open(copy.path())?, writer)?;
            Ok(())
        })))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut copy = NamedTempFile::new()?;
        io::copy(reader, &mut copy)?;
        let received = Connection::open(copy.path())?;
        received.execute_batch("PRAGMA journal_mode = DELETE; BEGIN; DELETE FROM raft")?;
        store(&received, records.iter().map(|(key, value)| (key.clone(), Some(value.clone()))))?;
        received.execute_batch("COMMIT")?;
        // This replaces the whole database in one transaction.
        Ok(self.connection.restore(MAIN_DB, copy.path(), None::<fn(Progress)>)?)
    }

    // The parameters are JSON values, which the default encoding does not support.
    fn encode_command(statement: &Statement) -> Result<Bytes, StateMachineError> {
        Ok(serde_json::to_vec(statement)?.into())
    }

    fn decode_command(bytes: &Bytes) -> Result<Statement, StateMachineError> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

/// Stores the records of the node.
fn store(connection: &Connection, changes: impl Iterator<Item = RecordChange>) -> Result<()> {
    let mut insert = connection.prepare("REPLACE INTO raft VALUES (?, ?)")?;
    let mut delete = connection.prepare("DELETE FROM raft WHERE key = ?")?;
    for (key, value) in changes {
        match value {
            Some(value) => insert.execute((key, value))?,
            None => delete.execute([key])?,
        };
    }
    Ok(())
}
