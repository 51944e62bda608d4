//! The scrub of the shared log. Every group has a scrubber, but the log is checked once for all of them.
//!
//! The intact records of a damaged segment are copied. So only a group that needs a damaged record has to
//! take a snapshot.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use raft_actor::{
    storage::{Findings, Scrubber, StorageError},
    types::LogIndex,
};

use super::{record::Key, store::SharedStore, threads::Link};
use crate::{
    disk::Disk,
    log::{file_log::log_scrub::LogScrubber, live_files::check_in_place},
};

/// How many steps of copies one check makes, so that an idle log shrinks and heals too.
const STEPS_MAX: usize = 64;

pub(super) type Scrub = Arc<Mutex<SharedScrub>>;

pub(super) struct SharedScrub {
    link: Link,
    scrubber: LogScrubber<Link>,
    /// The number of checks so far, and the results of the last one.
    checks: u64,
    findings: Findings,
    lost: BTreeMap<Key, LogIndex>,
    /// What the groups have allowed to read, minus what was read.
    allowed_bytes: i128,
}

impl SharedScrub {
    pub(super) fn new(link: Link) -> Scrub {
        let scrubber: LogScrubber<Link> = LogScrubber::new(link.clone());
        let (findings, lost) = Default::default();
        Arc::new(Mutex::new(SharedScrub { link, scrubber, checks: 0, findings, lost, allowed_bytes: 0 }))
    }

    fn check(&mut self) -> Result<(), StorageError> {
        let mut findings: Findings =
            self.scrubber.check(self.allowed_bytes.clamp(0, u64::MAX.into()) as u64)?;
        self.allowed_bytes = (self.allowed_bytes - i128::from(findings.bytes_read)).min(0);
        let (through, has_space): (LogIndex, bool) = (findings.purge_through, findings.warning.is_none());
        self.link.try_with(move |shared| {
            shared.try_unreadable_again(through);
            Ok(())
        })?;
        for _ in 0..STEPS_MAX {
            let step = move |shared: &mut SharedStore| {
                let was_due: bool = has_space && shared.append_and_copy(Vec::new())?;
                shared.delete_segments().map(|()| was_due)
            };
            if self.link.try_with(step)? != Some(true) {
                break;
            }
        }
        let unreadable = |shared: &mut SharedStore| {
            Ok((shared.lost_entries(), shared.unreadable.values().next().cloned()))
        };
        let (lost, reason) = self.link.try_with(unreadable)?.unwrap_or_default();
        if let (Some(key), Some(reason)) = (lost.keys().next(), reason) {
            findings.damage = Some(format!("group {} needs a damaged record: {reason}", key.group));
        }
        (self.checks, self.findings, self.lost) = (self.checks + 1, findings, lost);
        Ok(())
    }
}

impl SharedStore {
    /// Notes damage up to the record `through`. Since the last attempt, the disk may have recovered, or the
    /// operator may have deleted a group.
    fn try_unreadable_again(&mut self, through: LogIndex) {
        self.damaged_through = self.damaged_through.max(through);
        for key in self.lost_entries().into_keys() {
            if self.is_deleted(key) {
                self.index.forget(key);
            }
        }
        if self.cursor > self.damaged_through
            && let Some(first) = self.unreadable.keys().next()
        {
            self.cursor = *first;
        }
    }
}

pub(super) struct GroupScrubber {
    pub(super) shared: Scrub,
    pub(super) key: Key,
    pub(super) disk: Arc<dyn Disk>,
    /// The META of the group.
    pub(super) meta: PathBuf,
    /// The last check whose results this group has reported, if any.
    pub(super) reported: Option<u64>,
}

impl Scrubber for GroupScrubber {
    fn check(&mut self, bytes_max: u64) -> Result<Findings, StorageError> {
        check_in_place(&*self.disk, &self.meta, None)?;
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.allowed_bytes += i128::from(bytes_max);
        // Only the first group of each round checks the log.
        if self.reported.is_none_or(|reported| reported == shared.checks) {
            shared.check()?;
        }
        self.reported = Some(shared.checks);
        let mut findings: Findings = shared.findings.clone();
        findings.purge_through = shared.lost.get(&self.key).copied().unwrap_or_default();
        findings.bytes_read = findings.bytes_read.min(bytes_max);
        Ok(findings)
    }
}
