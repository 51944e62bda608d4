//! The subcommand `import`. The lines can come in any order.

use std::{collections::BTreeMap, path::Path};

use raft_actor::{
    ClusterTime, SnapshotView,
    internal::offline::{
        CONFLICTED, Origin, Recode, SHARDS_MAX, SKIPPED, SavedKey, SavedSession, ShardHead, session_table,
        with_keys, with_mark,
    },
    sessions::SessionTable,
};

use super::{
    Result,
    backups::{self, Content, FORMAT, Head, saved, with_sessions},
    counts::Counts,
    files::{Input, Output, Progress},
    lines::{self, Line, in_field, in_line},
    program::{Data, Form, Program, State, check_version},
    rows::Rows,
};

/// A restore refuses higher terms and indexes.
const NUMBER_MAX: u64 = u64::MAX / 4;

pub(super) fn run(program: Program, file: &Path, out: &Path) -> Result<String> {
    let (output, input) = (Output::create(out)?, Input::open(file)?);
    let Program { version, output: recode, .. } = program;
    let mut import =
        Import { form: program.form(), version, recode, head: None, has_end: false, parts: BTreeMap::new() };
    let text = input.reader(Progress::new("reading", true))?;
    let (mut before, mut after) = (Counts::default(), Counts::default());
    let read_lines = |visit: &mut dyn FnMut(&Line<'_>) -> Result<()>| {
        lines::read(text, &mut |line| {
            if let Some(rows) = line.optional::<BTreeMap<String, u64>>("rows")? {
                before.0.extend(rows);
                return line.allow(&["rows"]);
            }
            after.add(&line.fields);
            visit(&line)
        })
    };
    let head = match program.data {
        Data::Memory(mut state) | Data::Shards(mut state, _) => {
            state.check_codec()?;
            read_lines(&mut |line| import.add(line))?;
            import.write(output, &mut *state)?
        }
        #[cfg(feature = "redb")]
        Data::Store(dump) => {
            let mut tables = super::tables::TableImport::new(dump, super::files::folder_of(out))?;
            let is_general = |line: &Line<'_>| {
                ["export", "session", "idempotency_key", "end"].iter().any(|it| line.find(it).is_some())
            };
            read_lines(&mut |line| if is_general(line) { import.add(line) } else { tables.add(line) })?;
            let head = import.head()?;
            let rows = tables.finish(head.version)?;
            let view = with_sessions(import.parts.remove(&None).unwrap_or_default().sessions.join()?, rows);
            backups::write(output, head, Content::Single(view), &mut |state| dump.check(state, None))?;
            head
        }
    };
    Ok(after.report(&before) + &saved(out, head))
}

struct Import {
    form: Form,
    version: u32,
    recode: Recode,
    head: Option<Head>,
    has_end: bool,
    parts: BTreeMap<Option<u32>, Part>,
}

/// The lines of the only state, or of one shard.
#[derive(Default)]
struct Part {
    first_line: u64,
    head: Option<ShardHead>,
    rows: Rows,
    sessions: Sessions,
}

impl Import {
    fn add(&mut self, line: &Line<'_>) -> Result<()> {
        if line.find("export").is_some() {
            return self.add_head(line);
        }
        if line.find("end").is_some() {
            self.has_end = line.get("end")?;
            return line.allow(&["end"]);
        }
        let shard: Option<u32> = match self.form {
            Form::Shards => Some(line.get("shard")?),
            _ if line.find("shard").is_some() => return Form::Shards.check(self.form),
            _ => None,
        };
        let part =
            self.parts.entry(shard).or_insert_with(|| Part { first_line: line.number, ..Part::default() });
        if line.find("idempotency_key").is_some() {
            return part.sessions.add_key(line, self.recode);
        }
        if line.find("session").is_some() {
            return part.sessions.add(line, self.recode);
        }
        let Some(state) = line.find("state") else { return part.rows.add(line) };
        line.allow(if shard.is_some() {
            &["shard", "index", "time", "version", "state"]
        } else {
            &["state"]
        })?;
        if shard.is_some() {
            let head = ShardHead {
                index: line.get("index")?,
                time: line.get("time")?,
                version: line.get("version")?,
            };
            check_position(head.index.0, head.time)?;
            check_version(head.version, self.version)?;
            part.head = Some(head);
        }
        match part.rows.structs.replace((line.number, state.to_vec())) {
            Some((earlier, _)) => Err(format!("line {earlier} already has this `state`").into()),
            None => Ok(()),
        }
    }

    fn add_head(&mut self, line: &Line<'_>) -> Result<()> {
        let format: u32 = Line::new(line.number, line.raw("export")?)?.get("format")?;
        if !(1..=FORMAT).contains(&format) {
            return Err(
                format!("the export has format {format}, but this build reads {FORMAT}; upgrade it").into()
            );
        }
        let head: Head = line.get("export")?;
        head.form.check(self.form)?;
        check_position(head.index.0.max(head.term.0), head.time)?;
        match (head.shards, head.form) {
            _ if head.index.0 == 0 || head.term.0 == 0 || head.version == 0 => {
                return Err("`term`, `index` and `version` must be at least 1".into());
            }
            (Some(1..=SHARDS_MAX), Form::Shards) => {}
            (None, Form::Memory | Form::Store) => check_version(head.version, self.version)?,
            _ => return Err(format!("only the form `shards` has `shards`, from 1 to {SHARDS_MAX}").into()),
        }
        if self.head.replace(head).is_some() {
            return Err("this begins a second export; a file can have only one".into());
        }
        line.allow(&["export"])
    }

