//! The subcommand `replay`.

mod archive;
#[cfg(feature = "redb")]
mod changes;
mod comparison;
mod earlier;
mod executed;
mod indexes;
mod listing;
mod time;

use std::{
    collections::BTreeSet,
    io::{self, Write},
    path::{Path, PathBuf},
};

use raft_actor::{
    ClusterId, GroupId, LogId, LogIndex, Membership, NodeId, StateMachineError,
    entry::{Entry, LogState, Payload, SnapshotMeta},
    internal::{
        backups::{Files, quoted, shown_time},
        build_id,
        offline::{ReplayFailure, Replayed, Replayer, SKIPPED_LATER, contains_skipped, kept_snapshot},
    },
    shards::MAP_GROUP,
};
use raft_net_http::internal::backup_files;
use raft_storage_file::internal::{StoppedGroup, open_stopped, store_database};
use tokio::runtime;

pub(super) use self::archive::Refused;
use self::{comparison::Comparison, indexes::Indexes, listing::command_value, time::parse_time};
use super::{
    Result,
    backups::{self, Content, Head, Source, saved},
    files::{Input, Output, Progress},
    is_output_redirected,
    lines::{Lines, shown},
    program::{Data, Form, Program, check_version},
};
use crate::form;

const READ_BYTES: u64 = 1 << 20;

#[derive(Clone, clap::Args)]
pub(super) struct Options {
    /// A copy of the data directory of a node, or the value of `backup_to`. For a backup, only checks that
    /// this build can read it
    #[arg(value_name = "DIRECTORY")]
    source: PathBuf,
    /// Begin with this backup, from which on the log must be complete
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    /// Stop before the entry with this index
    #[arg(long, value_name = "INDEX")]
    until: Option<u64>,
    /// In the log archive, stop at this time, such as 2027-01-04T15:30:00+01:00
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "until")]
    until_time: Option<u64>,
    /// Write the state at that point to this new backup. With the log archive, the default is its end
    #[arg(long, value_name = "BACKUP")]
    out: Option<PathBuf>,
    /// Write that backup although another build has applied commands whose effects this one can't check
    #[arg(long, requires = "out")]
    other_build: bool,
    /// Let this build, named by its id, change acknowledged results, as the setting `accept_build` does
    #[arg(long, value_name = "ID")]
    accept_build: Option<String>,
    /// Apply the log with the version of this build in force
    #[arg(long, conflicts_with = "out")]
    new_version: bool,
    /// Print only the commands whose results differ in this build, and fail if there are any. The log of a
    /// store has the results. Otherwise, name the output of a replay by the earlier build
    #[arg(long, value_name = "FILE", conflicts_with = "out", num_args = 0..=1)]
    against: Option<Option<PathBuf>>,
    /// Print only the rows that these entries of a store have changed, such as 170-174,180, as input for
    /// `raftctl table undo`
    #[arg(long, value_name = "INDEXES")]
    #[arg(conflicts_with_all = ["out", "against", "new_version", "until", "until_time"])]
    changes: Option<Indexes>,
}

pub(super) fn run(mut program: Program, options: &Options, out: &mut dyn Write) -> Result<String> {
    if options.accept_build.as_ref().is_some_and(|it| !it.eq_ignore_ascii_case(&build_id())) {
        return Err(format!("--accept-build names another build than this one, {}", build_id()).into());
    }
    let files = backup_files(&options.source)?;
    let is_archive: bool = files.is_some();
    let has_range = options.from.is_some() || options.until.is_some() || options.out.is_some();
    if !is_archive && options.until_time.is_some() && options.source.exists() {
        return Err(
            "only the log archive has times; name `backup_to` first, or pass an index with --until".into()
        );
    }
    if !is_archive && !options.source.is_dir() {
        let input = Input::open(&options.source)?;
        return match has_range || options.against.is_some() || options.changes.is_some() {
            true => Err("only a data directory has a log; name it first, and a backup with --from".into()),
            false => check_backup(&mut program, &input).map(|()| "this build can read the backup".to_owned()),
        };
    }
    if !is_archive && options.until.is_some() != options.out.is_some() {
        return Err("with a data directory, --until and --out need each other".into());
    }
    let (form, version, data) = (program.form(), program.version, Some(program.data));
    if form != Form::Store && options.against == Some(None) {
        return Err(
            "only the log of a store has results; pass --against the output of an earlier replay".into()
        );
    }
    if form != Form::Store && options.changes.is_some() {
        return Err("--changes needs a store, because no other log has rows".into());
    }
    let comparison =
        options.against.as_ref().map(|it| Comparison::new(it.as_deref(), program.output_hash)).transpose()?;
    let lines = Some(Lines { sorts: true, ..Lines::new(out, false) });
    let mut replay = Replay { lines, comparison, ..Replay::new(options, form, version, data) };
    let summary: String = replay.source(files, has_range)?;
    #[cfg(feature = "redb")]
    if let (Some(changes), Some(Data::Store(dump)), Some(lines)) =
        (replay.changes.take(), &replay.data, &mut replay.lines)
    {
        return Ok(format!("{summary}\n{}", changes.print(*dump, lines.out)?));
    }
    let Replay { comparison, mut data, has_plain, lacks_check, .. } = replay;
    let mut again = |options: &Options| -> Result<()> {
        let mut replay = Replay::new(options, form, version, data.take());
        replay.source(backup_files(&options.source)?, has_range)?;
        data = replay.data;
        Ok(())
    };
    // A rehearsal has its own indexes, so only the logged ones can show an edited function.
    if lacks_check {
        again(&Options { against: None, new_version: false, ..options.clone() })?;
    }
    let Some(verdict) = comparison.map(Comparison::verdict).transpose()? else { return Ok(summary) };
    // Entries from before the switch never reach the code behind the new version, which may use an unlisted
    // table.
    if form == Form::Store && version > 1 && has_plain && !options.new_version {
        again(&Options { new_version: true, ..options.clone() })
            .map_err(|error| format!("the results are the same, but in version {version}, {error}"))?;
    }
    Ok(format!("{summary}\n{verdict}"))
}

