//! The checksum of each page of the database. `raft-storage-file/FORMAT.md` describes their file.
//!
//! redb never overwrites a page of its last durable commit, and only a new header makes other pages live. So
//! the file needs to be current only before a header is written. It names the headers that it fits. It is a
//! cache of what redb's own checksums prove, so any doubt about it costs only a full verification.

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
};

use crc_fast::{CrcAlgorithm, Digest, checksum};

use crate::{disk::DiskFile, store::size::Size};

pub(super) const PAGE_BYTES: usize = 4096;

/// A disk writes a sector atomically. Each one ends with a checksum of its own.
const SECTOR_BYTES: usize = 512;
const PAGES_PER_SECTOR: usize = SECTOR_BYTES / 4 - 1;

/// The last two bytes are the version of the format.
const MARK: u64 = u64::from_le_bytes(*b"FRPAGE\x01\0");

/// No page has this checksum.
const UNKNOWN: u32 = 0;

/// What this node has found out about its database. It is not replicated, and saved with the checksums.
#[derive(Debug, Default)]
pub(in crate::store) struct Facts {
    /// The build that can decode all rows, or 0.
    pub(in crate::store) build: AtomicU64,
    size: [AtomicU64; 2],
}

impl Facts {
    pub(in crate::store) fn size(&self) -> Size {
        let [in_snapshot, in_pages] = self.size.each_ref().map(|bytes| bytes.load(Relaxed));
        Size { in_snapshot, in_pages }
    }

    pub(in crate::store) fn set_size(&self, size: Size) {
        self.size[0].store(size.in_snapshot, Relaxed);
        self.size[1].store(size.in_pages, Relaxed);
    }
}

#[derive(Debug, Default)]
struct Page {
    checksum: AtomicU32,
    /// Whether redb has read or written the page since the start. After a crash, a free page can differ from
    /// its checksum.
    is_seen: AtomicBool,
}

#[derive(Debug)]
pub(super) struct Checksums {
    file: Arc<dyn DiskFile>,
    pages: Vec<Page>,
    /// The sectors that the file has, apart from the first one, and those of them that have changed.
    saved_sectors: usize,
    changed_sectors: BTreeSet<usize>,
}

impl Checksums {
    /// Returns a table that knows none of these pages.
    pub(super) fn unknown(file: Arc<dyn DiskFile>, pages: usize) -> Checksums {
        let pages = (0..pages).map(|_| Page::default()).collect();
        Checksums { file, pages, saved_sectors: 0, changed_sectors: BTreeSet::new() }
    }

    /// Returns `None` unless the file is intact, and fits a database with this first page.
    pub(super) fn load(file: Arc<dyn DiskFile>, header: &[u8]) -> Option<(Checksums, Facts)> {
        let mut bytes = vec![0; usize::try_from(file.size().ok()?).ok()?];
        file.read_at(0, &mut bytes).ok()?;
        let mut sectors = bytes.as_chunks::<SECTOR_BYTES>().0.iter().enumerate().map(|(number, sector)| {
            let (content, expected) = sector.split_last_chunk()?;
            (sector_checksum(number, content) == *expected).then_some(content)
        });
        let first = sectors.next()??.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        let [mark, old_header, new_header, pages, build, in_snapshot, in_pages] = first;
        if mark != MARK || ![old_header, new_header].contains(&header_checksum(header)) {
            return None;
        }
        let (count, mut pages) = (usize::try_from(pages).ok()?, Vec::new());
        while pages.len() < count {
            let checksums = sectors.next()??.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it));
            pages.extend(checksums.map(|it| Page { checksum: it.into(), is_seen: false.into() }));
        }
        pages.truncate(count);
        let saved_sectors = count.div_ceil(PAGES_PER_SECTOR);
        let facts = Facts { build: build.into(), size: [in_snapshot.into(), in_pages.into()] };
        Some((Checksums { file, pages, saved_sectors, changed_sectors: BTreeSet::new() }, facts))
    }

    /// Writes the changes, for a database whose header is about to change. Returns the file to flush.
    pub(super) fn save(
        &mut self,
        [old_header, new_header]: [&[u8]; 2],
        facts: &Facts,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let sectors = self.pages.len().div_ceil(PAGES_PER_SECTOR);
        let changed = self.changed_sectors.range(..self.saved_sectors.min(sectors)).copied();
        for sector in changed.chain(self.saved_sectors..sectors) {
            let pages = self.pages[sector * PAGES_PER_SECTOR..].iter().take(PAGES_PER_SECTOR);
            self.write(
                sector + 1,
                pages.flat_map(|page| page.checksum.load(Relaxed).to_le_bytes()).collect(),
            )?;
        }
        self.saved_sectors = sectors;
        self.changed_sectors.clear();
        let [old_header, new_header] = [old_header, new_header].map(header_checksum);
        let (build, Size { in_snapshot, in_pages }) = (facts.build.load(Relaxed), facts.size());
        let first = [MARK, old_header, new_header, self.pages.len() as u64, build, in_snapshot, in_pages];
        self.write(0, first.into_iter().flat_map(u64::to_le_bytes).collect()).map(|()| self.file.clone())
    }

    fn write(&self, number: usize, mut sector: Vec<u8>) -> io::Result<()> {
        sector.resize(SECTOR_BYTES - 4, 0);
        sector.extend(sector_checksum(number, &sector));
        self.file.write_at((number * SECTOR_BYTES) as u64, &sector)
    }

    /// Returns the number after the last page that has a checksum.
    pub(super) fn end(&self) -> usize {
        self.pages.len()
    }

    /// Records the new content of a page, or that it is unknown.
    pub(super) fn set(&mut self, number: usize, content: Option<&[u8]>) {
        if number >= self.pages.len() {
            self.pages.resize_with(number + 1, Page::default);
        }
        let checksum = content.map_or(UNKNOWN, page_checksum);
        self.pages[number] = Page { checksum: checksum.into(), is_seen: content.is_some().into() };
        self.changed_sectors.insert(number / PAGES_PER_SECTOR);
    }

    /// Forgets the pages from this one on.
    pub(super) fn truncate(&mut self, end: usize) {
        self.pages.truncate(end);
        while self.pages.pop_if(|page| *page.checksum.get_mut() == UNKNOWN).is_some() {}
    }

    /// Checks a page that redb reads. With `learns`, accepts any content for an unknown page.
    pub(super) fn admit(&self, number: usize, content: &[u8], learns: bool) -> bool {
        let (Some(page), checksum) = (self.pages.get(number), page_checksum(content)) else { return false };
        if learns && page.checksum.load(Relaxed) == UNKNOWN {
            page.checksum.store(checksum, Relaxed);
        }
        page.is_seen.store(true, Relaxed);
        page.checksum.load(Relaxed) == checksum
    }

    pub(super) fn is_seen(&self, number: usize) -> bool {
        self.pages.get(number).is_some_and(|page| page.is_seen.load(Relaxed))
    }
}

fn page_checksum(page: &[u8]) -> u32 {
    (checksum(CrcAlgorithm::Crc32Iscsi, page) as u32).max(UNKNOWN + 1)
}

fn header_checksum(header: &[u8]) -> u64 {
    checksum(CrcAlgorithm::Crc64Nvme, header)
}

fn sector_checksum(number: usize, content: &[u8]) -> [u8; 4] {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(&(number as u64).to_le_bytes());
    digest.update(content);
    (digest.finalize() as u32).to_le_bytes()
}
