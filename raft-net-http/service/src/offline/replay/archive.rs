//! Replays the log archive in `backup_to`.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use parking_lot::Mutex;
use raft_actor::{
    LogIndex, StateMachineError,
    entry::Payload,
    internal::{
        backups::{Archive, Check, Files, Name, Origin, Playback, Refusal, Target, Way},
        build_id,
    },
};
use tokio::runtime;

use super::{Options, Replay, count_commands, explain, warning_of};
use crate::offline::{
    Result,
    backups::{self, Content, check_form, saved},
    files::{Output, Progress},
    is_output_redirected,
    lines::pack,
    program::{Form, check_version},
};

/// How many warnings follow an error.
const WARNINGS_MAX: usize = 3;

/// An error with several lines.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(pub(super) String);

impl Options {
    fn target(&self) -> Target {
        self.until_time.map(Target::Time).or(self.until.map(Target::Until)).unwrap_or(Target::End)
    }

    /// Adds a whole command to each way.
    fn refuse(&self, Refusal { reason, ways }: Refusal) -> StateMachineError {
        let line = |Way { purpose, from, target }: Way| {
            let (until, until_time) = match target.unwrap_or(self.target()) {
                Target::End => (None, None),
                Target::Until(index) => (Some(index), None),
                Target::Time(time_ms) => (None, Some(time_ms)),
            };
            let from: Option<PathBuf> = from.map(PathBuf::from).or(self.from.clone());
            format!("\n* {purpose}: {}", Options { from, until, until_time, ..self.clone() }.command())
        };
        Refused(reason + &String::from_iter(ways.into_iter().map(line))).into()
    }
}

/// `from` is the name of a scheduled backup, its URL, or a file.
fn origin(from: &Path) -> Origin {
    let name: Option<Name> = from.file_name().and_then(|name| Name::parse(&name.to_string_lossy()));
    name.filter(|_| !from.is_file()).map_or_else(|| Origin::File(from.to_owned()), Origin::Scheduled)
}

impl Replay<'_> {
    pub(super) fn archive(&mut self, files: Files) -> Result<String> {
        if self.form == Form::Shards {
            return Err(
                "shards have no log archive, because each group has its own indexes; restore a backup".into(),
            );
        }
        let (options, lists) = (self.options, self.options.out.is_none());
        self.output = options.out.as_deref().map(Output::create).transpose()?;
        let progress = Arc::new(Mutex::new(Progress::new("", true)));
        let (shown, shows_lines) = (progress.clone(), lists && !is_output_redirected());
        let files: Files = files.reporting(move |verb, done, total| {
            let mut progress = shown.lock();
            if shows_lines && verb == "replaying" {
                progress.end()
            } else {
                progress.show_step(verb, done, total)
            }
        });
        let (runtime, now) =
            (runtime::Builder::new_current_thread().build()?, SystemTime::UNIX_EPOCH.elapsed()?);
        let opened = Archive::open(files, options.from.as_deref().map(origin), lists, now.as_secs());
        let mut archive: Archive = runtime.block_on(opened).map_err(|it| options.refuse(it))?;
        let result: Result<String> = runtime.block_on(self.use_archive(&mut archive));
        progress.lock().end();
        let warnings = archive.warnings.iter();
        match result {
            Ok(summary) => Ok(String::from_iter(warnings.map(|it| format!("warning: {it}\n"))) + &summary),
            // An error of standard output keeps its kind.
            Err(error) if error.is::<io::Error>() => Err(error),
            Err(error) => {
                let text: String = error.to_string();
                let text: String = if error.is::<Refused>() { text } else { text.replace('\n', r"\n") };
                let news = warnings.filter(|it| !text.contains(*it)).take(WARNINGS_MAX);
                Err(Refused(news.fold(text.clone(), |all, it| format!("{all}\nwarning: {it}"))).into())
            }
        }
    }

    async fn use_archive(&mut self, archive: &mut Archive) -> Result<String> {
        let (options, form, version) = (self.options, self.form, self.version);
        let (last, choice) = archive.choose(options.target()).await.map_err(|it| options.refuse(it))?;
        let check: Check = Arc::new(move |header, state| {
            let checked =
                check_form(state, form).and(check_version(header.snapshot.membership.version(), version));
            checked.map_err(|error| error.to_string())
        });
        let begun = archive.begin(self.replayer(false)?, last, &check).await;
        let mut playback: Playback = begun.map_err(|it| options.refuse(it))?;
        let origin: Origin = playback.origin.clone();
        while let Some(index) = self.apply_archive(archive, &mut playback).await? {
            playback =
                archive.begin(playback.replayer, last, &check).await.map_err(|it| options.refuse(it))?;
            archive.warnings.push(format!(
                "an earlier build has given entry {index} another result, so the replay continues after {}",
                playback.origin
            ));
        }
        archive.warnings.extend(self.check_builds(&playback.replayer, playback.builds())?);
        let Playback { mut replayer, cluster, .. } = playback;
        let summary = format!("{choice}\napplied {} commands after {origin}", self.commands);
        if let (Some(output), Some(path)) = (self.output.take(), &options.out) {
            let (head, members) =
                (self.head(cluster, replayer.contained())?, replayer.contained().membership.clone());
            let content = Content::Single(replayer.snapshot()?.ok_or("the state machine has no snapshots")?);
            // The view has read itself back.
            backups::write_with_members(output, head, *members, content, &mut |_| Ok(()))?;
            return Ok(format!("{summary}\n{}", saved(path, head)));
        }
        let only_lists: bool = self.only_lists(&replayer);
        archive.warnings.extend(warning_of(self.finish(None, &mut replayer)?, only_lists)?);
        Ok(summary)
    }

    /// Returns an entry whose result this build has changed, if the nodes have run it, and a later backup
    /// contains that entry.
    async fn apply_archive(
        &mut self,
        archive: &mut Archive,
        playback: &mut Playback,
    ) -> Result<Option<LogIndex>> {
        let (lists, version) = (self.output.is_none(), self.prepare(&mut playback.replayer));
        while let Some(entries) =
            archive.next_entries(playback).await.map_err(|it| self.options.refuse(it))?
        {
            for entry in &entries {
                if let Payload::Membership(members) = &entry.payload {
                    check_version(members.version(), self.version)?;
                }
            }
            let mut applied = Vec::new();
            let result = self.apply_entries(&mut playback.replayer, &entries, version, &mut applied)?;
            self.commands += count_commands(&applied);
            for command in applied.into_iter().filter(|_| lists) {
                self.print(None, Some(&pack(&playback.time_of(command.id.index))), command)?;
            }
            if let Err(failure) = result {
                let is_released: bool = failure.differs && playback.builds().contains(&build_id());
                return match is_released && archive.begins_after(failure.id.index, playback) {
                    true => Ok(Some(failure.id.index)),
                    false => Err(explain(failure).into()),
                };
            }
            self.check_builds(&playback.replayer, playback.builds())?;
        }
        Ok(None)
    }
}
