//! The subcommand `replay`.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use raft_actor::{
    GroupId, LogId, LogIndex, StateMachineError,
    entry::{LogState, SnapshotMeta},
    internal::offline::{ReplayFailure, Replayed, Replayer, Token, Tokens, without_mark},
    shards::MAP_GROUP,
};
use raft_storage_file::internal::{StoppedGroup, open_stopped};
use tokio::runtime;

use super::{
    Result,
    backups::{self, Content, FORMAT, Head, Source, saved},
    files::{Input, Output, Progress},
    is_output_redirected,
    lines::{Lines, pack, shown},
    program::{Data, Form, Program, check_version},
};
use crate::form;

const READ_BYTES: u64 = 1 << 20;

#[derive(clap::Args)]
pub(super) struct Options {
    /// A copy of the data directory of a node. For a backup, only checks that this build can read it
    #[arg(value_name = "DIRECTORY")]
    source: PathBuf,
    /// Begin with this backup, from which on the log must be complete
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    /// Stop before the entry with this index
    #[arg(long, value_name = "INDEX", requires = "out")]
    until: Option<u64>,
    /// Write the state before that entry to this new backup
    #[arg(long, value_name = "BACKUP", requires = "until")]
    out: Option<PathBuf>,
    /// Apply the log with the version of this build in force
    #[arg(long, conflicts_with = "until")]
    new_version: bool,
}

pub(super) fn run(mut program: Program, options: &Options, out: &mut dyn Write) -> Result<String> {
    let has_range = options.from.is_some() || options.until.is_some();
    if !options.source.is_dir() {
        let input = Input::open(&options.source)?;
        return match has_range {
            true => Err("only a data directory has a log; name it first, and a backup with --from".into()),
            false => check_backup(&mut program, &input).map(|()| "this build can read the backup".to_owned()),
        };
    }
    let (form, version, groups) = (program.form(), program.version, open_stopped(&options.source)?);
    if groups.iter().any(|it| it.group.is_some()) != (form == Form::Shards) {
        if form == Form::Shards { Form::Memory } else { Form::Shards }.check(form)?;
    }
    if has_range && form == Form::Shards {
        return Err("--from and --until need one Raft group, because each group has its own indexes".into());
    }
    let output = options.out.as_deref().map(Output::create).transpose()?;
    let lines = Lines { sorts: true, ..Lines::new(out, false) };
    let mut replay = Replay { options, form, version, output, lines, commands: 0, data: Some(program.data) };
    runtime::Builder::new_current_thread().build()?.block_on(async {
        let mut summaries = Vec::new();
        for stored in groups.into_iter().filter(|it| it.group != Some(MAP_GROUP)) {
            let place = stored.group.map_or(String::new(), |group| format!("group {group}: "));
            // An error of standard output keeps its kind.
            let explain =
                |it: StateMachineError| if it.is::<io::Error>() { it } else { format!("{place}{it}").into() };
            summaries.push(format!("{place}{}", replay.group(stored).await.map_err(explain)?));
        }
        if replay.commands == 0 && options.until.is_none() {
            let reasons = summaries.iter().map(|it| format!("; {it}")).collect::<String>();
            return Err(format!("the replay proves nothing, because it has met no command{reasons}").into());
        }
        Ok(summaries.join("\n"))
    })
}

fn check_backup(program: &mut Program, input: &Input) -> Result<()> {
    let source = Source::open(input, program.form(), Progress::new("checking", true))?;
    source.read(program.version, &mut |part| match &mut program.data {
        Data::Memory(state) | Data::Shards(state, _) => state.check(part.state),
        #[cfg(feature = "redb")]
        Data::Store(tables) => tables.check(part.state),
    })
}

struct Replay<'a> {
    options: &'a Options,
    form: Form,
    version: u32,
    output: Option<Output>,
    lines: Lines<'a>,
    /// The applied commands of all groups so far.
    commands: u64,
    /// A state in memory serves only one replayer.
    data: Option<Data>,
}

