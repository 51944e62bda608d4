//! Reads the whole database in the background, to find problems before a command does.
//!
//! A pass first decodes all rows, which also verifies the pages that are not in the cache. It then verifies
//! the file itself, because the cache hides damage. A new build [checks](super::check) the rows at full
//! speed.

use std::sync::atomic::Ordering;

use raft_actor::internal::DatabaseWork;

use super::{database::Database, error::StoreError, size::Size, table::Schema, transaction::View};

/// How much one step of a check reads. Each step has its own reader, so that redb can reuse pages.
const CHECK_STEP_BYTES: u64 = 4 << 20;

/// The row of a misfit is checked again after this many steps, because that can print a panic.
const RECHECK_STEPS: u32 = 5;

pub(super) struct Scrub {
    schema: Schema,
    build: u64,
    next: Place,
    /// Whether this pass must show that the build fits the rows and the indexes.
    pub(super) is_checking: bool,
    steps: u32,
    /// Describes damage in the file that no access has met.
    pub(super) damage: Option<String>,
}

enum Place {
    Rows { key: Vec<u8>, size: Size },
    Pages { offset: u64 },
}

const START: Place = Place::Rows { key: Vec::new(), size: Size { in_snapshot: 0, in_pages: 0 } };

impl Scrub {
    pub(super) fn new(schema: Schema, build: u64) -> Scrub {
        Scrub { schema, build, next: START, is_checking: false, steps: 0, damage: None }
    }

    /// Precedes the first request. Unless this build has checked the database, it reads all of a small one,
    /// and a sample of a large one.
    pub(super) fn begin(&mut self, database: &Database) -> Result<(), StoreError> {
        self.is_checking = database.checked_build() != self.build;
        self.step(database, 0)?;
        if self.is_checking { View::frozen(database, self.schema)?.check_sample() } else { Ok(()) }
    }

    /// Reads about `bytes_max`, or more while it is checking.
    pub(super) fn step(&mut self, database: &Database, bytes_max: u64) -> Result<DatabaseWork, StoreError> {
        let misfits = &database.health.misfits;
        self.steps = (self.steps + 1) % RECHECK_STEPS;
        if misfits.take_request()
            || (self.steps == 0 && !misfits.is_empty() && self.is_one_mended(database)?)
        {
            (self.next, self.is_checking) = (START, true);
        }
        let mut work = DatabaseWork::default();
        let bytes_max = if self.is_checking { CHECK_STEP_BYTES } else { bytes_max };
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
        let fits: bool = !self.is_checking && misfits.is_empty() && !misfits.wants_pass();
        let (file, build) = (database.file()?, if fits { self.build } else { 0 });
        if file.facts.build.swap(build, Ordering::Relaxed) != build {
            database.health.guard(|| Ok(file.save()?))?;
        }
        work.has_more = self.is_checking;
        Ok(work)
    }

    /// Returns whether the row of a misfit fits again. Only a whole pass can show that the others do.
    fn is_one_mended(&self, database: &Database) -> Result<bool, StoreError> {
        let misfits = &database.health.misfits;
        // Each later write is checked, and this view has the earlier ones.
        let (doubted, view) = (misfits.doubt_all(), View::frozen(database, self.schema)?);
        doubted.iter().try_for_each(|(_, key)| view.check_again(key))?;
        let catalog = view.catalog()?;
        misfits.remove_doubted(|name| {
            catalog.dropped.contains_key(name)
                || catalog.indexes.get(name).is_some_and(|it| it.is_rebuilding())
        });
        Ok(doubted.iter().any(|(subject, _)| !misfits.is_shown(*subject)))
    }

    fn read_rows(&mut self, database: &Database, bytes_max: u64) -> Result<u64, StoreError> {
        let Place::Rows { key: next, size } = &mut self.next else { return Ok(0) };
        // After a commit, the writes copy their pages again, so a pass forces only one. The later batches
        // come from this build, or get their own check.
        let open = if next.is_empty() { View::frozen } else { View::committed };
        let (view, before) = (open(database, self.schema)?, size.in_snapshot);
        let check = if self.is_checking { View::check } else { View::check_type };
        for row in view.raw_scan(next, None)? {
            let (key, value) = row?;
            check(&view, &key, &value)?;
            *size += Size::of_row(&key, value.len());
            *next = key;
            next.push(0);
            if size.in_snapshot - before >= bytes_max {
                return Ok(size.in_snapshot - before);
            }
        }
        let read: u64 = size.in_snapshot - before;
        database.file()?.facts.set_size(*size);
        self.next = Place::Pages { offset: 0 };
        if std::mem::take(&mut self.is_checking) {
            view.misfits().remove_doubted(|_| true);
        }
        Ok(read)
    }
}
