//! Reads one history from `backup_to`, for the subcommand `replay`. It changes nothing, and may run beside
//! the nodes.

#![allow(missing_docs, reason = "the module is no part of the stable API")]

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    path::{Path, PathBuf},
};

use raft_actor::{
    entry::{Entry, SnapshotMeta},
    membership::Membership,
    types::{ClusterTime, LogId, LogIndex},
};

pub use super::timeline::parse_time;
use super::{
    coverage::Coverage,
    file::{Opened, is_command},
    history::{Histories, History, Writers, members_in, visit},
    name::FileName,
    timeline::{Mark, Moment, Timeline, shown},
};
use crate::backups::{
    destination::Destination,
    fetch::{as_url, read_header},
    location::{ARCHIVE, Location},
    name::Name,
};

/// The backups and the archive files of one history.
pub struct Archive {
    backups: Box<dyn Destination>,
    archive: Box<dyn Destination>,
    /// Ordered by index.
    starts: Vec<Start>,
    /// The backup that the operator has named.
    named: Option<Start>,
    /// The files that are not known to be unreadable, ordered by their first entries.
    files: Vec<FileName>,
    /// The argument and the result of the last peek, so that a replay reads each file once.
    peeked: Option<(LogIndex, (LogId, Vec<Entry>))>,
    /// The last entry in any name.
    pub end: LogIndex,
    pub warnings: Vec<String>,
}

/// A backup with which a replay can begin.
#[derive(Clone)]
pub struct Start {
    pub index: LogIndex,
    pub name: String,
    /// Set unless it is in `backup_to`.
    path: Option<PathBuf>,
}

/// What the files of all nodes say about a range of entries.
pub struct Heads {
    pub skips: Vec<Membership>,
    pub builds: BTreeSet<String>,
    timeline: Timeline,
    /// The last entry of each file.
    ends: BTreeMap<LogIndex, Vec<(LogId, ClusterTime)>>,
}

impl Heads {
    /// Returns a time just before an entry, unless no node has noted one, or the clocks disagree.
    pub fn time_of(&self, index: LogIndex) -> Option<String> {
        self.timeline.time_before(index).map(shown)
    }
}

impl Archive {
    /// Returns whether a path is a value of `backup_to`, and no data directory.
    pub fn is_at(place: &Path) -> bool {
        let is_backup =
            |entry: std::fs::DirEntry| Name::parse(&entry.file_name().to_string_lossy()).is_some();
        let has_backups = || place.read_dir().is_ok_and(|entries| entries.flatten().any(is_backup));
        let has_log: bool = ["raft", "group0"].iter().any(|log| place.join(log).exists());
        as_url(place).is_some() || (!has_log && (place.join(ARCHIVE).is_dir() || has_backups()))
    }

    /// Chooses the history of the backup `from`, or the only one. Don't call this in async code.
    pub fn open(place: &Path, from: Option<&Path>) -> Result<Archive, String> {
        let location: Location = match as_url(place) {
            Some(url) => Location::parse(url)?,
            None => Location::Directory(place.to_owned()),
        };
        Archive::list(&location, from).map_err(|error| format!("{location}: {error}"))
    }

    fn list(location: &Location, from: Option<&Path>) -> io::Result<Archive> {
        let (backups, archive) = (location.open("")?, location.open_archive("", 0)?);
        let (mut writers, mut files): (Writers, Vec<FileName>) = Default::default();
        visit(&*archive, &mut |name| files.push(name))?;
        files.iter().for_each(|name| writers.add(*name));
        let mut histories = Histories::of(&*archive, &writers)?;
        histories.add_backups(&*backups, |_| true)?;
        let (history, named) = match from {
            Some(from) => named_history(histories, &*backups, from).map(|(it, start)| (it, Some(start)))?,
            None => (only_history(histories).map_err(io::Error::other)?, None),
        };
        files.retain(|name| history.writers.contains(&name.writer));
        files.sort_unstable();
        if files.is_empty() {
            return Err(io::Error::other("the log archive has no file of that backup's history"));
        }
        let start = |name: &Name| Start { index: name.index, name: name.to_string(), path: None };
        let mut starts = Vec::from_iter(history.backups.iter().map(start).chain(named.clone()));
        starts.sort_by_key(|start| start.index);
        let ends = files.iter().map(|name| name.last).chain(starts.iter().map(|start| start.index));
        let end: LogIndex = ends.max().unwrap_or_default();
        Ok(Archive { backups, archive, starts, named, files, peeked: None, end, warnings: Vec::new() })
    }

