//! Reads one history from `backup_to`, for the subcommand `replay`. It changes nothing, and may run beside
//! the nodes.

mod playback;
mod times;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    iter,
    path::PathBuf,
    sync::Arc,
};

pub use self::playback::{Check, Playback};
use super::{
    file::{read_entries, read_head},
    name::FileName,
    timeline::Timeline,
};
use crate::{
    backups::{
        catalog::{Catalog, History, list_archive},
        destination::{Files, Found, header},
        name::{Name, shown_time},
        overview::Summary,
        refusal::{Refusal, Target},
    },
    codec::backup_file::BackupReader,
    model::{
        entry::Entry,
        membership::Membership,
        types::{ClusterTime, LogId, LogIndex},
    },
};

/// How many files with entries are read at once.
const PREFETCHED_FILES: usize = 8;

/// A backup with which a replay can begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It is in `backup_to`.
    Scheduled(Name),
    /// It is on this machine.
    File(PathBuf),
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Origin::Scheduled(name) => name.fmt(f),
            Origin::File(path) => path.display().fmt(f),
        }
    }
}

/// The entry before a file, and its entries.
type Loaded = Arc<(LogId, Vec<Entry>)>;

/// The backups and the archive files of one history.
pub struct Archive {
    files: Files,
    /// It loses the files that turn out to be unreadable.
    history: History,
    /// The usable backups, ordered by index.
    starts: Vec<(LogIndex, Origin)>,
    /// The backup that the operator has named.
    named: Option<Origin>,
    /// A list of commands shows all that it can. A new backup needs only the shortest way.
    prefers_oldest: bool,
    /// The last entry in any name.
    end: LogIndex,
    loaded: BTreeMap<FileName, Loaded>,
    unreadable: Vec<(FileName, String)>,
    /// What the operator should know, also after a success.
    pub warnings: Vec<String>,
}

/// What the files of all nodes say about a range of entries.
struct Heads {
    skips: Vec<Membership>,
    builds: BTreeSet<String>,
    timeline: Timeline,
    /// The last entry of each file.
    ends: BTreeMap<LogIndex, Vec<(LogId, ClusterTime)>>,
}

impl Archive {
    /// Chooses the history of the backup `from`, or the only one. `now` is in seconds since 1970.
    pub async fn open(
        files: Files,
        from: Option<Origin>,
        prefers_oldest: bool,
        now: u64,
    ) -> Result<Archive, Refusal> {
        let mut catalog: Catalog = Catalog::of_all(&files, true).await?;
        let named: Option<(LogIndex, History)> = match &from {
            Some(origin) => Some(history_of(origin, &files, &mut catalog).await?),
            None => None,
        };
        let (index, history) = match named {
            Some((index, history)) => (Some(index), history),
            None => (None, only_history(&mut catalog, &files, prefers_oldest, now)?),
        };
        let scheduled = history.backups.iter().map(|it| (it.name.index, Origin::Scheduled(it.name)));
        let mut starts = Vec::from_iter(scheduled.chain(index.zip(from.clone())));
        starts.sort_by_key(|(index, _)| *index);
        let unreadable =
            catalog.unreadable.iter().map(|(name, error)| format!("cannot read {name}: {error}"));
        let mut warnings = Vec::from_iter(unreadable);
        warnings.extend(later_histories(&history, &catalog, &files, now));
        if history.files.is_empty() {
            warnings
                .push("this history has no log archive, which needs the setting `log_archive`".to_owned());
        }
        let end: LogIndex = history.end().max(index.unwrap_or_default());
        let (loaded, unreadable) = Default::default();
        Ok(Archive { files, history, starts, named: from, prefers_oldest, end, loaded, unreadable, warnings })
    }

    /// Returns the last entry to apply, and a sentence that names it.
    pub async fn choose(&mut self, target: Target) -> Result<(LogIndex, String), Refusal> {
        let end: LogIndex = self.end;
        match target {
            Target::Time(time_ms) => self.find(time_ms).await,
            Target::Until(until) if until > end.next().0 => {
                let reason =
                    format!("the archive ends at entry {end}, so --until must be at most {}", end.next());
                Err(Refusal::from(reason).or_stop("for all its entries", Target::End))
            }
            Target::Until(until) => {
                let last = LogIndex(until.saturating_sub(1));
                Ok((last, format!("chose entry {last}")))
            }
            Target::End => {
                let time: Option<u64> = self.heads(end, end).await?.timeline.time_before(end);
                let time: String =
                    time.map_or(String::new(), |it| format!(", from about {}", shown_time(it)));
                let hint = "running nodes add later entries within `archive_interval`";
                Ok((end, format!("chose entry {end}, the last one in the archive{time}\n{hint}")))
            }
        }
    }