fn check_backup(program: &mut Program, input: &Input) -> Result<()> {
    let source = Source::open(input, program.form(), Progress::new("checking", true))?;
    #[cfg(feature = "redb")]
    let position: SnapshotMeta = source.reader.header().snapshot.clone();
    source.read(program.version, &mut |part| match &mut program.data {
        Data::Memory(state) | Data::Shards(state, _) => state.check(part.state),
        #[cfg(feature = "redb")]
        Data::Store(dump) => dump.check(part.state, Some(&position)),
    })
}

impl Options {
    /// Returns whether this build must also run the commands whose rows the log has.
    fn is_rehearsal(&self) -> bool {
        self.new_version || self.against.is_some()
    }

    /// Returns the command with these options, without the name of the program.
    fn command(&self) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|it| it.display().to_string());
        let values: [(&str, Option<String>); 7] = [
            ("from", path(&self.from)),
            ("until", self.until.map(|it| it.to_string())),
            ("until-time", self.until_time.map(shown_time)),
            ("out", path(&self.out)),
            ("accept-build", self.accept_build.clone()),
            ("changes", self.changes.as_ref().map(Indexes::to_string)),
            ("against", self.against.as_ref().and_then(path)),
        ];
        let values = values.into_iter().filter_map(|(name, it)| Some(format!(" --{name} {}", quoted(&it?))));
        let switches = [
            (self.other_build, " --other-build"),
            (self.new_version, " --new-version"),
            (self.against == Some(None), " --against"),
        ];
        let rest: String =
            values.chain(switches.iter().filter(|it| it.0).map(|it| it.1.to_owned())).collect();
        format!("`replay {}{rest}`", quoted(&self.source.display().to_string()))
    }
}

struct Replay<'a> {
    options: &'a Options,
    form: Form,
    version: u32,
    output: Option<Output>,
    /// `None` in a further pass, which only checks this build.
    lines: Option<Lines<'a>>,
    comparison: Option<Comparison>,
    #[cfg(feature = "redb")]
    changes: Option<changes::Changes>,
    /// The applied commands of all groups so far.
    commands: u64,
    /// A state in memory serves only one replayer.
    data: Option<Data>,
    /// Whether the log has a command without its rows.
    has_plain: bool,
    /// Whether a rehearsal has ended without a state that this build could be checked against.
    lacks_check: bool,
}