impl Replay<'_> {
    async fn group(&mut self, mut stored: StoppedGroup) -> Result<String> {
        let log: LogState = stored.log.recover().await?;
        let newest = match &stored.snapshots {
            Some(snapshots) => snapshots.recover().await?,
            None => None,
        };
        let mut versions =
            log.memberships.iter().map(|(_, it)| it).chain(newest.iter().map(|it| &*it.membership));
        // A witness has no files that show the form.
        if self.form != Form::Shards && !versions.clone().any(|it| it.is_witness(stored.owner.node_id)) {
            let is_store = form::is_store(&self.options.source, self.form == Form::Store);
            if is_store { Form::Store } else { Form::Memory }.check(self.form)?;
        }
        versions.try_for_each(|it| check_version(it.version(), self.version))?;
        let mut replayer = self.start(&stored, &log, newest.as_ref()).await?;
        let start: LogId = replayer.contained().last;
        // After an interrupted install, the log ends before the state.
        let end = if log.terms.contains(start) { log.last().index } else { start.index };
        let committed = stored.log.last_applied().await.index;
        let committed = if committed.0 == 0 { end } else { end.min(committed.max(start.index)) };
        let last = self.options.until.map_or(Ok(end), |until| last_before(until, start.index, committed))?;
        log.memberships.iter().for_each(|(_, membership)| replayer.follow(membership));
        let commands = self.apply(&mut replayer, &mut stored, last).await?;
        self.commands += commands;
        let view = replayer.snapshot()?;
        if let (Some(output), Some(path)) = (self.output.take(), &self.options.out) {
            let head = self.head(&stored, replayer.contained())?;
            let content = Content::Single(view.ok_or("the state machine has no snapshots")?);
            // The view has read itself back.
            return backups::write(output, head, content, &mut |_| Ok(())).map(|()| saved(path, head));
        }
        view.map_or(Ok(()), |view| view(&mut io::sink()))?;
        // A deadline or a hidden change shows in no output.
        if let Some(hash) = replayer.digest()? {
            let fields = [("group", &pack(&stored.group)[..]), ("digest", &pack(&format!("{hash:016x}")))];
            self.lines.write(&fields[usize::from(stored.group.is_none())..])?;
        }
        self.check_start(replayer, &stored, newest.as_ref(), start).await?;
        let hint = match start.index > log.purged().index && self.form != Form::Shards {
            true if log.purged().index.0 == 0 && self.options.from.is_some() => {
                "; to begin earlier, omit --from".to_owned()
            }
            true => {
                format!("; to begin earlier, pass a backup from entry {} on with --from", log.purged().index)
            }
            false => String::new(),
        };
        Ok(format!("applied {commands} commands after entry {}{hint}", start.index))
    }

    /// Returns the oldest state from which the log continues.
    async fn start(
        &mut self,
        stored: &StoppedGroup,
        log: &LogState,
        newest: Option<&SnapshotMeta>,
    ) -> Result<Replayer> {
        let is_whole = log.purged().index.0 == 0 && newest.is_none_or(|it| log.terms.contains(it.last));
        let full = newest.filter(|it| !it.without_state);
        let has_start = self.options.from.is_some() || is_whole || full.is_some();
        let mut replayer = self.replayer(!has_start)?;
        if let Some(path) = &self.options.from {
            let Source { head, mut reader } =
                Source::open(&Input::open(path)?, self.form, Progress::new("reading", true))?;
            let snapshot = reader.header().snapshot.clone();
            let members = log.memberships.last().map(|(_, it)| it).or(newest.map(|it| &*it.membership));
            if head.cluster != stored.owner.cluster_id
                || members.is_some_and(|it| it.genesis() != snapshot.membership.genesis())
            {
                return Err(format!("{} is the backup of another cluster", path.display()).into());
            }
            if !log.terms.contains(snapshot.last) {
                let (first, last) = (log.purged().index, log.last().index);
                let problem = format!(
                    "the backup ends at entry {}, but the log needs one from {first} to {last}",
                    head.index
                );
                return Err(problem.into());
            }
            replayer
                .restore(&snapshot, &mut reader)
                .map_err(|error| format!("cannot read the backup: {error}"))?;
        } else if let Some(snapshot) = full.filter(|_| !is_whole) {
            restore(&mut replayer, stored, snapshot).await?;
        } else if replayer.contained().last.index < log.purged().index {
            return Err(
                "the directory has no state from which its log continues; pass a backup with --from".into()
            );
        }
        Ok(replayer)
    }

    /// A store begins empty, or with a copy of the node's database.
    #[cfg_attr(not(feature = "redb"), allow(unused_variables))]
    fn replayer(&mut self, with_database: bool) -> Result<Replayer> {
        if let Some(Data::Memory(state)) = self.data.take_if(|it| matches!(it, Data::Memory(_))) {
            return state.into_replayer();
        }
        match &self.data {
            Some(Data::Shards(_, group)) => group(),
            #[cfg(feature = "redb")]
            Some(Data::Store(tables)) => {
                let folder = self.options.out.as_deref().map(super::files::folder_of);
                let data = with_database.then_some(&*self.options.source).filter(|it| has_database(it));
                tables.replayer(folder.unwrap_or(&std::env::temp_dir()), data)
            }
            _ => Err("the directory has several logs".into()),
        }
    }

    /// Checks the state with which this build would really start, if the replay has begun with another one.
    async fn check_start(
        &mut self,
        mut replayer: Replayer,
        stored: &StoppedGroup,
        newest: Option<&SnapshotMeta>,
        start: LogId,
    ) -> Result<()> {
        if self.form == Form::Store && has_database(&self.options.source) {
            replayer = self.replayer(true)?;
        } else if let Some(snapshot) = newest.filter(|it| !it.without_state && it.last != start) {
            restore(&mut replayer, stored, snapshot).await?;
        } else {
            return Ok(());
        }
        Ok(replayer.snapshot()?.map_or(Ok(()), |view| view(&mut io::sink()))?)
    }

    /// Returns the number of commands.
    async fn apply(
        &mut self,
        replayer: &mut Replayer,
        stored: &mut StoppedGroup,
        last: LogIndex,
    ) -> Result<u64> {
        let mut progress = Progress::new("replaying", is_output_redirected());
        let (first, mut commands) = (replayer.contained().last.index, 0);
        let version = if self.options.new_version { self.version } else { 0 };
        while replayer.contained().last.index < last {
            let next = replayer.contained().last.index.next();
            progress.show(next.0 - first.0, last.0 - first.0);
            let (entries, mut applied) = (stored.log.read(next, last, READ_BYTES).await?, Vec::new());
            let result = replayer.apply(&entries, version, &mut |command| applied.push(command));
            commands += applied.len() as u64;
            applied.into_iter().try_for_each(|command| self.print(stored.group, command))?;
            result.map_err(explain)?;
        }
        Ok(commands)
    }

    fn print(
        &mut self,
        group: Option<GroupId>,
        Replayed { id, command, output }: Replayed<'_>,
    ) -> Result<()> {
        let (name, output) = match output {
            None => ("skipped", pack(&true)),
            Some(Err(error)) => ("error", pack(&format!("cannot encode the output: {error}"))),
            Some(Ok(output)) => {
                let output = without_mark(&output).unwrap_or_default();
                // The group and the sessions each wrap the output.
                let of_sessions = if group.is_some() { variant("Output", output) } else { Some(output) };
                let own = of_sessions.and_then(|it| variant("Output", it));
                own.map_or(("refused", output.to_vec()), |it| ("output", it.to_vec()))
            }
        };
        let (place, index, command) = (pack(&group), pack(&id.index), command_value(command));
        let fields = [("group", &place[..]), ("index", &index), ("command", &command), (name, &output)];
        match self.lines.write(&fields[usize::from(group.is_none())..]) {
            Err(error) if !error.is::<io::Error>() => {
                self.lines.write(&[("index", &index), ("error", &pack(&error.to_string()))])
            }
            written => written,
        }
    }

    fn head(&self, stored: &StoppedGroup, contained: &SnapshotMeta) -> Result<Head> {
        if contained.membership.is_first_layout() {
            return Err("that entry is from release 0.1.0; choose a later one".into());
        }
        let (LogId { term, index }, version) = (contained.last, contained.membership.version());
        let (form, cluster, time) = (self.form, stored.owner.cluster_id, contained.time);
        Ok(Head { format: FORMAT, form, cluster, term, index, time, version, shards: None })
    }
}