    /// Returns the last entry that is known to precede a time, and a sentence that says so.
    pub fn find(&mut self, time_ms: u64) -> Result<(LogIndex, String), String> {
        let heads: Heads = self.heads_around(time_ms);
        let Moment { mark, distant_next } = heads.timeline.find(time_ms)?;
        if let Some(next) = distant_next {
            self.check_idle(mark, next)?;
        }
        let time: String = shown(mark.to_ms.min(time_ms));
        let is_exact: bool = mark.to_ms >= time_ms || distant_next.is_some();
        let hint =
            if is_exact { "" } else { "\nthe next entries can precede your time, too; --until is exact" };
        Ok((mark.index, format!("chose entry {}, which was the last one at {time}{hint}", mark.index)))
    }

    /// Reads few files if the clocks are right, and otherwise all those whose dates contradict each other.
    fn heads_around(&mut self, time_ms: u64) -> Heads {
        let seconds: u64 = time_ms / 1000;
        let later = self.files.iter().filter(|it| it.seconds >= seconds).map(|it| it.first.previous()).min();
        let earlier = self.files.iter().filter(|it| it.seconds <= seconds).map(|it| it.last).max();
        let ends = || later.into_iter().chain(earlier);
        let (mut low, mut high) = (ends().min().unwrap_or_default(), ends().max().unwrap_or_default().next());
        // A file has no marks if its node had no quorum, or has restarted before it saved them.
        let mut step: u64 = 1;
        loop {
            let heads: Heads = self.heads(low, high);
            let (has_earlier, has_later) = heads.timeline.sides_of(time_ms);
            let before = self.files.iter().map(|it| it.last).filter(|last| !has_earlier && *last < low).max();
            let after = self.files.iter().map(|it| it.first).find(|first| !has_later && *first > high);
            if before.or(after).is_none() {
                return heads;
            }
            low = before.map_or(low, |it| LogIndex(it.0.saturating_sub(step)));
            high = after.map_or(high, |it| LogIndex(it.0.saturating_add(step)));
            step = step.saturating_mul(4);
        }
    }

    /// Fails unless the entries between two marks are known to contain no command.
    fn check_idle(&mut self, mark: Mark, next: Mark) -> Result<(), String> {
        let mut last: LogIndex = mark.index;
        while last < next.index {
            let entries = self.file_after(last).map(|(_, entries)| entries).unwrap_or_default();
            let mut between = entries.iter().filter(|it| it.id.index > last && it.id.index <= next.index);
            let is_idle: bool = !between.any(is_command);
            last = entries.last().filter(|_| is_idle).map(|entry| entry.id.index).ok_or_else(|| {
                format!(
                    "no node has noted the times of the entries from {} to {}, between {} and {}; choose one \
                     of these times, or pass an index with --until",
                    mark.index.next(),
                    next.index,
                    shown(mark.to_ms),
                    shown(next.from_ms)
                )
            })?;
        }
        Ok(())
    }

