//! The database on disk, with a checksum for each page. redb verifies its own checksums only in a repair, so
//! a flipped bit in an inner page would hide rows.

use std::{io, sync::Arc};

use super::checksums::{Checksums, Facts, PAGE_BYTES};
use crate::{disk::DiskFile, store::error::failed_flush};

#[derive(Debug)]
pub(super) struct Pages {
    file: Arc<dyn DiskFile>,
    checksums: Checksums,
    /// The first page, as it is on disk, and as redb has written it since the last fsync.
    header: Vec<u8>,
    new_header: Option<Vec<u8>>,
    /// Whether redb verifies the whole file. The pages that it reads meanwhile get their checksums.
    is_learning: bool,
}

impl Pages {
    /// Ignores the content of `checksums` if it does not fit the database, or without `trusts`.
    pub(super) fn open(
        file: Arc<dyn DiskFile>,
        checksums: Arc<dyn DiskFile>,
        trusts: bool,
    ) -> io::Result<(Pages, Facts)> {
        let (size, mut header) = (file.size()?, vec![0; PAGE_BYTES]);
        if size > 0 {
            file.read_at(0, &mut header).map_err(|error| unreadable(0, &error))?;
        }
        let loaded = trusts.then(|| Checksums::load(checksums.clone(), &header)).flatten();
        let is_learning = loaded.is_none() && size > 0;
        let (checksums, facts) =
            loaded.unwrap_or_else(|| (Checksums::unknown(checksums, page_at(size)), Facts::default()));
        Ok((Pages { file, checksums, header, new_header: None, is_learning }, facts))
    }

    pub(super) fn is_learning(&self) -> bool {
        self.is_learning
    }

    /// Makes the next fsync save the checksums and the facts.
    pub(super) fn end_learning(&mut self) {
        self.is_learning = false;
        self.checksums.truncate(usize::MAX);
        self.new_header.get_or_insert_with(|| self.header.clone());
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    /// The rest of the file takes no space on most file systems.
    pub(super) fn used_bytes(&self) -> u64 {
        (self.checksums.end() * PAGE_BYTES) as u64
    }

    pub(super) fn header(&self) -> &[u8] {
        self.new_header.as_ref().unwrap_or(&self.header)
    }

    /// Reads whole pages after the first one. Any error has the kind `InvalidData`.
    pub(super) fn read(&self, offset: u64, pages: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, pages).map_err(|error| unreadable(offset, &error))?;
        for (number, page) in (page_at(offset)..).zip(pages.chunks(PAGE_BYTES)) {
            if !self.checksums.admit(number, page, self.is_learning) {
                let message = format!("the page at offset {} has a wrong checksum", number * PAGE_BYTES);
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
        }
        Ok(())
    }

    /// Verifies a page on disk, unless redb has not used it since the start. Returns whether it has read it.
    pub(super) fn scrub(&self, number: usize) -> io::Result<bool> {
        let (mut page, is_seen) = ([0; PAGE_BYTES], self.checksums.is_seen(number));
        if is_seen {
            self.read((number * PAGE_BYTES) as u64, &mut page)?;
        } else if number == 0 {
            self.file.read_at(0, &mut page).map_err(|error| unreadable(0, &error))?;
            if page[..] != self.header {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the header has changed"));
            }
        }
        Ok(is_seen || number == 0)
    }

    /// Writes whole pages. The first one waits for the next fsync, because its checksums must precede it.
    pub(super) fn write(&mut self, offset: u64, pages: &[u8]) -> io::Result<()> {
        if offset == 0 {
            self.new_header = Some(pages.to_vec());
            return Ok(());
        }
        let written = self.file.write_at(offset, pages);
        for (number, page) in (page_at(offset)..).zip(pages.chunks(PAGE_BYTES)) {
            self.checksums.set(number, written.is_ok().then_some(page));
        }
        written
    }

    pub(super) fn set_size(&mut self, bytes: u64) -> io::Result<()> {
        self.file.set_size(bytes).map(|()| self.checksums.truncate(page_at(bytes)))
    }

    /// The caller can repeat this after an error for lack of space.
    pub(super) fn sync(&mut self, facts: &Facts) -> io::Result<()> {
        // The system may have dropped the data of a failed fsync, so that never counts as a full disk.
        self.save_checksums(facts)?.map_or(Ok(()), |file| file.sync_data()).map_err(failed_flush)?;
        self.save_header()?.sync_data().map_err(failed_flush)
    }

    /// The first half of [`Pages::sync`]. Returns the file to flush, if it has changed.
    pub(super) fn save_checksums(&mut self, facts: &Facts) -> io::Result<Option<Arc<dyn DiskFile>>> {
        // An incomplete table must not outlive a crash.
        let header = self.new_header.as_ref().filter(|_| !self.is_learning);
        header.map(|header| self.checksums.save([&self.header, header], facts)).transpose()
    }

    /// The second half.
    pub(super) fn save_header(&mut self) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(header) = &self.new_header {
            self.file.write_at(0, header)?;
            self.header = self.new_header.take().unwrap_or_default();
        }
        Ok(self.file.clone())
    }
}

pub(super) fn page_at(offset: u64) -> usize {
    (offset / PAGE_BYTES as u64) as usize
}

fn unreadable(offset: u64, error: &io::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the page at offset {offset} is unreadable: {error}"))
}
