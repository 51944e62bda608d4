//! How a leader runs the requests of a store, and how every node writes their rows. This is public only for
//! our store and our simulator.
//!
//! A *run* is a batch of requests that the leader executes before they enter the log. It changes nothing that
//! a read or a snapshot sees. Each request gets an [executed entry](crate::model::executed).
#![allow(missing_docs, reason = "the module is no part of the stable API")]

use std::{
    any::Any,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use bytes::Bytes;

use super::{Allowance, Correction, Position, RecordChange, StateMachineError};
use crate::model::{
    error::WriteError,
    executed::{Executed, Verdict, Work},
    types::{ClusterTime, LogId, LogIndex},
};

/// What the consensus actor asks of a run.
pub(crate) struct RunOrder {
    /// The entry that the first one of the run must follow.
    pub(crate) after: LogId,
    pub(crate) time: ClusterTime,
    /// The version in the membership.
    pub(crate) version: u32,
    /// Whether the state contains `after`. The run then forgets the changes of all earlier runs.
    pub(crate) is_fresh: bool,
    /// A log without commands must stay so until its first request, unless `fire` is due.
    pub(crate) is_log_empty: bool,
    /// Whether a pending deadline needs an entry, so that a crash loses little time.
    pub(crate) keeps_time: bool,
    pub(crate) requests: Vec<(Bytes, Option<Allowance>)>,
}

/// What a run returns to the consensus actor.
#[derive(Default)]
pub(crate) struct RunResult {
    /// The requests that the run has reached have one entry each, in their order.
    pub(crate) entries: Vec<(Work, Bytes)>,
    /// When the store has work of its own, and when the next run should do it.
    pub(crate) due: Option<ClusterTime>,
    pub(crate) deadline: Option<ClusterTime>,
    /// Whether the next run must be a fresh one.
    pub(crate) ends_series: bool,
    /// The index and the cause of each request on which the application has failed.
    pub(crate) failures: Vec<(LogIndex, String)>,
    /// See [`Runner::problem`].
    pub(crate) problem: Option<String>,
}

/// A run in progress.
pub struct Run<'a> {
    pub(crate) order: RunOrder,
    pub(crate) setup: RunSetup,
    /// Without this, a failure of the application stops the node.
    pub(crate) survives_failures: bool,
    /// Returns whether the run has taken at least this long.
    pub(crate) has_taken: &'a dyn Fn(Duration) -> bool,
    pub(crate) result: RunResult,
}

/// Receives the response that the client of an entry gets once the entry is committed.
pub type KeepAnswer<'a, O> = &'a mut dyn FnMut(LogId, Result<O, WriteError>);

#[derive(Clone)]
pub struct RunSetup {
    /// See `RunOrder::is_fresh`.
    pub is_fresh: bool,
    pub entry_bytes_max: usize,
    /// The leader's Unix time, in milliseconds.
    pub date: u64,
    /// Each written row sets this, so that a large command does not count as hanging.
    pub progress: Arc<AtomicBool>,
}

/// The error of a fresh run in a build whose declarations differ from those that have written the state.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unfit(pub String);

pub type RunWork<'a> = &'a mut dyn FnMut(&mut dyn Runner) -> Result<(), StateMachineError>;

