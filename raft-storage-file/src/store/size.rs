//! Estimates how much space the rows take.

use std::ops::AddAssign;

pub(super) const PAGE_BYTES: u64 = 4096;

/// What redb adds to a row in a page: the ends of the key and the value, and our checksum.
const ROW_OVERHEAD: u64 = 12;
const PAGE_OVERHEAD: u64 = 4;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) in_snapshot: u64,
    /// The bytes in a new database.
    pub(super) in_pages: u64,
}

impl Size {
    pub(super) fn of_row(key: &[u8], value_bytes: usize) -> Size {
        let bytes = (key.len() + value_bytes) as u64;
        // redb never splits a row. A large one gets a page of its own, whose size is a power of two.
        let in_pages = match (PAGE_BYTES - PAGE_OVERHEAD) / (bytes + ROW_OVERHEAD) {
            0 => (bytes + ROW_OVERHEAD + PAGE_OVERHEAD).next_power_of_two(),
            rows_per_page => PAGE_BYTES.div_ceil(rows_per_page),
        };
        Size { in_snapshot: bytes + 8, in_pages }
    }

    /// Does the same for a value with its checksum, if there is one.
    pub(super) fn of_stored(key: &[u8], stored_bytes: Option<usize>) -> Size {
        stored_bytes.map(|bytes| Size::of_row(key, bytes.saturating_sub(4))).unwrap_or_default()
    }

    /// Returns the space for a new database, with its inner pages and its records.
    pub(super) fn of_database(self) -> u64 {
        self.in_pages + self.in_pages / 8
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        (self.in_snapshot, self.in_pages) =
            (self.in_snapshot + other.in_snapshot, self.in_pages + other.in_pages);
    }
}

/// What a batch has done to the rows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Change {
    removed: Size,
    added: Size,
    /// The most that the batch has copied, apart from inner pages.
    pub(super) copied_bytes: u64,
}

impl Change {
    pub(super) fn add(&mut self, old_row: Size, new_row: Size) {
        self.removed += old_row;
        self.added += new_row;
        self.copied_bytes += new_row.in_pages.max(PAGE_BYTES);
    }

    pub(super) fn applied_to(self, mut size: Size) -> Size {
        size += self.added;
        Size {
            in_snapshot: size.in_snapshot.saturating_sub(self.removed.in_snapshot),
            in_pages: size.in_pages.saturating_sub(self.removed.in_pages),
        }
    }
}
