//! The store after the switch: the leader runs requests, and every node writes their rows.

use std::sync::Arc;

use bytes::Bytes;
use raft_actor::{
    LogIndex, Position, StateMachineError,
    internal::execution::{
        Done, Executed, Executor, Rehearsed, Rerun, RowSource, RunSetup, RunWork, Undone, Unfit, Verdict,
    },
};

use super::{StoreMachine, version_in};
use crate::store::{
    Store,
    logged_rows::{MERGED_BYTES, MERGED_OFFLINE_BYTES},
    rehearsal::Offline,
    run::{Rules, Running, Uncommitted},
    table::Schema,
    transaction::Transaction,
};

impl<S: Store> StoreMachine<S> {
    fn offline(&self) -> Offline<'_> {
        Offline { database: &self.latest.database, schema: Schema(S::TABLES), version: S::VERSION }
    }

    /// Calls `work` once, on the rows as the earlier runs have changed them.
    pub(in crate::store) fn in_run(
        &mut self,
        setup: &RunSetup,
        work: &mut dyn FnMut(&mut Running<'_, '_>) -> Result<(), StateMachineError>,
    ) -> Result<(), StateMachineError> {
        if setup.is_fresh {
            self.uncommitted = Uncommitted::default();
        }
        let (database, mut result) = (&self.latest.database, Ok(()));
        let Uncommitted { overlay, capacities, own_work } = &mut self.uncommitted;
        overlay.progress = setup.progress.clone();
        database.read_in_batch(&mut |write| {
            let mut tables =
                Transaction::in_run(write, database, Schema(S::TABLES), std::mem::take(overlay))?;
            tables.date = Some(setup.date);
            capacities.take().into_iter().for_each(|it| tables.view.capacities = it);
            let (rules, entry_bytes_max, build) =
                (Rules::of::<S>(), setup.entry_bytes_max, self.directory.build);
            // An error of the batch would also undo the applied entries before it.
            result = work(&mut Running { tables: &mut tables, own_work, rules, entry_bytes_max, build });
            (*overlay, *capacities) = (std::mem::take(tables.overlay()), Some(tables.capacities.clone()));
            Ok(Vec::new())
        })?;
        result
    }
}

impl<S: Store> Executor for StoreMachine<S> {
    fn run(&mut self, setup: &RunSetup, work: RunWork<'_>) -> Result<(), StateMachineError> {
        self.in_run(setup, &mut |running| {
            // Since this node has started, the leader may have had other declarations.
            if setup.is_fresh {
                running.tables.check_declarations().map_err(|error| Unfit(error.to_string()))?;
            }
            work(running)
        })
    }

    fn write_rows(&mut self, source: &mut dyn RowSource) -> Result<(), StateMachineError> {
        let is_switch: bool = !std::mem::replace(&mut self.latest.is_switched, true);
        let (mut last, mut count): (LogIndex, u64) = Default::default();
        let build: Option<u64> = (!self.is_offline).then_some(self.directory.build);
        let merged_max: usize = if self.is_offline { MERGED_OFFLINE_BYTES } else { MERGED_BYTES };
        self.write(|tables| {
            let (mut merged, mut bytes, mut may_have_members): (Vec<Bytes>, usize, bool) = Default::default();
            while let Some((index, rows)) = source.next_rows()? {
                (last, count, may_have_members) = (index, count + 1, may_have_members || rows.is_none());
                bytes += rows.as_ref().map_or(0, Bytes::len);
                merged.extend(rows);
                if bytes >= merged_max {
                    tables.write_logged(&std::mem::take(&mut merged), build)?;
                    bytes = 0;
                }
            }
            tables.write_logged(&merged, build)?;
            let records = source.records();
            if may_have_members {
                tables.view.members_version = version_in::<S>(&records)?;
            }
            Ok(records)
        })?;
        self.uncommitted.overlay.forget_through(last);
        self.unflushed_entries += count;
        // After a crash, a later build would otherwise run the plain entries again, with other rules.
        if is_switch {
            self.latest.database.flush()?;
        }
        Ok(self.latest.database.unmark_if_misfit()?)
    }

    fn check_build(&mut self) -> Result<(), StateMachineError> {
        self.offline().check(self.latest.is_switched)
    }

    fn stored_row(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, StateMachineError> {
        Ok(self.new_view().get_raw(key)?)
    }

    fn begin_rehearsal(&mut self) -> Result<(), StateMachineError> {
        self.offline().begin_rehearsal()
    }

    fn rehearse(
        &mut self,
        at: Position,
        work: Option<Rerun<'_>>,
        Executed { date, verdict, rows, .. }: Executed<'_>,
    ) -> Result<Option<Rehearsed>, StateMachineError> {
        let setup = RunSetup { is_fresh: true, entry_bytes_max: usize::MAX, date, progress: Arc::default() };
        let mut own: Option<Result<Done, Undone>> = None;
        if let Some(work) = work {
            self.in_run(&setup, &mut |running| {
                own = Some(running.rerun(at, work)?);
                Ok(())
            })?;
        }
        // The rows of a failed key only postpone it.
        let results: &[u8] = if verdict == Verdict::Applied { rows } else { &[] };
        let rehearsed: Option<Rehearsed> = own.map(|own| self.offline().compare(own, results)).transpose()?;
        self.offline().adopt(rows)?;
        Ok(rehearsed)
    }
}
