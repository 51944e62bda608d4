//! The position of a scan.

use std::{collections::VecDeque, ops::Bound};

use super::{error::StoreError, health::Health, overlay::Merged};
use crate::store_format::{Raw, Row, verified_row};

pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Limits what a scan reads ahead.
const PAGE_BYTES: usize = 32 << 10;

/// Many scans end early, so the first page is short.
const FIRST_PAGE_ROWS: usize = 8;
const PAGE_ROWS_MAX: usize = 512;

#[allow(clippy::large_enum_variant, reason = "a scan is short-lived, and a box would cost an allocation")]
pub(super) enum Cursor<'a> {
    Open(redb::Range<'a, Raw, Raw>),
    /// A range of the pending transaction can't outlive the lock of the database. A commit would avoid that,
    /// but the next batch would then copy its pages again. A range would also outlive the end of a lease.
    Paged(Pages<'a>),
    Merged(Merged<'a>),
}

pub(super) trait PageSource: Sync {
    /// Returns the rows between two keys, from either end. It returns at least one, if there is one, and
    /// stops at `rows_max` or after [`PAGE_BYTES`].
    fn page(
        &self,
        bounds: Bounds<'_>,
        is_forward: bool,
        rows_max: usize,
    ) -> Result<VecDeque<Row>, StoreError>;
}

pub(super) fn read_page(
    mut range: redb::Range<'_, Raw, Raw>,
    is_forward: bool,
    rows_max: usize,
) -> Result<VecDeque<Row>, redb::Error> {
    let (mut rows, mut bytes) = (VecDeque::with_capacity(rows_max), 0);
    while rows.len() < rows_max
        && bytes < PAGE_BYTES
        && let Some(row) = if is_forward { range.next() } else { range.next_back() }
    {
        let (key, value) = verified_row(row)?;
        bytes += key.len() + value.len();
        rows.push_back((key, value));
    }
    Ok(rows)
}

pub(super) struct Pages<'a> {
    source: &'a dyn PageSource,
    /// The keys that are in neither page.
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// The next rows at each end, in the order of their use.
    front: VecDeque<Row>,
    back: VecDeque<Row>,
    page_rows: usize,
}

pub(super) fn bounds<'a>(start: &'a [u8], end: Option<&'a [u8]>) -> Bounds<'a> {
    (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded))
}

impl<'a> Cursor<'a> {
    pub(super) fn paged(source: &'a dyn PageSource, start: &[u8], end: Option<&[u8]>) -> Cursor<'a> {
        let (start, end, (front, back)) = (start.to_vec(), end.map(<[u8]>::to_vec), Default::default());
        Cursor::Paged(Pages { source, start, end, front, back, page_rows: FIRST_PAGE_ROWS })
    }

    pub(super) fn step(&mut self, health: &Health, is_forward: bool) -> Result<Option<Row>, StoreError> {
        match self {
            Cursor::Open(range) => health.guard(|| {
                if is_forward { range.next() } else { range.next_back() }.map(verified_row).transpose()
            }),
            Cursor::Paged(pages) => pages.step(is_forward),
            Cursor::Merged(merged) => health.guard(|| merged.step(is_forward)),
        }
    }
}

impl Pages<'_> {
    fn step(&mut self, is_forward: bool) -> Result<Option<Row>, StoreError> {
        let (own, other) =
            if is_forward { (&mut self.front, &mut self.back) } else { (&mut self.back, &mut self.front) };
        if own.is_empty() {
            *own = self.source.page(bounds(&self.start, self.end.as_deref()), is_forward, self.page_rows)?;
            self.page_rows = PAGE_ROWS_MAX.min(self.page_rows * 2);
            match own.back() {
                Some((last, _)) if is_forward => self.start = [last, &[0][..]].concat(),
                Some((last, _)) => self.end = Some(last.clone()),
                None => return Ok(other.pop_back()),
            }
        }
        Ok(own.pop_front())
    }
}
