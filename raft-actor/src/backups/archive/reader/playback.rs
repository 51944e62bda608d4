//! Restores a backup, and passes the archived entries after it to a replayer.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufReader, Read},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{Archive, Heads, Loaded, Origin, vanished};
use crate::{
    backups::{
        destination::{Found, Report},
        name::shown_time,
        offline::{Replayer, SKIPPED_LATER, contains_skipped},
        refusal::Refusal,
    },
    codec::backup_file::{BackupReader, Header},
    model::{
        entry::{Entry, SnapshotMeta},
        types::{ClusterId, ClusterTime, LogId, LogIndex},
    },
};

/// Judges whether a build can restore a backup, by its header and the beginning of its state.
pub type Check = Arc<dyn Fn(&Header, &mut dyn Read) -> Result<(), String> + Send + Sync>;

/// A replay in progress.
pub struct Playback {
    /// It has the state so far.
    pub replayer: Replayer,
    /// The backup with which it has begun.
    pub origin: Origin,
    /// The cluster that has saved it.
    pub cluster: ClusterId,
    first: LogIndex,
    last: LogIndex,
    heads: Heads,
}

impl Playback {
    /// Returns the builds that have archived the entries.
    pub fn builds(&self) -> &BTreeSet<String> {
        &self.heads.builds
    }

    /// Returns a time just before an entry, unless no node has noted one, or the clocks disagree.
    pub fn time_of(&self, index: LogIndex) -> Option<String> {
        self.heads.timeline.time_before(index).map(shown_time)
    }
}

impl Archive {
    /// Restores a backup from which the files reach `last`. A damaged one gives way to another.
    pub async fn begin(
        &mut self,
        replayer: Replayer,
        last: LogIndex,
        check: &Check,
    ) -> Result<Playback, Refusal> {
        let shared: Arc<Mutex<Option<Replayer>>> = Arc::new(Mutex::new(Some(replayer)));
        let mut cause: Option<String> = None;
        loop {
            let (first, origin) = self.start_for(last).map_err(|mut refusal| {
                refusal.reason = cause.iter().fold(refusal.reason, |rest, it| format!("{it}; {rest}"));
                refusal
            })?;
            let heads: Heads = self.heads(first, last).await?;
            let problem: String = match self.restore(&origin, &heads, check, shared.clone()).await? {
                Ok(cluster) => {
                    let replayer = shared.lock().take();
                    let mut replayer: Replayer = replayer.expect("only this takes it");
                    heads.skips.iter().for_each(|skip| replayer.follow(skip));
                    return Ok(Playback { replayer, origin, cluster, first, last, heads });
                }
                Err(problem) => problem,
            };
            self.starts.retain(|(_, other)| *other != origin);
            self.warnings.push(problem.clone());
            cause.get_or_insert(problem);
        }
    }

    /// Lets the next [`Archive::begin`] choose a backup that contains an entry. Returns whether there is one
    /// that the playback could use.
    pub fn begins_after(&mut self, index: LogIndex, playback: &Playback) -> bool {
        let can: bool = self.starts.iter().any(|it| (index..=playback.last).contains(&it.0));
        self.starts.retain(|it| !can || it.0 >= index);
        can
    }

    /// After the inner error, another backup can help.
    async fn restore(
        &self,
        origin: &Origin,
        heads: &Heads,
        check: &Check,
        replayer: Arc<Mutex<Option<Replayer>>>,
    ) -> Result<Result<ClusterId, String>, Refusal> {
        let check: Check = check.clone();
        let checked = self.read_backup(origin, move |header, state| check(header, state)).await?;
        let header: Header = match checked {
            Ok(header) if heads.skips.iter().any(|skip| contains_skipped(&header.snapshot, skip)) => {
                return Ok(Err(format!("{origin} {SKIPPED_LATER}")));
            }
            Ok(header) => header,
            Err(problem) => return Ok(Err(problem)),
        };
        let restore = move |header: &Header, state: &mut dyn Read| {
            let mut replayer = replayer.lock();
            replayer.as_mut().map_or(Ok(()), |it| it.restore(&header.snapshot, state))
        };
        Ok(self.read_backup(origin, restore).await?.map(|_| header.cluster_id))
    }

