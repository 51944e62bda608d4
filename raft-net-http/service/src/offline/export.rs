//! The subcommand `export`.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    path::{Path, PathBuf},
};

use raft_actor::{
    Encoding,
    internal::offline::{
        CONFLICTED, Origin, Recode, SKIPPED, is_serde_snapshot, saved_keys, saved_sessions, without_mark,
    },
    sessions::SessionTable,
};

use super::{
    Result,
    backups::{FORMAT, Head, Part, Source},
    files::{Input, Output, Progress},
    is_output_redirected,
    lines::{Lines, inexact, pack, shown},
    program::{Data, Form, Program, State},
    rows,
};

pub(super) fn run(
    mut program: Program,
    backup: &Path,
    file: Option<PathBuf>,
    is_lossy: bool,
    out: &mut dyn Write,
) -> Result<String> {
    let (output, input) = (file.as_deref().map(Output::create).transpose()?, Input::open(backup)?);
    let mut omitted = BTreeMap::new();
    let mut export = |out: &mut dyn Write, is_exact: bool, progress: Progress| {
        let source = Source::open(&input, program.form(), progress)?;
        let mut lines = Lines::new(out, is_exact);
        write(&mut program, source, &mut lines).map(|()| omitted = lines.omitted)
    };
    if let Some(mut output) = output {
        output.write(|out| export(out, !is_lossy, Progress::new("exporting", true)))?;
        output.publish()?;
    } else {
        // Nothing can take printed lines back, so the first pass only looks for errors.
        export(&mut io::sink(), !is_lossy, Progress::new("checking", true))?;
        export(out, false, Progress::new("exporting", is_output_redirected()))?;
    }
    let warn = |(name, rows)| {
        format!("warning: `{name}` is not in `Store::TABLES`, so its {rows} rows are missing\n")
    };
    Ok(omitted.into_iter().map(warn).collect())
}

fn write(program: &mut Program, source: Source, lines: &mut Lines<'_>) -> Result<()> {
    let Program { version, encoding, output, data, .. } = program;
    lines.has_plain_floats = true;
    let mut head: Option<Head> = Some(source.head);
    #[cfg(feature = "redb")]
    let stored_version: u32 = source.head.version;
    source.read(*version, &mut |mut part| {
        // Conflicts arise only in a store, whose backup has one part.
        if let Some(head) = head.take() {
            let format: u32 =
                if head.form == Form::Store || has_conflict(&part.sessions) { FORMAT } else { head.format };
            lines.write(&[("export", &pack(&Head { format, ..head }))])?;
        }
        lines.shard = part.shard.map(|(shard, _)| shard);
        match data {
            Data::Memory(state) | Data::Shards(state, _) => write_state(&mut **state, &mut part, lines)?,
            #[cfg(feature = "redb")]
            Data::Store(dump) => super::tables::export(*dump, stored_version, part.state, lines)?,
        }
        write_sessions(&part.sessions, *encoding, *output, lines)
    })?;
    lines.shard = None;
    lines.counts.0.extend(lines.omitted.clone());
    // With one line each, `grep -v` for one collection leaves the counts of the others.
    for count in lines.counts.0.clone() {
        lines.write(&[("rows", &pack(&BTreeMap::from([count])))])?;
    }
    lines.write(&[("end", &pack(&true))])
}

fn has_conflict(table: &SessionTable) -> bool {
    saved_sessions(table).any(|(_, outputs)| outputs.values().any(|stored| stored == CONFLICTED))
        || saved_keys(table).any(|(_, stored)| stored == CONFLICTED)
}

fn write_state(state: &mut dyn State, part: &mut Part<'_>, lines: &mut Lines<'_>) -> Result<()> {
    state.check_codec()?;
    let mut stored = Vec::new();
    part.state.read_to_end(&mut stored)?;
    state
        .restore(&mut stored.as_slice())
        .map_err(|error| format!("this build can't read the state: {error}"))?;
    let own = if lines.is_exact && !is_serde_snapshot(&stored) { own_snapshot(state)? } else { None };
    drop(stored);
    let encoded = state.encode()?;
    lines.check(&encoded, |imported| state.decode(imported).and_then(|()| state.encode()))?;
    if own.is_some() && own != own_snapshot(state)? {
        return Err(inexact(
            "`snapshot` writes something that `Serialize` lacks, or writes it in another order",
        ));
    }
    match part.shard {
        Some((_, head)) => {
            let (index, time, version) = (pack(&head.index), pack(&head.time), pack(&head.version));
            rows::write(&encoded, &[("index", &index), ("time", &time), ("version", &version)], lines)
        }
        None => rows::write(&encoded, &[], lines),
    }
}

/// Returns the snapshot if it has a format of the application.
fn own_snapshot(state: &mut dyn State) -> Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    state.snapshot()?(&mut bytes)?;
    Ok(Some(bytes).filter(|it| !is_serde_snapshot(it)))
}

fn write_sessions(
    table: &SessionTable,
    encoding: Encoding,
    recode: Recode,
    lines: &mut Lines<'_>,
) -> Result<()> {
    let write_output = |lines: &mut Lines<'_>, owner: &[(&str, &[u8])], stored: &[u8]| -> Result<()> {
        if let Some(output) = without_mark(stored).filter(|_| encoding == Encoding::MessagePack)
            && lines.accepts_as_stored(output, recode)
        {
            return lines.write(&[owner, &[("output", output)]].concat());
        }
        // To a node of this build, an output that it can't decode is gone, too.
        let last = match stored {
            SKIPPED => ("skipped", pack(&true)),
            CONFLICTED => ("conflict", pack(&true)),
            _ => recode(stored, Origin::Output(encoding)).map_or(("gone", pack(&true)), |it| ("output", it)),
        };
        if let ("output", output) = &last {
            let checked = lines.check(output, |imported| recode(imported, Origin::Text));
            checked.map_err(|error| match owner {
                [(_, session), (_, sequence)] => {
                    format!("output {} of session {}: {error}", shown(sequence), shown(session))
                }
                _ => format!("the output of an idempotency key: {error}"),
            })?;
        }
        lines.write(&[owner, &[(last.0, &last.1)]].concat())
    };
    for (session, outputs) in saved_sessions(table) {
        lines.write(&[("session", &pack(&session)), ("outputs", &pack(&outputs.len()))])?;
        for (sequence, stored) in outputs {
            write_output(lines, &[("session", &pack(&session.id)), ("sequence", &pack(sequence))], stored)?;
        }
    }
    saved_keys(table)
        .try_for_each(|(key, stored)| write_output(lines, &[("idempotency_key", &pack(&key))], stored))
}
