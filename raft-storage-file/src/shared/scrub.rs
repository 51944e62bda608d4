//! The scrub of the shared log. Every group has a scrubber, but the log is checked once for all of them.
//!
//! The intact records of a damaged segment are copied. So only a group that needs a damaged record has to
//! take a snapshot.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use raft_actor::{
    storage::{Findings, Scrubber, StorageError},
    types::LogIndex,
};

use super::{record::Key, store::SharedStore, threads::Link};
use crate::{
    disk::Disk,
    error::if_space,
    log::{file_log::log_scrub::LogScrubber, live_files::check_in_place},
};

/// How many steps of copies one check makes, so that an idle log shrinks and heals too.
const STEPS_MAX: usize = 64;

pub(super) struct Scrub {
    /// Locked during a check. No other group waits for it.
    checker: Mutex<Checker>,
    board: Mutex<Board>,
}

/// What the groups and the checks tell each other.
#[derive(Default)]
struct Board {
    /// The number of checks so far, and the results of the last one.
    checks: u64,
    findings: Findings,
    lost: BTreeMap<Key, LogIndex>,
    /// What the groups have allowed to read, minus what was read.
    allowed_bytes: i128,
}

struct Checker {
    link: Link,
    scrubber: LogScrubber<Link>,
}

impl Scrub {
    pub(super) fn new(link: Link) -> Scrub {
        let checker: Checker = Checker { scrubber: LogScrubber::new(link.clone()), link };
        Scrub { checker: Mutex::new(checker), board: Mutex::default() }
    }

    /// Checks the log, unless another group is doing so.
    fn check(&self) -> Result<(), StorageError> {
        let Some(mut checker) = self.checker.try_lock() else { return Ok(()) };
        let allowed: i128 = std::mem::take(&mut self.board.lock().allowed_bytes);
        let (findings, lost) = checker.check(allowed.clamp(0, u64::MAX.into()) as u64)?;
        let mut board: MutexGuard<'_, Board> = self.board.lock();
        board.allowed_bytes += (allowed - i128::from(findings.bytes_read)).min(0);
        (board.checks, board.findings, board.lost) = (board.checks + 1, findings, lost);
        Ok(())
    }
}

impl Checker {
    /// Returns the findings, and the last unreadable entry of each replica that has one.
    fn check(&mut self, bytes_max: u64) -> Result<(Findings, BTreeMap<Key, LogIndex>), StorageError> {
        let mut findings: Findings = self.scrubber.check(bytes_max)?;
        let (through, free_bytes): (LogIndex, Option<u64>) = (findings.purge_through, findings.free_bytes);
        self.link.try_with(move |shared| {
            shared.free_bytes = free_bytes.unwrap_or(u64::MAX);
            shared.try_unreadable_again(through);
            shared.forget_deleted()
        })?;
        for _ in 0..STEPS_MAX {
            let step = move |shared: &mut SharedStore| {
                let was_due: bool = if_space(shared.append_and_copy(Vec::new()))? == Some(true);
                if_space(shared.delete_segments()).map(|_| was_due)
            };
            if self.link.try_with(step)? != Some(true) {
                break;
            }
        }
        let unreadable = move |shared: &mut SharedStore| {
            Ok((shared.lost_entries(), shared.unreadable.values().next().cloned()))
        };
        let (lost, reason) = self.link.try_with(unreadable)?.unwrap_or_default();
        if let (Some(key), Some(reason)) = (lost.keys().next(), reason) {
            findings.damage = Some(format!(
                "group {} needs a damaged record, so the shared log can't free any space: {reason}",
                key.group
            ));
        }
        Ok((findings, lost))
    }
}

impl SharedStore {
    /// Notes damage up to the record `through`. The disk may have recovered since the last attempt.
    fn try_unreadable_again(&mut self, through: LogIndex) {
        self.damaged_through = self.damaged_through.max(through);
        if self.cursor > self.damaged_through
            && let Some(first) = self.unreadable.keys().next()
        {
            self.cursor = *first;
        }
    }
}

pub(super) struct GroupScrubber {
    pub(super) shared: Arc<Scrub>,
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
        let mut board: MutexGuard<'_, Board> = self.shared.board.lock();
        board.allowed_bytes += i128::from(bytes_max);
        // Only the first group of each round checks the log.
        if self.reported.is_none_or(|reported| reported == board.checks) {
            drop(board);
            self.shared.check()?;
            board = self.shared.board.lock();
        }
        self.reported = Some(board.checks);
        let mut findings: Findings = board.findings.clone();
        findings.purge_through = board.lost.get(&self.key).copied().unwrap_or_default();
        findings.bytes_read = findings.bytes_read.min(bytes_max);
        Ok(findings)
    }
}
