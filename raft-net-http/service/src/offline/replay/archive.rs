//! Replays the log archive in `backup_to`.

use std::io;

use raft_actor::{
    ClusterId, LogIndex,
    backup::{BackupReader, Header},
    entry::Payload,
    internal::offline::{Replayer, contains_skipped},
};
use raft_net_http::internal::{Archive, Heads, Start};

use super::{Replay, SKIPPED_LATER, explain};
use crate::offline::{
    Result,
    backups::{self, Content, check_form, saved},
    files::{Output, Progress},
    is_output_redirected,
    lines::pack,
    program::{Form, check_version},
};

impl Replay<'_> {
    pub(super) fn archive(&mut self) -> Result<String> {
        if self.form == Form::Shards {
            return Err(
                "shards have no log archive, because each group has its own indexes; restore a backup".into(),
            );
        }
        self.output = self.options.out.as_deref().map(Output::create).transpose()?;
        let mut archive = Archive::open(&self.options.source, self.options.from.as_deref())?;
        let result: Result<String> = self.use_archive(&mut archive);
        let warnings = archive.warnings.iter();
        match result {
            Ok(summary) => Ok(String::from_iter(warnings.map(|it| format!("warning: {it}\n"))) + &summary),
            // An error of standard output keeps its kind.
            Err(error) if error.is::<io::Error>() => Err(error),
            Err(error) => {
                Err(warnings.take(3).fold(error.to_string(), |text, it| format!("{text}; {it}")).into())
            }
        }
    }

    fn use_archive(&mut self, archive: &mut Archive) -> Result<String> {
        let (last, choice) = self.choose_last(archive)?;
        let (start, heads) = self.choose_start(archive, last)?;
        let mut replayer: Replayer = self.replayer(false)?;
        let restored = self.restore_start(archive, &start, &mut replayer);
        let cluster: ClusterId = restored.map_err(|error| format!("cannot read {}: {error}", start.name))?;
        heads.skips.iter().for_each(|skip| replayer.follow(skip));
        self.apply_archive(archive, &heads, &mut replayer, last)?;
        archive.warnings.extend(self.check_builds(&replayer, &heads.builds)?);
        let summary = format!("{choice}\napplied {} commands after {}", self.commands, start.name);
        let view = replayer.snapshot()?;
        if let (Some(output), Some(path)) = (self.output.take(), &self.options.out) {
            let (head, members) =
                (self.head(cluster, replayer.contained())?, replayer.contained().membership.clone());
            let content = Content::Single(view.ok_or("the state machine has no snapshots")?);
            // The view has read itself back.
            backups::write_with_members(output, head, *members, content, &mut |_| Ok(()))?;
            return Ok(format!("{summary}\n{}", saved(path, head)));
        }
        view.map_or(Ok(()), |view| view(&mut io::sink()))?;
        self.print_digest(None, &mut replayer).map(|()| summary)
    }

    /// Returns the last entry to apply, and a sentence that names it.
    fn choose_last(&self, archive: &mut Archive) -> Result<(LogIndex, String)> {
        let end: LogIndex = archive.end;
        match (self.options.until_time, self.options.until.map(|until| LogIndex(until.saturating_sub(1)))) {
            (Some(time), _) => Ok(archive.find(time)?),
            (None, Some(last)) if last > end => {
                Err(format!("--until must be at most {}, because the archive ends there", end.next()).into())
            }
            (None, Some(last)) => Ok((last, format!("chose entry {last}"))),
            (None, None) => {
                let time = archive
                    .heads(end, end)
                    .time_of(end)
                    .map_or(String::new(), |it| format!(", from about {it}"));
                let hint = "running nodes add later entries within `archive_interval`";
                Ok((end, format!("chose entry {end}, the last one in the archive{time}\n{hint}")))
            }
        }
    }

    fn choose_start(&self, archive: &mut Archive, last: LogIndex) -> Result<(Start, Heads)> {
        loop {
            // A list shows all that it can. A backup needs only the shortest way.
            let start: Start = archive.start_for(last, self.output.is_none())?;
            let heads: Heads = archive.heads(start.index, last);
            let backup =
                archive.open_backup(&start).and_then(BackupReader::new).map(|it| it.header().clone());
            if !backup.is_ok_and(|it| heads.skips.iter().any(|skip| contains_skipped(&it.snapshot, skip))) {
                return Ok((start, heads));
            }
            archive.ignore_backup(&start, SKIPPED_LATER);
        }
    }

    fn restore_start(&self, archive: &Archive, start: &Start, replayer: &mut Replayer) -> Result<ClusterId> {
        let open = || archive.open_backup(start).and_then(BackupReader::new);
        let mut reader = open()?;
        let Header { cluster_id, snapshot, .. } = reader.header().clone();
        check_form(&mut open()?, self.form)?;
        check_version(snapshot.membership.version(), self.version)?;
        let advice = |error: String| format!("{error}; to begin with another backup, name it with --from");
        replayer.restore(&snapshot, &mut reader).map_err(advice)?;
        Ok(cluster_id)
    }

    fn apply_archive(
        &mut self,
        archive: &mut Archive,
        heads: &Heads,
        replayer: &mut Replayer,
        last: LogIndex,
    ) -> Result<()> {
        let lists: bool = self.output.is_none();
        let mut progress = Progress::new("replaying", !lists || is_output_redirected());
        let first: LogIndex = replayer.contained().last.index;
        let version: u32 = self.prepare(replayer);
        while replayer.contained().last.index < last {
            progress.show(replayer.contained().last.index.0 - first.0, last.0 - first.0);
            let (entries, mut applied) =
                (archive.entries_after(replayer.contained(), last, heads)?, Vec::new());
            for entry in &entries {
                if let Payload::Membership(members) = &entry.payload {
                    check_version(members.version(), self.version)?;
                }
            }
            replayer.look_ahead(&entries);
            while let Some(later) = replayer.awaits_receipt(&entries).and_then(|it| archive.peek_after(it)) {
                replayer.look_ahead(later);
            }
            let result = replayer.apply(&entries, version, &mut |command| applied.push(command));
            self.commands += applied.len() as u64;
            for command in applied.into_iter().filter(|_| lists) {
                self.print(None, Some(&pack(&heads.time_of(command.id.index))), command)?;
            }
            result.map_err(explain)?;
            self.check_builds(replayer, &heads.builds)?;
        }
        Ok(())
    }
}