    fn head(&self) -> Result<Head> {
        let head = self
            .head
            .ok_or("the line with the field `export` is missing; keep the first line of an export")?;
        match self.has_end {
            true => Ok(head),
            false => Err(r#"the last line, {"end":true}, is missing, so the file may be incomplete"#.into()),
        }
    }

    fn write(mut self, output: Output, state: &mut dyn State) -> Result<Head> {
        let head = self.head()?;
        if let Some((Some(shard), part)) = self.parts.range(head.shards..).next() {
            return Err(in_line(part.first_line)(format!("the export has no shard {shard}")));
        }
        let state = std::cell::RefCell::new(state);
        let mut join =
            |shard: Option<u32>| self.parts.remove(&shard).unwrap_or_default().join(*state.borrow_mut());
        let check = &mut |reader: &mut dyn std::io::Read| state.borrow_mut().check(reader);
        if head.shards.is_none() {
            return backups::write(output, head, Content::Single(join(None)?.1), check).map(|()| head);
        }
        let next = &mut |shard| {
            let (head, view) = join(Some(shard)).map_err(|error| format!("{error} (shard {shard})"))?;
            Ok((head.expect("the line `state` of a shard has its head"), view))
        };
        backups::write(output, head, Content::Shards(next), check).map(|()| head)
    }
}

fn check_position(number: u64, time: ClusterTime) -> Result<()> {
    match number <= NUMBER_MAX && time <= ClusterTime::MAX {
        true => Ok(()),
        false => Err("`term`, `index` or `time` is higher than a cluster can count".into()),
    }
}

impl Part {
    fn join(self, state: &mut dyn State) -> Result<(Option<ShardHead>, SnapshotView)> {
        let joined = self.rows.join()?;
        state.decode(&joined.bytes).map_err(|fault| joined.explain(fault))?;
        if let Some(number) = state.misplaced_event() {
            let problem =
                format!("the event {number} needs a higher number than `dropped` and all before it");
            return Err(in_line(joined.line_of_event(number))(problem));
        }
        drop(joined);
        Ok((self.head, with_sessions(self.sessions.join()?, state.snapshot()?)))
    }
}

/// The sessions by id, and the outputs by session and sequence number, each with its line.
#[derive(Default)]
struct Sessions {
    sessions: BTreeMap<u64, (u64, SavedSession)>,
    /// The number of outputs that each session must have.
    counts: BTreeMap<u64, usize>,
    outputs: BTreeMap<(u64, u64), (u64, Vec<u8>)>,
    keys: Vec<Vec<u8>>,
}

/// Returns the field that describes an output, and the output as the cluster stores it.
fn stored_output(line: &Line<'_>, recode: Recode) -> Result<(&'static str, Vec<u8>)> {
    Ok(match (line.optional("gone")?, line.optional("skipped")?, line.optional("conflict")?) {
        (Some(true), ..) => ("gone", Vec::new()),
        (_, Some(true), _) => ("skipped", SKIPPED.to_vec()),
        (.., Some(true)) => ("conflict", CONFLICTED.to_vec()),
        _ => ("output", with_mark(&recode(line.raw("output")?, Origin::Text).map_err(in_field("output"))?)),
    })
}

impl Sessions {
    fn add_key(&mut self, line: &Line<'_>, recode: Recode) -> Result<()> {
        let (name, stored) = stored_output(line, recode)?;
        line.allow(&["shard", "idempotency_key", name])?;
        let key = line.get::<SavedKey>("idempotency_key")?.with_output(&stored);
        self.keys.push(key.ok_or("in `idempotency_key`: `hashes` needs 64 hexadecimal digits")?);
        Ok(())
    }

    fn add(&mut self, line: &Line<'_>, recode: Recode) -> Result<()> {
        let earlier = if line.find("sequence").is_none() {
            line.allow(&["shard", "session", "outputs"])?;
            let session: SavedSession = line.get("session")?;
            self.counts.insert(session.id, line.get("outputs")?);
            self.sessions.insert(session.id, (line.number, session)).map(|(earlier, _)| earlier)
        } else {
            let (name, stored) = stored_output(line, recode)?;
            line.allow(&["shard", "session", "sequence", name])?;
            let numbers = (line.get("session")?, line.get("sequence")?);
            self.outputs.insert(numbers, (line.number, stored)).map(|(earlier, _)| earlier)
        };
        earlier.map_or(Ok(()), |earlier| Err(format!("line {earlier} has the same numbers").into()))
    }

    fn join(self) -> Result<SessionTable> {
        let lines = Vec::from_iter(self.sessions.iter().map(|(id, (line, _))| (*id, *line)));
        let sessions = self.sessions.into_iter().map(|(id, (_, session))| (id, (session, BTreeMap::new())));
        let mut sessions = BTreeMap::from_iter(sessions);
        for ((id, sequence), (line, stored)) in self.outputs {
            let session = sessions.get_mut(&id).filter(|(session, _)| sequence >= session.forgotten_below);
            let missing = || in_line(line)(format!("`session` {id} is missing, or has forgotten this write"));
            session.ok_or_else(missing)?.1.insert(sequence, stored.into());
        }
        if let Some((id, line)) = lines.into_iter().find(|(id, _)| sessions[id].1.len() != self.counts[id]) {
            return Err(in_line(line)(format!(
                "`outputs` is not the number of outputs of session {id}, so a retry could be applied twice; \
                 to drop an output, keep its line, and replace `output` with \"gone\":true"
            )));
        }
        let table = session_table(sessions.into_values().collect());
        let table = table.ok_or("two sessions have the same `name`, or the same `last_use`")?;
        Ok(with_keys(table, self.keys).ok_or("two lines have the same `idempotency_key`")?)
    }
}
