//! The background work of a store, and what the node knows about its database.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use raft_actor::{
    error::SnapshotError,
    internal::{DatabaseFailure, DatabaseMonitor, DatabaseWork, TableInfo},
};

use super::{
    catalog::Catalog, database::Database, directory::Directory, error::StoreError, export::Export,
    scrub::Scrub, table::Schema, transaction::View,
};

pub(super) struct Monitor {
    directory: Directory,
    schema: Schema,
    /// A copy for the status, which must not wait for a batch.
    catalog: Mutex<Catalog>,
    /// The actors read this, so nobody keeps the lock during I/O.
    current: Mutex<Current>,
    exports: Mutex<Vec<Weak<Export>>>,
    /// Locked while the node itself replaces the file.
    pub(super) replacing: Mutex<()>,
    is_rewrite_requested: AtomicBool,
}

#[derive(Clone)]
struct Current {
    database: Arc<Database>,
    scrub: Arc<Mutex<Scrub>>,
    findings: Findings,
}

#[derive(Clone, Default)]
struct Findings {
    warning: Option<String>,
    space_warning: Option<String>,
    needs_rewrite: bool,
    is_checking: bool,
    /// Whether the directory has the note that tells the next start about damage.
    has_note: bool,
}

impl Current {
    fn new(database: Arc<Database>, scrub: Scrub, directory: &Directory) -> Current {
        let (warning, is_checking) = (warning_of(&scrub, directory), scrub.is_checking);
        let findings =
            Findings { warning, is_checking, has_note: directory.has_note(), ..Findings::default() };
        Current { database, scrub: Arc::new(Mutex::new(scrub)), findings }
    }
}

impl Monitor {
    pub(super) fn new(
        directory: Directory,
        database: Arc<Database>,
        schema: Schema,
        scrub: Scrub,
    ) -> Arc<Monitor> {
        let catalog = Mutex::new(stored_catalog(&database, schema));
        let current = Mutex::new(Current::new(database, scrub, &directory));
        let (exports, replacing, is_rewrite_requested) = Default::default();
        Arc::new(Monitor { directory, schema, catalog, current, exports, replacing, is_rewrite_requested })
    }

    pub(super) fn follow(&self, database: Arc<Database>, scrub: Scrub) {
        self.note_catalog(&stored_catalog(&database, self.schema));
        let current = Current::new(database, scrub, &self.directory);
        // The old file closes after the lock has ended.
        let _old = std::mem::replace(&mut *self.current.lock(), current);
    }

    pub(super) fn note_catalog(&self, catalog: &Catalog) {
        let mut last = self.catalog.lock();
        if *last != *catalog {
            *last = catalog.clone();
        }
    }

    pub(super) fn watch(&self, export: &Arc<Export>) {
        self.exports.lock().push(Arc::downgrade(export));
    }

    /// Keeps slow exports from filling the disk. Returns whether work remains.
    pub(super) fn limit_growth(&self, only_if_urgent: bool) -> bool {
        self.exports.lock().retain(|export| export.strong_count() > 0);
        let exports = Vec::from_iter(self.exports.lock().iter().filter_map(Weak::upgrade));
        exports.iter().filter(|export| export.limit_growth(&self.directory, only_if_urgent)).count() > 0
    }

    /// A request counts only once.
    pub(super) fn needs_rewrite(&self) -> bool {
        self.is_rewrite_requested.swap(false, Ordering::Relaxed) || self.current.lock().findings.needs_rewrite
    }

    /// Leaves a note if the database is damaged, so that a restart does not hide that.
    pub(super) fn note_damage(&self) {
        if let Some(DatabaseFailure::Damaged(reason)) = self.failure()
            && !std::mem::replace(&mut self.current.lock().findings.has_note, true)
        {
            self.directory.write_note(&reason);
        }
    }

    fn work_on(&self, current: &mut Current, scrub_bytes: u64) -> Result<DatabaseWork, StoreError> {
        let (Current { database, scrub, findings }, directory) = (current, &self.directory);
        let file = database.file()?;
        database.health.guard(|| Ok(file.drain()?))?;
        let mut scrub = scrub.lock();
        let mut work = scrub.step(database, scrub_bytes)?;
        let is_gone = self.replacing.try_lock().is_some_and(|_guard| !directory.contains(database));
        if scrub.damage.is_none() && is_gone {
            scrub.damage = Some("the file was deleted or replaced".to_owned());
        }
        if !scrub.is_checking && std::mem::take(&mut findings.has_note) {
            directory.remove_note();
        }
        work.has_more |= self.limit_growth(false);
        (work.needs_rewrite, findings.needs_rewrite) = (scrub.damage.is_some(), scrub.damage.is_some());
        (findings.warning, findings.is_checking) = (warning_of(&scrub, directory), scrub.is_checking);
        findings.space_warning = directory.space_warning(database.size());
        Ok(work)
    }
}

impl DatabaseMonitor for Monitor {
    fn failure(&self) -> Option<DatabaseFailure> {
        self.current.lock().database.health.failure()
    }

    fn lack_of_space(&self) -> Option<String> {
        self.current.lock().database.file().ok()?.lack_of_space()
    }

    fn warning(&self) -> Option<String> {
        let current = self.current.lock();
        let misfits: Option<String> = current.database.health.misfits.describe();
        current.database.file().ok().and(misfits.or(current.findings.warning.clone()))
    }

    fn is_impaired(&self) -> bool {
        let Current { database, findings, .. } = &*self.current.lock();
        database.file().is_ok() && (findings.is_checking || !database.health.misfits.is_empty())
    }

    fn space_warning(&self) -> Option<String> {
        self.current.lock().findings.space_warning.clone()
    }

    fn tables(&self) -> Vec<TableInfo> {
        self.catalog.lock().describe(self.schema)
    }

    fn request_rewrite(&self) {
        self.is_rewrite_requested.store(true, Ordering::Relaxed);
    }

    fn begin_sync(&self) -> bool {
        let database = self.current.lock().database.clone();
        database.begin_sync().unwrap_or(false)
    }

    fn finish_sync(&self) -> Result<(), SnapshotError> {
        let database = self.current.lock().database.clone();
        database.finish_sync().map_err(|error| match database.health.failure() {
            None => SnapshotError::NoSpace { reason: error.to_string() },
            Some(_) => SnapshotError::Outdated { reason: error.to_string() },
        })
    }

    fn work(&self, scrub_bytes: u64) -> DatabaseWork {
        let mut worked_on = self.current.lock().clone();
        // The database remembers its error.
        let work = self.work_on(&mut worked_on, scrub_bytes).unwrap_or_default();
        let mut current = self.current.lock();
        if Arc::ptr_eq(&current.database, &worked_on.database) {
            current.findings = worked_on.findings;
        }
        drop(current);
        self.note_damage();
        work
    }
}

/// The node reports a failed database by itself.
fn stored_catalog(database: &Arc<Database>, schema: Schema) -> Catalog {
    View::current(database, schema).catalog().cloned().unwrap_or_default()
}

fn warning_of(scrub: &Scrub, directory: &Directory) -> Option<String> {
    let path = directory.path.display();
    if let Some(damage) = &scrub.damage {
        return Some(format!(
            "the file of the database in {path} is damaged ({damage}); the node writes a new one by itself, \
             so act only if this warning stays"
        ));
    }
    scrub.is_checking.then(|| {
        format!("the node checks that its build fits all rows in {path}; wait until it has finished")
    })
}