    /// The inner error says that the file is unreadable.
    async fn read_backup(
        &self,
        origin: &Origin,
        read: impl FnOnce(&Header, &mut dyn Read) -> Result<(), String> + Send + 'static,
    ) -> Result<Result<Header, String>, Refusal> {
        let (name, report) = (origin.to_string(), self.files.report.clone());
        let watched = move |source: &mut dyn Read, total: u64| {
            let reader = BackupReader::new(source)?;
            let header: Header = reader.header().clone();
            let mut state = Watched { reader, report, done: 0, total, error: None };
            let result: Result<(), String> = read(&header, &mut state);
            state.error.map_or(Ok(result.map(|()| header)), Err)
        };
        let result: io::Result<Result<Header, String>> = match origin {
            Origin::File(path) => {
                File::open(path).and_then(|file| watched(&mut BufReader::new(&file), file.metadata()?.len()))
            }
            Origin::Scheduled(_) => match self.files.destination.size(&name).await {
                Ok(total) => self.files.read(&name, move |source| watched(source, total)).await,
                Err(error) => Err(error),
            },
        };
        match self.files.judge(&name, result).await? {
            Found::Readable(Ok(header)) => Ok(Ok(header)),
            Found::Readable(Err(error)) => {
                let refusal =
                    Refusal::from(format!("this build can't restore {name}: {}", error.replace('\n', " ")));
                Err(match self.starts.iter().take_while(|(_, other)| other != origin).last() {
                    Some((_, older)) => refusal.or_begin("to begin with an older backup", older),
                    None => refusal,
                })
            }
            Found::Missing => Err(vanished(name)),
            Found::Unreadable(error) => Ok(Err(format!("cannot read {name}: {error}"))),
        }
    }

    /// Returns the next entries to apply, or `None` at the end. The replayer has then seen their receipts.
    pub async fn next_entries(&mut self, playback: &mut Playback) -> Result<Option<Vec<Entry>>, Refusal> {
        let Playback { replayer, first, last, heads, .. } = playback;
        let index: LogIndex = replayer.contained().last.index;
        if index >= *last {
            return Ok(None);
        }
        (self.files.report)("replaying", index.0 - first.0, last.0 - first.0);
        let file: Loaded = self.file_after(index).await?.ok_or_else(|| self.gap_after(index, *last))?;
        let entries: Vec<Entry> = continuing(replayer.contained(), &file, *last, heads)?;
        replayer.look_ahead(&entries);
        while let Some(searched) = replayer.awaits_receipt(&entries)
            && let Some(later) = self.file_after(searched).await?
        {
            replayer.look_ahead(&later.1);
        }
        Ok(Some(entries))
    }
}

/// Returns the entries of a file that follow a state, up to `last` at most.
fn continuing(
    state: &SnapshotMeta,
    file: &Loaded,
    last: LogIndex,
    heads: &Heads,
) -> Result<Vec<Entry>, String> {
    let own: (LogId, ClusterTime) = (state.last, state.time);
    let mut entries = file.1.iter().filter(|entry| (own.0.index..=last).contains(&entry.id.index)).peekable();
    // Old copies of all disks repeat a history's lineage, terms and indexes, but not its times.
    let shared = entries.next_if(|it| it.id.index == own.0.index).map(|it| (it.id, it.time));
    let entries: Vec<Entry> = entries.cloned().collect();
    let agrees =
        |end: (LogId, ClusterTime)| heads.ends.get(&end.0.index).into_iter().flatten().all(|it| *it == end);
    let all = [own].into_iter().chain(entries.iter().map(|entry| (entry.id, entry.time)));
    let differing = all.filter(|it| !agrees(*it)).map(|(id, _)| id.index).next();
    let continues: bool = shared.map_or(file.0 == own.0, |shared| shared == own);
    match (!continues).then_some(own.0.index).or(differing) {
        None => Ok(entries),
        Some(index) => Err(format!(
            "the files differ at entry {index}, so they are from two histories, as after a start from old \
             copies of the disks; move the files of one history away"
        )),
    }
}

/// Keeps the first error of a file, which a state machine would turn into a text.
struct Watched<R> {
    reader: R,
    report: Report,
    done: u64,
    total: u64,
    error: Option<io::Error>,
}

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count: usize = self.reader.read(buffer).inspect_err(|error| {
            self.error.get_or_insert_with(|| io::Error::new(error.kind(), error.to_string()));
        })?;
        if (self.done + count as u64) >> 20 != self.done >> 20 {
            (self.report)("reading the backup", self.done, self.total);
        }
        self.done += count as u64;
        Ok(count)
    }
}
