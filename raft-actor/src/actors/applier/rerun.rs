//! Runs the requests of executed entries again, to compare a build with the one that has led.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    entry::Entry,
    executed::{CONFLICTED, Executed, SKIPPED, Verdict, Work},
    state_machine::{
        Position, StateMachineError,
        execution::{Done, Executor, RunSetup, Runner, Task, Undone},
    },
    types::{ClusterTime, LogId, LogIndex},
};

/// Returns the entry that this build would have logged in `version`. `command` is that of the application.
pub(super) fn rerun(
    store: &mut dyn Executor,
    (entry, logged): (&Entry, Executed<'_>),
    command: Option<&[u8]>,
    version: u32,
) -> Result<Bytes, StateMachineError> {
    let at: Position = Position::new(entry.id).with_time(entry.time).with_version(version);
    let setup = RunSetup { is_fresh: true, entry_bytes_max: usize::MAX, progress: Arc::default() };
    let (mut rows, mut output, mut verdict): (Vec<u8>, Bytes, Verdict) =
        (Vec::new(), Bytes::copy_from_slice(logged.output), logged.verdict);
    store.run(&setup, &mut |store| {
        rows = begin_version(store, at)?;
        match (logged.work, command) {
            (Work::Fire, _) => rows.extend(store.tick(Work::Fire, at)?.unwrap_or_default()),
            (Work::Request, Some(command)) => {
                match store.request(at, Task::Command(&Bytes::copy_from_slice(command)), usize::MAX)? {
                    Ok(Done { encoded, rows: own, .. }) => {
                        (output, verdict) = (encoded, Verdict::Applied);
                        rows.extend(own);
                    }
                    Err(Undone::Conflict(_)) => (output, verdict) = (CONFLICTED.into(), Verdict::Failed),
                    Err(_) if verdict == Verdict::Failed => output = SKIPPED.into(),
                    Err(undone) => return Err(describe(undone).into()),
                }
            }
            (Work::Request, None) => rows.extend(logged.rows),
            // `begin_version` does that work for the declarations of this build.
            (Work::Catalog | Work::Step | Work::Time, _) => {}
        }
        store.problem().map_or(Ok(()), |problem| Err(problem.into()))
    })?;
    Ok(Executed { verdict, output: &output, rows: &rows, ..logged }.encode())
}

/// Completes all fills and drops at once, and returns their rows.
fn begin_version(store: &mut dyn Runner, at: Position) -> Result<Vec<u8>, StateMachineError> {
    // Each tick needs an index of its own, and a time at which the next step is due.
    let mut positions = (1..).map(|number: u64| {
        let id = LogId::new(at.id.term, LogIndex(at.id.index.0 + number));
        Position { id, time: ClusterTime(at.time.0 + number * 10), ..at }
    });
    let mut rows: Vec<u8> = Vec::new();
    loop {
        let before: usize = rows.len();
        for (work, at) in [Work::Catalog, Work::Step].into_iter().zip(&mut positions) {
            rows.extend(store.tick(work, at)?.unwrap_or_default());
        }
        if rows.len() == before {
            return Ok(rows);
        }
    }
}

fn describe(undone: Undone) -> String {
    match undone {
        Undone::NotYet { version, in_force } => format!("it needs version {version}, and not {in_force}"),
        Undone::Conflict(cause)
        | Undone::TooLarge(cause)
        | Undone::Later(cause)
        | Undone::Failed(cause)
        | Undone::Undecodable(cause) => cause,
    }
}
