//! The changes that wait in memory while the disk is full.
//!
//! redb refuses every access after an error, so it must not see this one. Once a change has failed, all later
//! ones wait behind it, including the fsyncs. The disk therefore only has states that a crash could leave.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

use super::{
    checksums::{Facts, PAGE_BYTES},
    pages::{Pages, page_at},
};

#[derive(Debug, Default)]
pub(super) struct Backlog(VecDeque<Stage>);

/// The changes between two fsyncs.
#[derive(Debug, Default)]
struct Stage {
    size: Option<u64>,
    pages: BTreeMap<usize, Vec<u8>>,
    ends_with_sync: bool,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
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

    /// Carries out the changes in order, until one fails.
    pub(super) fn drain_to(&mut self, disk: &mut Pages, facts: &Facts) -> io::Result<()> {
        while let Some(stage) = self.0.front_mut() {
            stage.size.map_or(Ok(()), |bytes| disk.set_size(bytes))?;
            stage.size = None;
            while let Some(page) = stage.pages.first_entry() {
                disk.write((page.key() * PAGE_BYTES) as u64, page.get())?;
                page.remove();
            }
            if stage.ends_with_sync {
                disk.sync(facts)?;
            }
            self.0.pop_front();
        }
        Ok(())
    }
}
