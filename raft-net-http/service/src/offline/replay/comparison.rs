//! Compares the results of a replay with those of an earlier one, for `--against`.
//!
//! This build decodes both outputs. So a field that it has added gets its default in both, and the order of a
//! set does not count.

use std::{collections::BTreeMap, path::Path};

use raft_actor::{GroupId, LogIndex};

use super::executed::{FIRE, GONE};
use crate::offline::{
    Result,
    files::{Input, Progress},
    json, lines,
    packing::{Packed, object},
};

/// The keys of a line that can have the result of its command.
const RESULTS: [&str; 7] = ["output", "skipped", "refused", "error", "failed", "conflict", GONE];

/// One of those keys, and its value.
type Outcome = (&'static str, Vec<u8>);

pub(super) struct Comparison {
    /// The earlier results that the replay has not reached yet.
    results: BTreeMap<(Option<GroupId>, LogIndex), Outcome>,
    digests: BTreeMap<Option<GroupId>, Vec<u8>>,
    hash: fn(&[u8]) -> Option<u64>,
    compared: u64,
    differing: u64,
    /// The commands that only this replay has.
    new: u64,
    has_other_digest: bool,
    /// Whether the earlier digests are from release 0.1.6, which hashes lists without their order.
    has_old_digests: bool,
}

impl Comparison {
    pub(super) fn read(path: &Path, hash: fn(&[u8]) -> Option<u64>) -> Result<Comparison> {
        let (mut results, mut digests, mut has_old_digests) = (BTreeMap::new(), BTreeMap::new(), false);
        let read = lines::read(Input::open(path)?.reader(Progress::new("reading", true))?, &mut |line| {
            let group: Option<GroupId> = line.optional("group")?;
            if let Some(digest) = line.find("digest") {
                digests.insert(group, digest.to_vec());
                has_old_digests = line.find("digest_version").is_none();
                return Ok(());
            }
            if line.find(FIRE).is_some() {
                return Ok(());
            }
            let result = RESULTS.into_iter().find_map(|name| Some((name, line.find(name)?.to_vec())));
            results.insert((group, line.get("index")?), result.ok_or("this is no line of `replay`")?);
            Ok(())
        });
        read.map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Comparison {
            results,
            digests,
            hash,
            compared: 0,
            differing: 0,
            new: 0,
            has_other_digest: false,
            has_old_digests,
        })
    }

    /// Returns the earlier result of a command, if it differs. An output that the log lacks never does.
    pub(super) fn compare(
        &mut self,
        group: Option<GroupId>,
        index: LogIndex,
        name: &str,
        value: &[u8],
    ) -> Option<Vec<u8>> {
        let earlier = self.results.remove(&(group, index));
        self.new += u64::from(earlier.is_none());
        let (earlier_name, earlier) = earlier.filter(|(name, _)| *name != GONE)?;
        self.compared += 1;
        // The earlier value has lost some types on its way through JSON.
        let value: Option<Vec<u8>> = through_json(value);
        let hash = |value: &[u8]| (name == "output").then(|| (self.hash)(value)).flatten();
        let is_equal =
            |value: &Vec<u8>| *value == earlier || hash(value).is_some_and(|it| Some(it) == hash(&earlier));
        if name == earlier_name && value.as_ref().is_some_and(is_equal) {
            return None;
        }
        self.differing += 1;
        Some(object(&[(earlier_name, Some(&earlier))]))
    }

    pub(super) fn compare_digest(&mut self, group: Option<GroupId>, digest: &[u8]) {
        self.has_other_digest |= self.digests.get(&group).is_some_and(|earlier| earlier != digest);
    }

    pub(super) fn verdict(self) -> Result<String> {
        let Comparison { compared, differing, .. } = self;
        let mut text: String = match (compared, differing) {
            (0, _) => return Err("the two replays have no command in common".into()),
            (_, 1..) => return Err(format!("{differing} of {compared} commands have other results").into()),
            (_, 0) => format!("all {compared} commands have the same results"),
        };
        match self.new + self.results.len() as u64 {
            0 if self.has_other_digest && self.has_old_digests => {
                text += "\nthe final states were not compared, because the earlier release has another kind \
                         of digest; compare their exports";
            }
            0 if self.has_other_digest => {
                text += "\nwarning: the final states differ; unless a field or a type has changed, \
                         compare their exports";
            }
            0 => {}
            count => text += &format!("\nwarning: {count} further commands are in only one of the replays"),
        }
        Ok(text)
    }
}

fn through_json(value: &[u8]) -> Option<Vec<u8>> {
    let mut text = String::new();
    json::write(value, true, &mut text, &mut |_, _| None).ok()?;
    Packed::parse(&text).ok().map(|Packed(packed)| packed)
}
