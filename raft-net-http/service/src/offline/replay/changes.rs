//! `replay --changes`: the rows that some entries have changed, as corrections that `table undo` reverses.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
};

use raft_actor::{
    LogIndex,
    entry::{Entry, Payload},
    internal::{
        CorrectedRow,
        execution::{Executed, Work},
        offline::Replayer,
    },
};
use raft_storage_file::internal::{Dump, RowChange};

use super::indexes::Indexes;
use crate::offline::{
    Result,
    lines::shown,
    live_rows::{correction_lines, recoded},
};

/// How many erasing entries a warning names.
const ERASURES_MAX: usize = 20;

pub(super) struct Changes {
    listed: Indexes,
    /// The ends of the listed ranges that the replay has not met yet.
    unseen: BTreeSet<u64>,
    /// By their stored keys.
    rows: BTreeMap<Vec<u8>, Changed>,
    events: u64,
    /// The tables that the entries have changed, and that this build lacks.
    omitted: BTreeSet<String>,
    erasures: Vec<LogIndex>,
}

struct Changed {
    /// Has the value before the first listed entry, and that after the last one.
    row: CorrectedRow,
    last: LogIndex,
    /// The first other entry that has changed the row since then.
    overwritten: Option<LogIndex>,
}

impl Changes {
    pub(super) fn new(listed: Indexes) -> Changes {
        let unseen: BTreeSet<u64> = listed.0.iter().flat_map(|it| [*it.start(), *it.end()]).collect();
        let (rows, events, omitted, erasures) = Default::default();
        Changes { listed, unseen, rows, events, omitted, erasures }
    }

    /// Called before an entry is applied. For a listed one, the replayer has all earlier entries.
    pub(super) fn note(&mut self, dump: Dump, replayer: &mut Replayer, entry: &Entry) -> Result<()> {
        let (index, is_listed): (LogIndex, bool) = (entry.id.index, self.listed.contains(entry.id.index));
        self.unseen.remove(&index.0);
        let Some(executed) = Executed::of(entry) else {
            return match is_listed && matches!(entry.payload, Payload::Command(_)) {
                true => Err(format!("entry {index} is from before the switch, so it has no rows").into()),
                false => Ok(()),
            };
        };
        // The store's own steps fill indexes and empty dropped tables.
        let is_undone: bool = is_listed && matches!(executed.work, Work::Request | Work::Fire | Work::DueKey);
        if !is_undone && self.rows.is_empty() {
            return Ok(());
        }
        self.erasures.extend(executed.erases.then_some(index));
        for RowChange { table: name, key, stored_key, value } in dump.changes(executed.rows)? {
            let (changed, new) = (self.rows.get_mut(&stored_key), value.map(|it| it.to_vec().into()));
            match (changed, dump.table(&name)) {
                (Some(changed), _) if !is_undone => _ = changed.overwritten.get_or_insert(index),
                _ if !is_undone => {}
                (Some(Changed { last, overwritten: Some(other), .. }), _) => {
                    let key: String = shown(&key);
                    return Err(format!(
                        "entry {other} has changed the row {key} of `{name}` between the entries {last} and \
                         {index}, so an undo would lose its change; list it too, or leave out entry {last}"
                    )
                    .into());
                }
                (Some(changed), _) => (changed.row.new, changed.last) = (new, index),
                (None, Some(table)) if table.is_sequence => {}
                (None, Some(table)) if table.is_queue => self.events += u64::from(new.is_some()),
                (None, Some(_)) => {
                    let old = replayer.stored_row(&stored_key)?.map(Into::into);
                    let row = CorrectedRow { table: name, key: key.into(), old, new };
                    self.rows.insert(stored_key, Changed { row, last: index, overwritten: None });
                }
                (None, None) => _ = self.omitted.insert(name),
            }
        }
        Ok(())
    }

    /// Returns a summary.
    pub(super) fn print(self, dump: Dump, out: &mut dyn Write) -> Result<String> {
        if let Some(index) = self.unseen.first() {
            let advice = "for an earlier entry, pass an older backup with --from; the archive gets a new \
                          one within a minute";
            return Err(format!("the replay has not met entry {index}; {advice}").into());
        }
        let (mut count, mut overwritten): (u64, u64) = (0, 0);
        for Changed { row, last, overwritten: other } in self.rows.into_values() {
            let table = dump.table(&row.table).ok_or("a table has vanished")?;
            let [old, new] =
                [row.old, row.new].map(|it| it.map(|it| recoded(&table, &it).map_or(it, Into::into)));
            if old != new {
                writeln!(out, "{}", correction_lines(last, None, &[CorrectedRow { old, new, ..row }])?)?;
                (count, overwritten) = (count + 1, overwritten + u64::from(other.is_some()));
            }
        }
        let omitted: Vec<String> = self.omitted.iter().map(|name| format!("`{name}`")).collect();
        let erasures: Vec<String> =
            self.erasures.iter().take(ERASURES_MAX).map(LogIndex::to_string).collect();
        let more: &str = if self.erasures.len() > ERASURES_MAX { " and others" } else { "" };
        let warnings: [(bool, String); 4] = [
            (
                overwritten > 0,
                format!("later entries have changed {overwritten} of the rows, which can fail the undo"),
            ),
            (
                self.events > 0,
                format!("an undo can't recall the events that the entries have written: {}", self.events),
            ),
            (
                !omitted.is_empty(),
                format!("an undo omits these tables, which this build lacks: {}", omitted.join(", ")),
            ),
            (
                !erasures.is_empty(),
                format!("an undo can revive what these entries have erased: {}{more}", erasures.join(", ")),
            ),
        ];
        let warnings = warnings.into_iter().filter(|it| it.0).map(|(_, text)| format!("warning: {text}\n"));
        Ok(warnings.collect::<String>() + &format!("rows that the entries have changed: {count}"))
    }
}