/// A store that logs rows.
pub trait Executor {
    /// Calls `work` once, inside a batch that writes nothing.
    fn run(&mut self, setup: &RunSetup, work: RunWork<'_>) -> Result<(), StateMachineError>;

    /// Writes the rows of committed entries, together with their records. Runs no code of the application.
    fn write_rows(&mut self, source: &mut dyn RowSource) -> Result<(), StateMachineError>;

    /// Fails unless a node with this build could serve the whole state. Only for the end of a replay.
    fn check_build(&mut self) -> Result<(), StateMachineError>;

    /// Returns the value of a row, by the key that `ChangedRows` has.
    fn stored_row(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, StateMachineError>;

    /// Begins the version of this build at once, with all its indexes.
    fn begin_rehearsal(&mut self) -> Result<(), StateMachineError>;

    /// Runs the work of an entry again, and then writes the logged rows instead of its own.
    fn rehearse(
        &mut self,
        at: Position,
        work: Option<Rerun<'_>>,
        logged: Executed<'_>,
    ) -> Result<Option<Rehearsed>, StateMachineError>;
}

#[derive(Clone, Copy)]
pub enum Rerun<'a> {
    Command(&'a [u8]),
    Fire,
    DueKey(&'a [u8]),
}

/// What this build would have done instead of a logged entry.
pub struct Rehearsed {
    /// The output in MessagePack, and the rows.
    pub own: Result<(Bytes, Vec<u8>), Undone>,
    /// The rows of each side that the other would have left with another value.
    pub own_changes: Vec<u8>,
    pub logged_changes: Vec<u8>,
}

pub trait RowSource {
    /// Returns the index of the next entry, with its rows if it is an executed one.
    fn next_rows(&mut self) -> Result<Option<(LogIndex, Option<Bytes>)>, StateMachineError>;

    /// Called after the last entry.
    fn records(&mut self) -> Vec<RecordChange>;
}

/// The store during a run. An error means that the database has failed. `at` has the membership's version.
pub trait Runner {
    /// Does this kind of the store's own work if it is due. Returns the rows, if it needs an entry.
    fn tick(&mut self, work: Work, at: Position) -> Result<Option<Vec<u8>>, StateMachineError>;

    /// Runs a request as one transaction, whose rows may have `room` bytes.
    fn request(
        &mut self,
        at: Position,
        task: Task<'_>,
        room: usize,
    ) -> Result<Result<Done, Undone>, StateMachineError>;

    /// Returns when [`Runner::tick`] has work again.
    fn deadline(&mut self, now: ClusterTime) -> Result<Option<ClusterTime>, StateMachineError>;

    /// Returns how long it takes until a schedule has a key due.
    fn time_until_due_key(&mut self) -> Result<Option<Duration>, StateMachineError>;

    /// Runs the key that has been due for longest, as one transaction.
    fn run_due_key(&mut self, at: Position) -> Result<Option<DueKey>, StateMachineError>;

    /// Returns why the store's own work does not advance.
    fn problem(&self) -> Option<String>;
}

#[derive(Clone, Copy)]
pub enum Task<'a> {
    Command(&'a Bytes),
    Acknowledge(&'a str, u64, &'a [u64]),
    Correct(&'a Correction),
}

pub struct DueKey {
    /// The key of its row in the schedule.
    pub key: Vec<u8>,
    pub verdict: Verdict,
    pub rows: Vec<u8>,
}

/// A request with a result.
pub struct Done {
    /// The output of a command, or a [`Corrected`](super::Corrected).
    pub output: Box<dyn Any + Send>,
    /// The output in MessagePack. Empty if it can't be encoded.
    pub encoded: Bytes,
    /// Whether the command erases stored outputs, and whether its own output is one of them.
    pub erases: bool,
    pub erases_own: bool,
    pub rows: Vec<u8>,
}

/// A request without a result and without changes.
pub enum Undone {
    /// A duplicate or an existing key. The text is for the client, like the next three.
    Conflict(String),
    /// The client has sent a wrong cursor.
    Invalid(String),
    TooLarge(String),
    /// An index is not ready, or an outbox is full.
    Later(String),
    /// A panic or an error. The text can quote data, like the next one.
    Failed(String),
    /// This build can't decode a row.
    Undecodable(String),
    NotYet {
        version: u32,
        in_force: u32,
    },
}

impl Undone {
    pub fn cause(&self) -> String {
        match self {
            Undone::NotYet { version, in_force } => format!("it needs version {version}, and not {in_force}"),
            Undone::Conflict(cause)
            | Undone::Invalid(cause)
            | Undone::TooLarge(cause)
            | Undone::Later(cause)
            | Undone::Failed(cause)
            | Undone::Undecodable(cause) => cause.clone(),
        }
    }
}