    /// Returns a backup from which the files reach `last`: the named one, or else the oldest or the newest.
    pub fn start_for(&mut self, last: LogIndex, is_oldest: bool) -> Result<Start, String> {
        let mut coverage = Coverage::default();
        self.files.iter().for_each(|name| coverage.add(name.first, name.last));
        let named: Option<&Start> = self.named.as_ref().filter(|start| start.index <= last);
        let earlier = || self.starts.iter().filter(|start| start.index <= last);
        let oldest = earlier().find(|start| is_oldest && coverage.end_from(start.index) >= last);
        let start: &Start = named.or(oldest).or(earlier().next_back()).ok_or_else(|| {
            let oldest = self.starts.first().map(|it| format!("; the oldest contains entry {}", it.index));
            format!("no usable backup is from before entry {}{}", last.next(), oldest.unwrap_or_default())
        })?;
        if coverage.end_from(start.index) < last {
            return Err(self.gap_after(coverage.end_from(start.index)));
        }
        let cut = earlier().rfind(|it| it.index < start.index && coverage.end_from(it.index) > it.index);
        if let Some(cut) = cut.filter(|_| oldest.is_some() && named.is_none()) {
            let (name, until) = (&cut.name, coverage.end_from(cut.index).next());
            self.warnings.push(format!(
                "the archive has a gap; for the entries before it, pass --from {name} --until {until}"
            ));
        }
        Ok(start.clone())
    }

    pub fn ignore_backup(&mut self, start: &Start, reason: &str) {
        self.starts.retain(|it| it.name != start.name);
        self.named.take_if(|it| it.name == start.name);
        self.warnings.push(format!("{} {reason}", start.name));
    }

    pub fn open_backup(&self, start: &Start) -> io::Result<Box<dyn Read + '_>> {
        match &start.path {
            Some(path) => Ok(Box::new(std::fs::File::open(path)?)),
            None => self.backups.open(&start.name),
        }
    }

    /// Reads the heads of the files that have entries from `first` to `last`.
    pub fn heads(&mut self, first: LogIndex, last: LogIndex) -> Heads {
        let (mut skips, mut builds, mut marks) = (Vec::new(), BTreeSet::new(), Vec::new());
        let mut ends: BTreeMap<LogIndex, Vec<(LogId, ClusterTime)>> = BTreeMap::new();
        for name in self.files.clone().into_iter().filter(|it| it.last >= first && it.first <= last) {
            let read = |file: Opened<'_>| ((file.last().last, file.last().time), file.head);
            let opened = Opened::new(&*self.archive, &name).map(read);
            let Ok((end, head)) = opened.map_err(|error| self.ignore(name, &error)) else { continue };
            ends.entry(name.last).or_default().push(end);
            skips.extend(head.skips);
            marks.extend(head.marks);
            builds.extend(Some(head.build).filter(|_| name.last > first && first < last));
        }
        Heads { skips, builds, timeline: Timeline::new(marks), ends }
    }

    /// Returns some entries that follow a state, up to `last` at most.
    pub fn entries_after(
        &mut self,
        state: &SnapshotMeta,
        last: LogIndex,
        heads: &Heads,
    ) -> Result<Vec<Entry>, String> {
        let own: (LogId, ClusterTime) = (state.last, state.time);
        let (previous, mut entries) =
            self.file_after(own.0.index).ok_or_else(|| self.gap_after(own.0.index))?;
        entries.retain(|entry| (own.0.index..=last).contains(&entry.id.index));
        // Old copies of all disks repeat a history's lineage, terms and indexes, but not its times.
        let shared = entries.first().filter(|it| it.id.index == own.0.index).map(|it| (it.id, it.time));
        let agrees = |end: (LogId, ClusterTime)| {
            heads.ends.get(&end.0.index).into_iter().flatten().all(|it| *it == end)
        };
        let all = [own].into_iter().chain(entries.iter().map(|entry| (entry.id, entry.time)));
        let differing = all.filter(|it| !agrees(*it)).map(|(id, _)| id.index).next();
        let continues: bool = shared.map_or(previous == own.0, |shared| shared == own);
        if let Some(index) = (!continues).then_some(own.0.index).or(differing) {
            return Err(format!(
                "the files differ at entry {index}, so they are from two histories, as after a start from \
                 old copies of the disks; move the files of one history away"
            ));
        }
        Ok(entries.split_off(usize::from(shared.is_some())))
    }

    /// Returns the entries of a file that has the one after `index`, without checking its history.
    pub fn peek_after(&mut self, index: LogIndex) -> Option<&[Entry]> {
        let file: (LogId, Vec<Entry>) = self.file_after(index)?;
        let (_, (_, entries)) = self.peeked.insert((index, file));
        Some(entries)
    }

    /// Reads the intact file that has the entry after `index`, and reaches furthest.
    fn file_after(&mut self, index: LogIndex) -> Option<(LogId, Vec<Entry>)> {
        if let Some((_, file)) = self.peeked.take_if(|(after, _)| *after == index) {
            return Some(file);
        }
        loop {
            let begun: &[FileName] = &self.files[..self.files.partition_point(|it| it.first <= index.next())];
            let name: FileName = *begun.iter().filter(|it| it.last > index).max_by_key(|it| it.last)?;
            let read = |file: Opened<'_>| Ok((file.head.previous, file.entries()?));
            match Opened::new(&*self.archive, &name).and_then(read) {
                Ok(content) => return Some(content),
                Err(error) => self.ignore(name, &error),
            }
        }
    }

    fn ignore(&mut self, name: FileName, error: &io::Error) {
        self.files.retain(|other| *other != name);
        self.warnings.push(format!("cannot read {name}: {error}"));
    }

    fn gap_after(&self, index: LogIndex) -> String {
        let next = self.files.iter().map(|name| name.first).find(|first| *first > index);
        let (first, last) = (index.next(), next.map_or(self.end, LogIndex::previous));
        let later = self.starts.iter().find(|start| start.index > index);
        let later = later.map_or(String::new(), |it| format!(", or begin after it with --from {}", it.name));
        format!(
            "no readable file has the entries from {first} to {last}; stop before that gap with \
             --until {first}{later}"
        )
    }
}

