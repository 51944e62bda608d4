//! `table put` and `table undo`. They check the whole file, and then send the lines that remain in batches.

use std::{
    collections::{BTreeMap, HashSet},
    io::Write,
    path::Path,
};

use raft_actor_client::{
    ClientError, Operator,
    internal::tables::{Batch, LineChecked, PAGE_ROWS_MAX, RowChange},
};
use serde::de::IgnoredAny;
use serde_json::json;

use crate::{Failure, input::read_file, meter::Meter, terminal::note};

/// A larger line travels alone.
const BATCH_BYTES: usize = 512 << 10;

pub(super) struct Bulk<'a> {
    pub(super) operator: &'a Operator,
    pub(super) is_undo: bool,
    /// Whether a line with `old` is done if its row has the new value. Otherwise, two scripts could both
    /// believe that they have changed 5 to 6.
    pub(super) resumes: bool,
    pub(super) json: bool,
}

struct Line {
    number: u64,
    text: String,
    /// See [`LineChecked::row`].
    row: String,
}

impl Bulk<'_> {
    pub(super) fn run(&self, file: &Path, is_dry: bool, out: &mut dyn Write) -> Result<(), Failure> {
        let mut lines: Vec<Line> = Vec::new();
        read_file(file, &mut |number, text| {
            serde_json::from_str::<IgnoredAny>(text)?;
            lines.push(Line { number, text: text.to_owned(), row: String::new() });
            Ok(Ok(()))
        })?;
        if lines.is_empty() {
            return Err(Failure::Refused("the input is empty".to_owned()));
        }
        if self.is_undo {
            lines.reverse();
        }
        let (total, lines_max): (usize, usize) = (lines.len(), self.keep_pending(&mut lines)?);
        let (pending, done): (usize, usize) = (lines.len(), total - lines.len());
        match (is_dry, self.json) {
            (true, true) => Ok(writeln!(out, "{}", json!({ "to_correct": pending, "done": done }))?),
            (true, false) => Ok(writeln!(out, "lines to correct: {pending}, already done: {done}")?),
            (false, _) => {
                if done > 0 {
                    note(&format!("lines that are already done: {done} of {total}"), self.json);
                }
                self.send(&lines, lines_max, out)
            }
        }
    }

    fn batch(&self, lines: &[Line]) -> Batch {
        Batch { is_undo: self.is_undo, lines: lines.iter().map(|it| (it.number, it.text.clone())).collect() }
    }

    /// Removes the lines that are done, or lists all problems. Returns how many lines a batch may have.
    fn keep_pending(&self, lines: &mut Vec<Line>) -> Result<usize, Failure> {
        let mut by_row: BTreeMap<String, Vec<(usize, LineChecked)>> = BTreeMap::new();
        let (mut problems, mut meter): (Vec<(u64, String)>, Meter) = (Vec::new(), Meter::new(self.json));
        let (mut start, mut lines_max): (usize, usize) = (0, PAGE_ROWS_MAX);
        while start < lines.len() {
            meter.show(&format!("checked {start} of {} lines", lines.len()));
            let batch: &[Line] = next_batch(&lines[start..], PAGE_ROWS_MAX);
            let checked = self.operator.check_rows(&self.batch(batch)).map_err(|it| in_lines(batch, it))?;
            let end: usize = start + batch.len();
            for (position, result) in (start..end).zip(checked.lines) {
                match result {
                    Ok(line) => {
                        lines[position].row.clone_from(&line.row);
                        by_row.entry(line.row.clone()).or_default().push((position, line));
                    }
                    Err(cause) => problems.push((lines[position].number, cause)),
                }
            }
            (start, lines_max) = (end, lines_max.min(checked.lines_max));
        }
        let mut is_done: Vec<bool> = vec![false; lines.len()];
        for steps in by_row.values() {
            match self.steps_done(steps) {
                Ok(count) => steps[..count].iter().for_each(|(position, _)| is_done[*position] = true),
                Err((position, cause)) => problems.push((lines[position].number, cause.to_owned())),
            }
        }
        if !problems.is_empty() {
            problems.sort();
            let same = problems.chunk_by(|first, next| first.0 + 1 == next.0 && first.1 == next.1);
            let listed: String =
                same.map(|it| format!("{}: {}\n", place(it[0].0, it[it.len() - 1].0), it[0].1)).collect();
            return Err(Failure::Refused(listed + "no row was changed"));
        }
        let mut is_done = is_done.into_iter();
        lines.retain(|_| is_done.next() == Some(false));
        Ok(lines_max)
    }

    /// Takes the lines of one row. Returns how many of them are done, or the position of one that would fail.
    fn steps_done(&self, steps: &[(usize, LineChecked)]) -> Result<usize, (usize, &'static str)> {
        if let Some([_, (position, _)]) =
            steps.array_windows().find(|[first, second]| first.1.new != second.1.old)
        {
            return Err((*position, "another line changes this row first, and leaves it with another value"));
        }
        let (position, LineChecked { stored, old, .. }) = &steps[0];
        match steps.iter().rposition(|(_, step)| step.new == *stored) {
            Some(last) if self.resumes || old.is_none() => Ok(last + 1),
            _ if stored == old => Ok(0),
            Some(_) => Err((
                *position,
                "the row already has the new value; if an earlier run has set it, add --resume",
            )),
            None if old.is_none() && self.is_undo => Err((*position, "the deleted row exists again")),
            None if old.is_none() => {
                Err((*position, "the row exists; to replace it, put its current value into `old`"))
            }
            None if self.is_undo => {
                Err((*position, "the row has changed again; remove this line, or undo that change first"))
            }
            None => Err((*position, "the row has changed since it was read; read it again")),
        }
    }

    fn send(&self, lines: &[Line], mut lines_max: usize, out: &mut dyn Write) -> Result<(), Failure> {
        let (mut done, mut meter): (usize, Meter) = (0, Meter::new(self.json));
        let option: &str = if self.resumes { "" } else { " with --resume" };
        let progress = |done: usize| {
            format!("{done} of {} corrections are done; to continue, repeat the command{option}", lines.len())
        };
        while done < lines.len() {
            meter.show(&format!("corrected {done} of {} rows", lines.len()));
            let (mut rows, batch) = (HashSet::new(), next_batch(&lines[done..], lines_max));
            let batch: &[Line] = &batch[..batch.iter().take_while(|it| rows.insert(&it.row)).count()];
            let changed =
                self.operator.correct_row(&RowChange::Batch(self.batch(batch))).map_err(|error| {
                    let failure: Failure = in_lines(batch, error);
                    if done == 0 && failure.exit_code() != 4 {
                        failure
                    } else {
                        failure.after(&progress(done))
                    }
                })?;
            if changed.line.is_empty() && batch.len() > 1 {
                lines_max = batch.len() / 2;
                continue;
            }
            done += batch.len();
            // A closed pipe would count as a success, although corrections remain.
            writeln!(out, "{}", changed.line).map_err(|error| Failure::Incomplete {
                message: format!("{}\n{}", Failure::from(error), progress(done)),
                is_unknown: true,
            })?;
        }
        Ok(())
    }
}

fn next_batch(lines: &[Line], lines_max: usize) -> &[Line] {
    let mut bytes: usize = 0;
    let fits = |line: &&Line| {
        bytes += line.text.len();
        bytes <= BATCH_BYTES
    };
    &lines[..lines.iter().take(lines_max).take_while(fits).count().max(1)]
}

/// Names the lines of a refused batch, unless the node has named one.
fn in_lines(batch: &[Line], mut error: ClientError) -> Failure {
    if let (ClientError::Refused { message, .. }, Some(first), Some(last)) =
        (&mut error, batch.first(), batch.last())
        && !message.starts_with("line ")
    {
        *message =
            format!("{}: {message}", place(first.number.min(last.number), first.number.max(last.number)));
    }
    error.into()
}

fn place(first: u64, last: u64) -> String {
    if first == last { format!("line {first}") } else { format!("lines {first} to {last}") }
}
