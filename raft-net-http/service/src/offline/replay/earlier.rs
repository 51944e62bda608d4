//! Reads the output of an earlier replay in step with this one, so its size does not matter.

use std::{
    collections::BTreeMap,
    iter::Peekable,
    path::Path,
    sync::mpsc::{IntoIter, sync_channel},
    thread,
};

use raft_actor::{GroupId, LogIndex};

use super::executed::{FIRE, GONE, Outcome};
use crate::offline::{
    Result, STACK_BYTES,
    files::{Input, Progress, Reading},
    lines::{self, Line},
};

/// The keys of a line that can have the result of its command.
const RESULTS: [&str; 7] = ["output", "skipped", "refused", "error", "failed", "conflict", GONE];

/// How many lines the reading thread may be ahead.
const BUFFERED_LINES: usize = 64;

type Place = (Option<GroupId>, LogIndex);

enum Item {
    Result(Place, Outcome),
    /// Release 0.1.6 has no version in this line.
    Digest {
        group: Option<GroupId>,
        digest: Vec<u8>,
        is_old: bool,
    },
}

pub(super) struct Earlier {
    items: Peekable<IntoIter<Result<Item, String>>>,
    /// The commands so far that only the earlier replay has.
    pub(super) unmatched: u64,
    pub(super) digests: BTreeMap<Option<GroupId>, Vec<u8>>,
    /// Whether they are from release 0.1.6, which hashes lists without their order.
    pub(super) has_old_digests: bool,
}

impl Earlier {
    pub(super) fn open(path: &Path) -> Result<Earlier> {
        let file: Reading = Input::open(path)?.reader(Progress::new("reading", false))?;
        let ((sender, items), path) = (sync_channel(BUFFERED_LINES), path.display().to_string());
        thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            let mut last: Option<Place> = None;
            let read = lines::read(file, &mut |line| {
                let Some(item) = item_of(&line)? else { return Ok(()) };
                if let Item::Result(place, _) = item
                    && last.replace(place) >= Some(place)
                {
                    return Err(
                        "the indexes do not ascend; pass the output of one replay, in its order".into()
                    );
                }
                sender.send(Ok(item)).map_err(|_| "the replay has ended".into())
            });
            _ = read.map_err(|error| sender.send(Err(format!("{path}: {error}"))).is_ok());
        })?;
        let (items, digests) = (items.into_iter().peekable(), BTreeMap::new());
        let mut earlier = Earlier { items, unmatched: 0, digests, has_old_digests: false };
        // A wrong file must fail before a long replay.
        earlier.take((None, LogIndex(0))).map(|_| earlier)
    }

    /// Reads on to this command, and returns its result.
    pub(super) fn take(&mut self, place: Place) -> Result<Option<Outcome>> {
        while let Some(item) =
            self.items.next_if(|it| !matches!(it, Ok(Item::Result(next, _)) if *next > place))
        {
            match item? {
                Item::Result(next, outcome) if next == place => return Ok(Some(outcome)),
                Item::Result(..) => self.unmatched += 1,
                Item::Digest { group, digest, is_old } => {
                    self.digests.insert(group, digest);
                    self.has_old_digests = is_old;
                }
            }
        }
        Ok(None)
    }

    pub(super) fn finish(&mut self) -> Result<()> {
        self.take((Some(GroupId(u32::MAX)), LogIndex(u64::MAX))).map(drop)
    }
}

fn item_of(line: &Line<'_>) -> Result<Option<Item>> {
    let group: Option<GroupId> = line.optional("group")?;
    if let Some(digest) = line.find("digest") {
        let is_old: bool = line.find("digest_version").is_none();
        return Ok(Some(Item::Digest { group, digest: digest.to_vec(), is_old }));
    }
    if line.find(FIRE).is_some() {
        return Ok(None);
    }
    let outcome = RESULTS.into_iter().find_map(|name| Some((name, line.find(name)?.to_vec())));
    Ok(Some(Item::Result((group, line.get("index")?), outcome.ok_or("this is no line of `replay`")?)))
}
