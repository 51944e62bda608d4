//! Reads the whole database in the background, to find problems before a command does.
//!
//! A pass first decodes all rows, which also verifies the pages that are not in the cache. It then verifies
//! the file itself, because the cache hides damage. A new build reads the rows at full speed.

use std::sync::atomic::Ordering;

use raft_actor::internal::DatabaseWork;

use super::{database::Database, error::StoreError, size::Size, table::Schema, transaction::View};

/// How much one step of a new build reads. Each step has its own reader, so that redb can reuse pages.
const CHECK_STEP_BYTES: u64 = 4 << 20;

pub(super) struct Scrub {
    schema: Schema,
    build: u64,
    next: Place,
    /// Set from a row that this build can't decode, until a pass finds none.
    pub(super) undecodable: Option<StoreError>,
    /// Describes damage in the file that no access has met.
    pub(super) damage: Option<String>,
}

enum Place {
    Rows { key: Vec<u8>, size: Size, are_decodable: bool },
    Pages { offset: u64 },
}

const START: Place =
    Place::Rows { key: Vec::new(), size: Size { in_snapshot: 0, in_pages: 0 }, are_decodable: true };

impl Scrub {
    pub(super) fn new(schema: Schema, build: u64) -> Scrub {
        Scrub { schema, build, next: START, undecodable: None, damage: None }
    }

    /// Returns whether it is still unknown if this build can decode all rows.
    pub(super) fn is_checking(&self, database: &Database) -> bool {
        self.undecodable.is_none() && database.checked_build() != self.build
    }

    /// Reads about `bytes_max`, or more while it [is checking](Scrub::is_checking).
    pub(super) fn step(&mut self, database: &Database, bytes_max: u64) -> Result<DatabaseWork, StoreError> {
        let (mut work, is_checking) = (DatabaseWork::default(), self.is_checking(database));
        let bytes_max = if is_checking { CHECK_STEP_BYTES } else { bytes_max };
        match &mut self.next {
            _ if bytes_max == 0 => {}
            Place::Rows { .. } => work.scrubbed_bytes = self.read_rows(database, bytes_max)?,
            Place::Pages { offset } => {
                match database.file()?.scrub(offset, bytes_max) {
                    Ok(bytes) => work.scrubbed_bytes = bytes,
                    Err(error) => (self.damage, *offset) = (Some(error.to_string()), 0),
                }
                if *offset == 0 {
                    (self.next, work.is_pass_complete) = (START, true);
                }
            }
        }
        work.has_more = self.is_checking(database);
        Ok(work)
    }

    fn read_rows(&mut self, database: &Database, bytes_max: u64) -> Result<u64, StoreError> {
        let Place::Rows { key: next, size, are_decodable } = &mut self.next else { return Ok(0) };
        // After a commit, the writes copy their pages again, so a pass forces only one. The later batches
        // come from this build.
        let open = if next.is_empty() { View::frozen } else { View::committed };
        let (view, before) = (open(database, self.schema)?, size.in_snapshot);
        let is_new_build: bool = database.checked_build() != self.build;
        for row in view.raw_scan(next, None)? {
            let (key, value) = row?;
            let entries = |()| if is_new_build { view.check_entries(&key, &value) } else { Ok(()) };
            if let Err(error) = self.schema.check_row(&key, &value).and_then(entries)
                && std::mem::take(are_decodable)
            {
                self.undecodable = Some(error);
            }
            *size += Size::of_row(&key, value.len());
            *next = key;
            next.push(0);
            if size.in_snapshot - before >= bytes_max {
                return Ok(size.in_snapshot - before);
            }
        }
        let (file, read) = (database.file()?, size.in_snapshot - before);
        file.facts.set_size(*size);
        self.undecodable.take_if(|_| *are_decodable);
        let build = if *are_decodable { self.build } else { 0 };
        self.next = Place::Pages { offset: 0 };
        if file.facts.build.swap(build, Ordering::Relaxed) != build {
            database.health.guard(|| Ok(file.save()?))?;
        }
        Ok(read)
    }
}