/// `from` is the name of a scheduled backup, its URL, or a file.
fn named_history(
    histories: Histories,
    backups: &dyn Destination,
    from: &Path,
) -> io::Result<(History, Start)> {
    let name: String = from.file_name().unwrap_or_default().to_string_lossy().into_owned();
    if let Some(Name { cluster, index, .. }) = Name::parse(&name).filter(|_| !from.is_file()) {
        let unreadable = || io::Error::other(format!("{name} is missing, damaged or unreadable"));
        let members: Membership = members_in(backups, &name)?.ok_or_else(unreadable)?;
        return Ok((histories.take(cluster, &members), Start { index, name, path: None }));
    }
    let (header, _) = read_header(from).map_err(io::Error::other)?;
    let start = Start {
        index: header.snapshot.last.index,
        name: from.display().to_string(),
        path: Some(from.into()),
    };
    Ok((histories.take(header.cluster_id, &header.snapshot.membership), start))
}

/// A history without archive files counts too, because it may be the one that the operator means.
fn only_history(Histories(mut all): Histories) -> Result<History, String> {
    if all.iter().all(|history| history.writers.is_empty()) {
        return Err(
            "there is no log archive; it needs the setting `log_archive`, and one Raft group".to_owned()
        );
    }
    all.retain(|history| !history.backups.is_empty());
    let newest = |history: &History| history.backups.iter().copied().max_by_key(|it| (it.index, it.seconds));
    let mut names = Vec::from_iter(all.iter().filter_map(newest));
    names.sort_by_key(|name| name.seconds);
    match (all.pop(), all.is_empty()) {
        (None, _) => Err("there is no readable backup from which the log archive continues".to_owned()),
        (Some(history), true) => Ok(history),
        (Some(_), false) => Err(format!(
            "there are several histories, as after a restore; choose one with --from and any of its backups; \
             their newest ones are {}",
            Vec::from_iter(names.iter().map(Name::to_string)).join(", ")
        )),
    }
}
