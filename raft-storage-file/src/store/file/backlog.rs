//! The changes that wait in memory while the disk is full, or busy with an fsync.
//!
//! redb refuses every access after an error, so it must not see that of a full disk. And commands must not
//! wait for an fsync. Once a change waits, all later ones wait behind it, including the fsyncs. The disk
//! therefore only has states that a crash could leave.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
};

use super::{
    checksums::{Facts, PAGE_BYTES},
    pages::{Pages, page_at},
};
use crate::disk::DiskFile;

/// Commands can wait for one step.
const PAGES_PER_STEP: usize = 32;

pub(super) enum Step {
    Empty,
    Written,
    /// The caller must flush this file before the next step.
    NeedsSync(Arc<dyn DiskFile>),
}

#[derive(Debug, Default)]
pub(super) struct Backlog(VecDeque<Stage>);

/// The changes between two fsyncs.
#[derive(Debug, Default)]
struct Stage {
    size: Option<u64>,
    pages: BTreeMap<usize, Vec<u8>>,
    ends_with_sync: bool,
    /// How many of the two files have had their turn in that fsync.
    synced_files: u8,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_sync(&self) -> bool {
        self.0.iter().any(|stage| stage.ends_with_sync)
    }

    pub(super) fn pages(&self) -> usize {
        self.0.iter().map(|stage| stage.pages.len()).sum()
    }

    pub(super) fn size(&self) -> Option<u64> {
        self.0.iter().rev().find_map(|stage| stage.size)
    }

    pub(super) fn page(&self, number: usize) -> Option<&[u8]> {
        self.0.iter().rev().find_map(|stage| stage.pages.get(&number)).map(Vec::as_slice)
    }

    pub(super) fn write(&mut self, offset: u64, pages: &[u8]) {
        self.open_stage().pages.extend((page_at(offset)..).zip(pages.chunks(PAGE_BYTES).map(<[u8]>::to_vec)));
    }

    pub(super) fn set_size(&mut self, bytes: u64) {
        let stage = self.open_stage();
        stage.size = Some(bytes);
        stage.pages.split_off(&page_at(bytes));
    }

    pub(super) fn sync(&mut self) {
        self.open_stage().ends_with_sync = true;
    }

    fn open_stage(&mut self) -> &mut Stage {
        if self.0.back().is_none_or(|stage| stage.ends_with_sync) {
            self.0.push_back(Stage::default());
        }
        let last = self.0.len() - 1;
        &mut self.0[last]
    }

    /// Carries out the oldest changes. The caller can repeat this after an error for lack of space.
    pub(super) fn step(&mut self, disk: &mut Pages, facts: &Facts) -> io::Result<Step> {
        let Some(stage) = self.0.front_mut() else { return Ok(Step::Empty) };
        stage.size.map_or(Ok(()), |bytes| disk.set_size(bytes))?;
        stage.size = None;
        for _ in 0..PAGES_PER_STEP {
            let Some(page) = stage.pages.first_entry() else { break };
            disk.write((page.key() * PAGE_BYTES) as u64, page.get())?;
            page.remove();
        }
        let file = match stage.synced_files {
            _ if !stage.pages.is_empty() => return Ok(Step::Written),
            0 if stage.ends_with_sync => disk.save_checksums(facts)?,
            1 => Some(disk.save_header()?),
            _ => {
                self.0.pop_front();
                return Ok(Step::Written);
            }
        };
        stage.synced_files += 1;
        Ok(file.map_or(Step::Written, Step::NeedsSync))
    }
}