    /// Returns a backup from which the files reach `last`: the named one, or else the oldest or the newest.
    fn start_for(&mut self, last: LogIndex) -> Result<(LogIndex, Origin), Refusal> {
        let coverage = self.history.coverage();
        let earlier = || self.starts.iter().filter(|(index, _)| *index <= last);
        let named = earlier().find(|(_, origin)| Some(origin) == self.named.as_ref());
        let oldest = earlier().find(|(index, _)| self.prefers_oldest && coverage.end_from(*index) >= last);
        let Some((index, origin)) = named.or(oldest).or(earlier().next_back()).cloned() else {
            let refusal = Refusal::from(format!("no usable backup is from before entry {}", last.next()));
            return Err(match self.starts.first() {
                Some((index, _)) => refusal.or_stop("for the oldest state", Target::Until(index.next().0)),
                None => refusal,
            });
        };
        if coverage.end_from(index) < last {
            return Err(self.gap_after(coverage.end_from(index), last));
        }
        let cut = earlier().rfind(|(other, _)| *other < index && coverage.end_from(*other) > *other);
        if let Some((cut, name)) = cut.filter(|_| oldest.is_some() && named.is_none()) {
            let until: LogIndex = coverage.end_from(*cut).next();
            self.warnings.push(format!(
                "the archive has a gap; for the entries before it, pass --from {name} --until {until}"
            ));
        }
        Ok((index, origin))
    }

    /// Reads the heads of the files that have entries or marks from `first` to `last`.
    async fn heads(&mut self, first: LogIndex, last: LogIndex) -> Result<Heads, Refusal> {
        let (mut skips, mut builds, mut marks) = (Vec::new(), BTreeSet::new(), Vec::new());
        let mut ends: BTreeMap<LogIndex, Vec<(LogId, ClusterTime)>> = BTreeMap::new();
        let is_wanted = |it: &FileName| it.last >= first && it.first.previous() <= last;
        let mut names = Vec::from_iter(self.history.files.iter().copied().filter(is_wanted));
        while !names.is_empty() {
            let mut replaced: Option<u64> = None;
            for (name, found) in self.files.read_all("reading the times", &names, read_head).await? {
                if matches!(found, Found::Missing) && !name.has_entries() {
                    self.history.files.retain(|other| *other != name);
                    replaced = Some(replaced.map_or(name.seconds, |it| it.min(name.seconds)));
                } else if let Some((head, end)) = self.accept(name, found)? {
                    ends.entry(name.last).or_default().extend(name.has_entries().then_some(end));
                    skips.extend(head.skips);
                    marks.extend(head.marks);
                    let has_applied: bool = name.first.max(first.next()) <= name.last.min(last);
                    builds.extend(has_applied.then_some(head.build));
                }
            }
            names = self.successors(replaced).await?.into_iter().filter(is_wanted).collect();
        }
        Ok(Heads { skips, builds, timeline: Timeline::new(marks), ends })
    }

    /// Adds the files with which running nodes have replaced those without entries, from a date on.
    async fn successors(&mut self, since: Option<u64>) -> Result<Vec<FileName>, Refusal> {
        let Some(since) = since else { return Ok(Vec::new()) };
        let mut names: Vec<FileName> = list_archive(&self.files, Some((self.history.cluster, since))).await?;
        let History { files, lineage, .. } = &mut self.history;
        names.retain(|name| {
            lineage.has_disk(name.writer.genesis, name.writer.incarnation)
                && files.binary_search(name).is_err()
        });
        files.extend(&names);
        files.sort();
        self.end = self.end.max(self.history.end());
        Ok(names)
    }

    /// Returns the content of a file, unless that is unreadable.
    fn accept<T>(&mut self, name: FileName, found: Found<T>) -> Result<Option<T>, Refusal> {
        match found {
            Found::Readable(content) => Ok(Some(content)),
            Found::Missing => Err(vanished(name)),
            Found::Unreadable(error) => {
                self.history.files.retain(|other| *other != name);
                self.warnings.push(format!("cannot read {name}: {error}"));
                self.unreadable.push((name, error.to_string()));
                Ok(None)
            }
        }
    }

    /// Returns an intact file that has the entry after `index`.
    async fn file_after(&mut self, index: LogIndex) -> Result<Option<Loaded>, Refusal> {
        loop {
            let has_next = |name: &FileName| name.first <= index.next() && name.last > index;
            if let Some((_, file)) = self.loaded.iter().filter(|it| has_next(it.0)).max_by_key(|it| it.0.last)
            {
                return Ok(Some(file.clone()));
            }
            let chain: Vec<FileName> = self.chain_after(index);
            if chain.is_empty() {
                return Ok(None);
            }
            self.loaded.clear();
            for (name, found) in self.files.read_all("reading the archive", &chain, read_entries).await? {
                let file: Option<Loaded> = self.accept(name, found)?.map(Arc::new);
                self.loaded.extend(file.map(|file| (name, file)));
            }
        }
    }