impl<'a> Replay<'a> {
    /// Returns one that prints nothing.
    fn new(options: &'a Options, form: Form, version: u32, data: Option<Data>) -> Replay<'a> {
        Replay {
            options,
            form,
            version,
            output: None,
            lines: None,
            comparison: None,
            #[cfg(feature = "redb")]
            changes: options.changes.clone().map(changes::Changes::new),
            commands: 0,
            data,
            has_plain: false,
            lacks_check: false,
        }
    }

    fn source(&mut self, archive: Option<Files>, has_range: bool) -> Result<String> {
        match archive {
            Some(files) => self.archive(files),
            None => self.directory(has_range),
        }
    }

    fn directory(&mut self, has_range: bool) -> Result<String> {
        let (form, options, groups) = (self.form, self.options, open_stopped(&self.options.source)?);
        if groups.iter().any(|it| it.group.is_some()) != (form == Form::Shards) {
            if form == Form::Shards { Form::Memory } else { Form::Shards }.check(form)?;
        }
        if has_range && form == Form::Shards {
            return Err(
                "--from and --until need one Raft group, because each group has its own indexes".into()
            );
        }
        self.output = options.out.as_deref().map(Output::create).transpose()?;
        runtime::Builder::new_current_thread().build()?.block_on(async {
            let mut summaries = Vec::new();
            for stored in groups.into_iter().filter(|it| it.group != Some(MAP_GROUP)) {
                let place = stored.group.map_or(String::new(), |group| format!("group {group}: "));
                // An error of standard output keeps its kind.
                let explain = |it: StateMachineError| {
                    if it.is::<io::Error>() { it } else { format!("{place}{it}").into() }
                };
                summaries.push(format!("{place}{}", self.group(stored).await.map_err(explain)?));
            }
            if self.commands == 0 && options.until.is_none() {
                let reasons = summaries.iter().map(|it| format!("; {it}")).collect::<String>();
                return Err(
                    format!("the replay proves nothing, because it has met no command{reasons}").into()
                );
            }
            Ok(summaries.join("\n"))
        })
    }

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
        let mut replayer = self.start(&mut stored, &log, newest.as_ref()).await?;
        let start: LogId = replayer.contained().last;
        // After an interrupted install, the log ends before the state.
        let end = if log.terms.contains(start) { log.last().index } else { start.index };
        let committed = stored.log.last_applied().await?.index;
        let committed = if committed.0 == 0 { end } else { end.min(committed.max(start.index)) };
        let last = self.options.until.map_or(Ok(end), |until| last_before(until, start.index, committed))?;
        log.memberships.iter().for_each(|(_, membership)| replayer.follow(membership));
        let commands = match self.apply(&mut replayer, &mut stored, last, end).await {
            Ok(commands) => commands,
            Err(error) if error.is::<io::Error>() => return Err(error),
            // The database may show the cause, such as another type of key.
            Err(error) => {
                let started: Result<()> = self.check_start(replayer, &stored, None, start).await;
                started.map_err(|cause| format!("{cause}; the replay also fails: {error}"))?;
                return Err(error);
            }
        };
        self.commands += commands;
        if let (Some(output), Some(path)) = (self.output.take(), &self.options.out) {
            let head = self.head(stored.owner.cluster_id, replayer.contained())?;
            // Release 0.2.0 can still read a state from before the switch.
            let members: Membership = head.members(replayer.contained().membership.logs_rows())?;
            let content = Content::Single(replayer.snapshot()?.ok_or("the state machine has no snapshots")?);
            // The view has read itself back.
            backups::write_with_members(output, head, members, content, &mut |_| Ok(()))?;
            return Ok(saved(path, head));
        }
        let summary: String = format!("applied {commands} commands after entry {}", start.index);
        let only_lists: bool = self.only_lists(&replayer);
        let checked: Result<()> = match self.finish(stored.group, &mut replayer)? {
            Ok(()) => self.check_start(replayer, &stored, newest.as_ref(), start).await,
            failed => failed,
        };
        if let Some(warning) = warning_of(checked, only_lists)? {
            return Ok(format!("warning: {warning}\n{summary}"));
        }
        let hint = match start.index > log.purged().index && self.form != Form::Shards {
            true if log.purged().index.0 == 0 && self.options.from.is_some() => {
                "; to begin earlier, omit --from".to_owned()
            }
            true => {
                format!("; to begin earlier, pass a backup from entry {} on with --from", log.purged().index)
            }
            false => String::new(),
        };
        Ok(summary + &hint)
    }