fn has_database(data: &Path) -> bool {
    data.join("store/state.redb").exists()
}

async fn restore(replayer: &mut Replayer, stored: &StoppedGroup, snapshot: &SnapshotMeta) -> Result<()> {
    let mut reader = stored.snapshots.as_ref().ok_or("the snapshots are missing")?.open(snapshot.id).await?;
    let restored = replayer.restore(snapshot, &mut reader);
    // A data group reports an unreadable shard only at its next snapshot.
    let restored =
        restored.and_then(|()| if stored.group.is_some() { replayer.snapshot().map(drop) } else { Ok(()) });
    Ok(restored.map_err(|error| {
        format!("this build can't read the snapshot up to entry {}: {error}", snapshot.last.index)
    })?)
}

/// Returns the entry before `until`, if the replay can end there.
fn last_before(until: u64, start: LogIndex, committed: LogIndex) -> Result<LogIndex> {
    let (first, last) = (start.0.max(1) + 1, committed.0 + 1);
    if until < first {
        let advice = "for an earlier entry, pass an older backup with --from, or use another node";
        return Err(format!("--until must be at least {first}; {advice}").into());
    }
    if until > last {
        return Err(format!("--until must be at most {last}, because this node has applied no more").into());
    }
    Ok(LogIndex(until - 1))
}

/// Returns the value of an enum's variant.
fn variant<'a>(name: &str, value: &'a [u8]) -> Option<&'a [u8]> {
    let mut tokens = Tokens(value);
    (tokens.next().ok()? == Token::Map(1) && tokens.next().ok()? == Token::Str(name)).then_some(tokens.0)
}

/// A command in another encoding than MessagePack appears as bytes.
fn command_value(command: &[u8]) -> Vec<u8> {
    without_mark(command)
        .map_or_else(|| pack(&actix_web::web::Bytes::copy_from_slice(command)), <[u8]>::to_vec)
}

fn explain(ReplayFailure { id, command, reason }: ReplayFailure<'_>) -> String {
    match command {
        Some(command) => {
            format!("the command at index {}, {}, fails: {reason}", id.index, shown(&command_value(command)))
        }
        None => format!("the state machine fails at index {}, outside of a command: {reason}", id.index),
    }
}