    /// Returns the next files of the shortest chain.
    fn chain_after(&self, mut index: LogIndex) -> Vec<FileName> {
        let mut files = self.history.files.iter().copied().filter(FileName::has_entries).peekable();
        let next = || {
            let begun = iter::from_fn(|| files.next_if(|it| it.first <= index.next()));
            let name: FileName = begun.max_by_key(|it| it.last).filter(|it| it.last > index)?;
            index = name.last;
            Some(name)
        };
        iter::from_fn(next).take(PREFETCHED_FILES).collect()
    }

    /// `wanted` is the last entry of the replay.
    fn gap_after(&self, index: LogIndex, wanted: LogIndex) -> Refusal {
        let next = self.history.files.iter().filter(|it| it.has_entries()).find(|it| it.first > index);
        let (first, last) = (index.next(), next.map_or(self.end, |it| it.first.previous()));
        let reason: String =
            match self.unreadable.iter().find(|(it, _)| (it.first..=it.last).contains(&first)) {
                Some((name, error)) => format!("cannot read {name}: {error}; no other file has"),
                None => "the archive has a gap: no file has".to_owned(),
            };
        let refusal = Refusal::from(format!("{reason} the entries from {first} to {last}"));
        let refusal: Refusal = refusal.or_stop("to stop before that gap", Target::Until(first.0));
        let start: LogIndex = self.history.coverage().start_of(wanted);
        match self.starts.iter().find(|(index, _)| (start..=wanted).contains(index)) {
            Some((_, later)) => refusal.or_begin("to begin after it", later),
            None => refusal,
        }
    }
}

/// A share that is unmounted looks like this, too. So it must not count as a gap.
fn vanished(name: impl ToString) -> Refusal {
    std::io::Error::other(format!("{} has been deleted during this replay", name.to_string())).into()
}

/// Also returns the last entry in the backup.
async fn history_of(
    origin: &Origin,
    files: &Files,
    catalog: &mut Catalog,
) -> Result<(LogIndex, History), Refusal> {
    let name: String = origin.to_string();
    let read = match origin {
        Origin::Scheduled(_) => files.read(&name, |source| header((), source)).await,
        Origin::File(path) => BackupReader::open(path).map(|it| it.header().clone()),
    };
    match files.judge(&name, read).await? {
        Found::Readable(it) => {
            Ok((it.snapshot.last.index, catalog.take(it.cluster_id, &it.snapshot.membership)))
        }
        Found::Missing => Err(format!("there is no backup {name}").into()),
        Found::Unreadable(error) => Err(format!("cannot read {name}: {error}").into()),
    }
}

/// A restore begins another history. The restored file itself belongs to the abandoned one.
fn later_histories(chosen: &History, others: &Catalog, files: &Files, now: u64) -> Vec<String> {
    let place: String = files.destination.to_string();
    let recency = Summary::of(chosen, &place, now).map(|it| it.recency());
    let summaries = others.histories.iter().filter_map(|it| Summary::of(it, &place, now));
    let describe = |later: Summary| {
        let way: String =
            later.newest.map_or_default(|it| format!("; for that one, pass --from {}", it.name));
        format!(
            "this replay follows the history from which the backup comes, also if you have restored it; the \
             archive has a later history: {later}{way}"
        )
    };
    summaries.filter(|it| Some(it.recency()) >= recency).map(describe).collect()
}

/// Every history counts, also one that can't be replayed, because it may be the one that the operator means.
fn only_history(
    catalog: &mut Catalog,
    files: &Files,
    prefers_oldest: bool,
    now: u64,
) -> Result<History, Refusal> {
    let place: String = files.destination.to_string();
    if let [history] = &catalog.histories[..]
        && !history.backups.is_empty()
    {
        return Ok(catalog.histories.remove(0));
    }
    let summary = |history| Some((Summary::of(history, &place, now)?, history));
    let mut all: Vec<(Summary, &History)> = catalog.histories.iter().filter_map(summary).collect();
    all.sort_by_key(|(summary, _)| Reverse(summary.recency()));
    let mut refusal = Refusal::from(match all.len() {
        0 if catalog.unreadable.is_empty() => format!("{place} has no backup; if it is a share, mount it"),
        0 | 1 => format!("{place} has no readable backup from which the log archive continues"),
        _ => format!("{place} has several histories, as after a restore, so choose one"),
    });
    for (name, error) in &catalog.unreadable {
        refusal.reason += &format!("\n* {name} is unreadable: {error}");
    }
    for (summary, history) in all {
        let oldest = history.reach().and_then(|it| history.oldest_reaching(it)).filter(|_| prefers_oldest);
        match oldest.or(summary.newest.map(|it| it.name)) {
            Some(name) => refusal = refusal.or_begin(summary.to_string(), name),
            None => refusal.reason += &format!("\n* {summary}"),
        }
    }
    Err(refusal)
}
