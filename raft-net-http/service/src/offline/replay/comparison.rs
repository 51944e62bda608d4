//! Compares the results of this build with the logged ones, or with those of an earlier replay, for
//! `--against`.
//!
//! This build decodes both outputs. So a field that it has added gets its default in both, and the order of a
//! set does not count.

use std::{collections::BTreeMap, path::Path};

use raft_actor::{GroupId, LogIndex, internal::execution::Rehearsed};

use super::{
    earlier::Earlier,
    executed::{FIRE, GONE, Outcome},
};
use crate::offline::{Result, json, packing::Packed};

pub(super) struct Comparison {
    earlier: Option<Earlier>,
    digests: BTreeMap<Option<GroupId>, Vec<u8>>,
    hash: fn(&[u8]) -> Option<u64>,
    compared: u64,
    differing: u64,
    differing_fires: u64,
    /// The commands whose results are neither in the log nor in the earlier replay.
    uncompared: u64,
}

impl Comparison {
    pub(super) fn new(earlier: Option<&Path>, hash: fn(&[u8]) -> Option<u64>) -> Result<Comparison> {
        let (earlier, digests) = (earlier.map(Earlier::open).transpose()?, BTreeMap::new());
        Ok(Comparison {
            earlier,
            digests,
            hash,
            compared: 0,
            differing: 0,
            differing_fires: 0,
            uncompared: 0,
        })
    }

    fn earlier(&mut self, group: Option<GroupId>, index: LogIndex) -> Result<Option<Outcome>> {
        self.earlier.as_mut().map_or(Ok(None), |it| it.take((group, index)))
    }

    fn are_equal(&self, (name, value): &Outcome, (other_name, other): &Outcome) -> bool {
        let hash = |value: &[u8]| (*name == "output").then(|| (self.hash)(value)).flatten();
        name == other_name && (value == other || hash(value).is_some_and(|it| Some(it) == hash(other)))
    }

    /// Returns the earlier result of a command that the log has without its rows, if that differs.
    pub(super) fn compare(
        &mut self,
        group: Option<GroupId>,
        index: LogIndex,
        (name, value): &Outcome,
    ) -> Result<Option<Outcome>> {
        let earlier: Option<Outcome> = self.earlier(group, index)?;
        self.uncompared += u64::from(earlier.is_none());
        let Some(earlier) = earlier.filter(|(name, _)| *name != GONE) else { return Ok(None) };
        // The earlier value has lost some types on its way through JSON.
        let differs: bool = through_json(value).is_none_or(|value| !self.are_equal(&(name, value), &earlier));
        (self.compared, self.differing) = (self.compared + 1, self.differing + u64::from(differs));
        Ok(differs.then_some(earlier))
    }

    /// Returns whether a rehearsed entry has other rows or another output. One that the log lacks never
    /// differs.
    pub(super) fn differs(
        &mut self,
        index: LogIndex,
        rehearsed: &Rehearsed,
        [own, logged]: [&Outcome; 2],
    ) -> Result<bool> {
        self.earlier(None, index)?;
        let has_same_output: bool = self.are_equal(own, logged) || (logged.0 == GONE && own.0 == "output");
        let differs: bool =
            !has_same_output || !rehearsed.own_changes.is_empty() || !rehearsed.logged_changes.is_empty();
        match logged.0 {
            FIRE => self.differing_fires += u64::from(differs),
            _ => (self.compared, self.differing) = (self.compared + 1, self.differing + u64::from(differs)),
        }
        Ok(differs)
    }

    /// Passes a logged entry that no build decides, such as a correction.
    pub(super) fn pass(&mut self, index: LogIndex) -> Result<()> {
        self.earlier(None, index).map(drop)
    }

    pub(super) fn note_digest(&mut self, group: Option<GroupId>, digest: Vec<u8>) {
        self.digests.insert(group, digest);
    }

    pub(super) fn verdict(mut self) -> Result<String> {
        self.earlier.as_mut().map(Earlier::finish).transpose()?;
        let Comparison { compared, differing, differing_fires: fires, uncompared, .. } = self;
        let advice: &str = "pass --against the output of a replay by the earlier build";
        let mut text: String = match (compared, differing, fires) {
            (_, _, 1..) => {
                let counts: String =
                    format!("{differing} of {compared} commands and {fires} due keys or calls of `fire`");
                return Err(format!("{counts} have other results").into());
            }
            (0, ..) if self.earlier.is_none() => {
                return Err(format!("the log has no results; {advice}").into());
            }
            (0, ..) => return Err("the two replays have no command in common".into()),
            (_, 1.., _) => {
                return Err(format!("{differing} of {compared} commands have other results").into());
            }
            (_, 0, _) => format!("all {compared} commands have the same results"),
        };
        let Some(Earlier { unmatched, digests, has_old_digests, .. }) = self.earlier else {
            if uncompared > 0 {
                text += &format!("\nwarning: {uncompared} commands are from before the switch; {advice}");
            }
            return Ok(text);
        };
        let has_other_digest: bool =
            self.digests.iter().any(|(group, own)| digests.get(group).is_some_and(|it| it != own));
        match uncompared + unmatched {
            0 if has_other_digest && has_old_digests => {
                text += "\nthe final states were not compared, because the earlier release has another kind \
                         of digest; compare their exports";
            }
            0 if has_other_digest => {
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