    /// Returns the oldest state from which the log continues.
    async fn start(
        &mut self,
        stored: &mut StoppedGroup,
        log: &LogState,
        newest: Option<&SnapshotMeta>,
    ) -> Result<Replayer> {
        let is_whole = log.purged().index.0 == 0 && newest.is_none_or(|it| log.terms.contains(it.last));
        let full = newest.filter(|it| !it.without_state);
        // A young store lacks only the first entry, which has nothing but the members.
        let is_young = self.form == Form::Store
            && log.purged().index.0 == 1
            && newest.is_none_or(|it| log.terms.contains(it.last));
        let has_start = self.options.from.is_some() || is_whole || is_young || full.is_some();
        let mut replayer = self.replayer(!has_start)?;
        if let Some(path) = &self.options.from {
            let Source { head, mut reader } =
                Source::open(&Input::open(path)?, self.form, Progress::new("reading", true))?;
            let snapshot = reader.header().snapshot.clone();
            let members = log.memberships.last().map(|(_, it)| it).or(newest.map(|it| &*it.membership));
            if head.cluster != stored.owner.cluster_id
                || members.is_some_and(|it| it.genesis() != snapshot.membership.genesis())
                || !is_of_log(&snapshot, stored, log, newest).await?
            {
                return Err(format!("{} is the backup of another cluster", path.display()).into());
            }
            if log.memberships.iter().any(|(_, members)| contains_skipped(&snapshot, members)) {
                return Err(format!("{} {SKIPPED_LATER}; pass an older backup", path.display()).into());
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
        } else if is_young {
            let members = Box::new(Membership::new([(NodeId(1), String::new())])?);
            let first = [Entry::new(log.purged(), Payload::Membership(members))];
            replayer.apply(&first, 0, &mut drop).map_err(explain)?;
        } else if let Some(snapshot) = full.filter(|_| !is_whole) {
            let kept: Option<SnapshotMeta> = kept_beside(snapshot, stored, log).await;
            restore(&mut replayer, stored, kept.as_ref().unwrap_or(snapshot)).await?;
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
            Some(Data::Store(dump)) => {
                let folder = self.options.out.as_deref().map(super::files::folder_of);
                let data = with_database.then_some(&*self.options.source).filter(|it| has_database(it));
                dump.replayer(folder.unwrap_or(&std::env::temp_dir()), data)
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
        self.lacks_check = false;
        replayer.snapshot()?.map_or(Ok(()), |view| view(&mut io::sink()))?;
        Ok(replayer.check_build()?)
    }

    /// Returns the version that must be in force at least.
    fn prepare(&self, replayer: &mut Replayer) -> u32 {
        // `--new-version` changes results on purpose, and `--against` must list all differences.
        if self.options.is_rehearsal() {
            replayer.run_again();
        } else if self.options.accept_build.is_none() {
            replayer.check_results();
        }
        if self.options.new_version { self.version } else { 0 }
    }

    /// Fails if the backup could contain other results than the nodes had. Without one, returns a warning.
    /// `uploaders` are the builds that have archived the entries.
    fn check_builds(&self, replayer: &Replayer, uploaders: &BTreeSet<String>) -> Result<Option<String>> {
        let (own, mut others) = (build_id(), uploaders.clone());
        others.extend(replayer.builds());
        others.remove(&own);
        if others.is_empty() || replayer.is_verified() {
            return Ok(None);
        }
        let problem = format!(
            "the nodes have applied these entries with the build {}, and this one, {own}, can give them \
             other results",
            Vec::from_iter(others).join(", ")
        );
        if self.output.is_some() && !self.options.other_build && self.options.accept_build.is_none() {
            let command: String = Options { other_build: true, ..self.options.clone() }.command();
            let advice: &str = "if each changed rule is behind `at.version`";
            return Err(Refused(format!("{problem}\n* {advice}: {command}")).into());
        }
        Ok(self.comparison.is_none().then_some(problem))
    }

    /// Returns the number of commands. The log continues through `end`.
    async fn apply(
        &mut self,
        replayer: &mut Replayer,
        stored: &mut StoppedGroup,
        last: LogIndex,
        end: LogIndex,
    ) -> Result<u64> {
        let mut progress = Progress::new("replaying", is_output_redirected());
        let (first, mut commands) = (replayer.contained().last.index, 0);
        let version: u32 = self.prepare(replayer);
        while replayer.contained().last.index < last {
            let next = replayer.contained().last.index.next();
            progress.show(next.0 - first.0, last.0 - first.0);
            let (entries, mut applied) = (stored.log.read(next, last, READ_BYTES).await?, Vec::new());
            replayer.look_ahead(&entries);
            while let Some(searched) = replayer.awaits_receipt(&entries).filter(|it| *it < end) {
                replayer.look_ahead(&stored.log.read(searched.next(), end, READ_BYTES).await?);
            }
            let result = self.apply_entries(replayer, &entries, version, &mut applied)?;
            commands += count_commands(&applied);
            applied.into_iter().try_for_each(|command| self.print(stored.group, None, command))?;
            result.map_err(explain)?;
            self.check_builds(replayer, &BTreeSet::new())?;
        }
        Ok(commands)
    }

    /// Adds the applied commands to `applied`. The outer error is that of `--changes`.
    fn apply_entries<'e>(
        &mut self,
        replayer: &mut Replayer,
        entries: &'e [Entry],
        version: u32,
        applied: &mut Vec<Replayed<'e>>,
    ) -> Result<Result<(), ReplayFailure<'e>>> {
        let is_listed =
            |entry: &Entry| self.options.changes.as_ref().is_some_and(|it| it.contains(entry.id.index));
        // The old values of a listed entry are those after all earlier ones.
        for part in entries.chunk_by(|_, next| !is_listed(next)) {
            #[cfg(feature = "redb")]
            if let (Some(changes), Some(Data::Store(dump))) = (&mut self.changes, &self.data) {
                part.iter().try_for_each(|entry| changes.note(*dump, replayer, entry))?;
            }
            if let Err(failure) = replayer.apply(part, version, &mut |command| applied.push(command)) {
                return Ok(Err(failure));
            }
        }
        Ok(Ok(()))
    }

    /// Any build can list logged rows, even if it could not serve them.
    fn only_lists(&self, replayer: &Replayer) -> bool {
        replayer.contained().membership.logs_rows() && !self.options.is_rehearsal() && self.lines.is_some()
    }

    /// Prints the digest of the final state. The inner error says why this build can't serve that state.
    fn finish(&mut self, group: Option<GroupId>, replayer: &mut Replayer) -> Result<Result<()>> {
        self.lacks_check = replayer.contained().membership.logs_rows() && self.options.is_rehearsal();
        if self.lacks_check || self.options.changes.is_some() {
            return Ok(Ok(()));
        }
        replayer.snapshot()?.map_or(Ok(()), |view| view(&mut io::sink()))?;
        match replayer.digest() {
            Ok(hash) => hash.map_or(Ok(()), |hash| self.print_digest(group, hash))?,
            Err(cause) => return Ok(Err(cause.into())),
        }
        Ok(replayer.check_build().map_err(Into::into))
    }

    fn head(&self, cluster: ClusterId, contained: &SnapshotMeta) -> Result<Head> {
        if contained.membership.is_first_layout() {
            return Err("that entry is from release 0.1.0; choose a later one".into());
        }
        Ok(Head::of(cluster, contained, self.form, None))
    }
}

/// Clusters that have started empty with the same settings have the same genesis, terms and indexes. But they
/// have other disks, and their entries have other times.
async fn is_of_log(
    backup: &SnapshotMeta,
    stored: &mut StoppedGroup,
    log: &LogState,
    newest: Option<&SnapshotMeta>,
) -> Result<bool> {
    let disks = |members: &Membership| {
        Vec::from_iter(members.nodes().map(|it| members.incarnation(it)).filter(|it| *it != 0))
    };
    let all = log.memberships.iter().map(|(_, it)| it).chain(newest.map(|it| &*it.membership));
    let (ours, theirs) = (Vec::from_iter(all.flat_map(disks)), disks(&backup.membership));
    let index: LogIndex = backup.last.index;
    let has_entry: bool = index > log.purged().index && log.terms.contains(backup.last);
    let has_same_time = !has_entry
        || stored.log.read(index, index, READ_BYTES).await?.iter().all(|it| it.time == backup.time);
    let shares_disk: bool = ours.is_empty() || theirs.is_empty() || ours.iter().any(|it| theirs.contains(it));
    // A backup from before the log gets a more helpful error.
    Ok(has_same_time && (shares_disk || !log.terms.contains(backup.last)))
}

/// Returns the snapshot that a clean stop has kept, if its file is still there.
async fn kept_beside(
    newest: &SnapshotMeta,
    stored: &mut StoppedGroup,
    log: &LogState,
) -> Option<SnapshotMeta> {
    let kept: SnapshotMeta = kept_snapshot(&stored.log.last_handover().await.ok()?, newest, log)?;
    stored.snapshots.as_ref()?.open(kept.id).await.ok().map(|_| kept)
}

fn has_database(data: &Path) -> bool {
    store_database(data).exists()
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

/// A `fire` is no command.
fn count_commands(applied: &[Replayed<'_>]) -> u64 {
    applied.iter().filter(|it| it.executed.is_none() || !it.command.is_empty()).count() as u64
}

/// Turns the failed check of a build into a warning, if the replay only lists the log.
fn warning_of(checked: Result<()>, only_lists: bool) -> Result<Option<String>> {
    match checked {
        Err(cause) if only_lists => {
            Ok(Some(format!("the log is replayed, but this build can't serve the state: {cause}")))
        }
        checked => checked.map(|()| None),
    }
}

fn explain(ReplayFailure { id, command, reason, .. }: ReplayFailure<'_>) -> String {
    match command {
        Some(command) => {
            format!("the command at index {}, {}, fails: {reason}", id.index, shown(&command_value(command)))
        }
        None => format!("the state machine fails at index {}, outside of a command: {reason}", id.index),
    }
}
