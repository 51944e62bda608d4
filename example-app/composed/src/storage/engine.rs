//! One redb file, with transactions on worker threads, and poisoning after an error.

use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, PoisonError, RwLock},
};

use raft_actor::{
    ClusterId, NodeId,
    runtime::{SharedRuntime, on_worker},
    storage::StorageError,
};
use redb::{Database, DatabaseError, Durability, ReadTransaction, ReadableDatabase, WriteTransaction};

use super::tables::{Damaged, RECORDS, ROWS, copy_table, get, put};
use crate::AnyError;

/// An open redb file.
pub struct Engine {
    /// `rewrite` replaces the database, so a write transaction holds the read lock until its commit.
    database: RwLock<Arc<Database>>,
    first_error: OnceLock<String>,
    pub(super) path: PathBuf,
    pub(super) runtime: SharedRuntime,
    /// redb's own lock does not cover the replacement of its file.
    _lock: Option<Lock>,
}

struct Lock(File);

/// Closing the file is not enough: a child process shares the lock between its `fork` and `exec`.
impl Drop for Lock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// A read transaction that keeps its database open, even after `Engine::rewrite`.
pub(super) struct View {
    pub(super) transaction: ReadTransaction,
    _database: Arc<Database>,
}

impl Engine {
    /// Opens or creates a file, and verifies all of it. Refuses the file of another node.
    pub fn open(
        path: &Path,
        owner: (ClusterId, NodeId),
        runtime: SharedRuntime,
    ) -> Result<Arc<Engine>, StorageError> {
        let lock = lock(path).map_err(|error| explain(path, error))?;
        let database = open_database(path).map_err(|error| explain(path, error))?;
        Engine::new(database, Some(lock), path, owner, runtime)
    }

    /// Does the same with an open database, such as one on a simulated disk.
    pub fn new(
        database: Database,
        lock: Option<File>,
        path: &Path,
        owner: (ClusterId, NodeId),
        runtime: SharedRuntime,
    ) -> Result<Arc<Engine>, StorageError> {
        let (database, first_error) = (RwLock::new(Arc::new(database)), OnceLock::new());
        let engine = Engine { database, first_error, path: path.to_owned(), runtime, _lock: lock.map(Lock) };
        engine.commit(Durability::Immediate, |transaction| {
            transaction.open_table(ROWS)?;
            let mut records = transaction.open_table(RECORDS)?;
            match get::<Option<(ClusterId, NodeId)>>(&records, "owner")? {
                Some(stored) if stored == owner => Ok(()),
                Some((cluster, node)) => {
                    refuse(path, &format!("belongs to node {node} of cluster {}", cluster.0))
                }
                None => {
                    put(&mut records, "owner", &Some(owner))?;
                    put(&mut records, "incarnation", &engine.runtime.random().max(1))
                }
            }
        })?;
        Ok(Arc::new(engine))
    }

    /// Runs `work` on a worker thread, because the node's own thread must never block.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Engine) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let engine = self.clone();
        let result = on_worker(&*self.runtime, "redb", move || work(&engine)).await;
        result.unwrap_or_else(|| Err(StorageError::engine("the runtime has stopped")))
    }

    /// Runs a read transaction on a worker thread.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&ReadTransaction) -> Result<T, AnyError> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.run(|engine| engine.guard(|| work(&engine.view()?.transaction))).await
    }

    /// Runs a write transaction on a worker thread.
    pub(super) async fn write<T: Send + 'static>(
        self: &Arc<Self>,
        durability: Durability,
        work: impl FnOnce(&WriteTransaction) -> Result<T, AnyError> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.run(move |engine| engine.commit(durability, work)).await
    }

    pub(super) fn view(&self) -> Result<View, AnyError> {
        let database = self.database.read().unwrap_or_else(PoisonError::into_inner).clone();
        Ok(View { transaction: database.begin_read()?, _database: database })
    }

    /// If `work` fails, the transaction changes nothing. `Durability::Immediate` waits for the fsync.
    pub(super) fn commit<T>(
        &self,
        durability: Durability,
        work: impl FnOnce(&WriteTransaction) -> Result<T, AnyError>,
    ) -> Result<T, StorageError> {
        let database = self.database.read().unwrap_or_else(PoisonError::into_inner);
        self.guard(|| {
            let mut transaction = database.begin_write()?;
            transaction.set_durability(durability)?;
            let result = work(&transaction)?;
            transaction.commit()?;
            Ok(result)
        })
    }

    /// Replaces the file with a copy of its rows, because its free pages still contain deleted ones.
    pub(super) fn rewrite(&self) -> Result<(), StorageError> {
        let mut database = self.database.write().unwrap_or_else(PoisonError::into_inner);
        let old = self.guard(|| Ok(database.begin_read()?))?;
        // A failed copy leaves the file intact, so it does not poison.
        let copy = create_temporary(&self.path, |new| {
            copy_table(RECORDS, &old, new).and_then(|()| copy_table(ROWS, &old, new))
        });
        let copy = copy.map_err(|error| explain(&self.path, error))?;
        self.guard(|| rename_temporary(&self.path))?;
        *database = Arc::new(copy);
        Ok(())
    }

    /// After an error, the content of the file is uncertain, so all later calls fail too.
    pub(super) fn guard<T>(&self, work: impl FnOnce() -> Result<T, AnyError>) -> Result<T, StorageError> {
        if let Some(first) = self.first_error.get() {
            return Err(StorageError::Poisoned { first: first.clone() });
        }
        work().map_err(|error| explain(&self.path, error)).inspect_err(|error| {
            if !matches!(error, StorageError::Contract(_) | StorageError::Corrupt { .. }) {
                self.first_error.get_or_init(|| error.to_string());
            }
        })
    }
}

/// Without a cache in redb, the scrubber reads the file and not a copy. The operating system still caches.
fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(0);
    builder
}

fn open_database(path: &Path) -> Result<Database, AnyError> {
    if !path.try_exists()? {
        let database = create_temporary(path, |_| Ok(()))?;
        return rename_temporary(path).map(|()| database);
    }
    builder().set_check_integrity_on_open(true).open(path).map_err(|error| match error {
        DatabaseError::Storage(redb::StorageError::Corrupted(_)) => Damaged.into(),
        error => error.into(),
    })
}

/// Creates a database under another name, so that a crash never leaves half a file at `path`.
fn create_temporary(
    path: &Path,
    fill: impl FnOnce(&WriteTransaction) -> Result<(), AnyError>,
) -> Result<Database, AnyError> {
    // This empties the remains of an earlier attempt.
    File::create(path.with_extension("new"))?;
    let database = builder().create(path.with_extension("new"))?;
    let transaction = database.begin_write()?;
    fill(&transaction)?;
    transaction.commit()?;
    Ok(database)
}

fn rename_temporary(path: &Path) -> Result<(), AnyError> {
    fs::rename(path.with_extension("new"), path)?;
    sync_parent(path)
}

fn lock(path: &Path) -> Result<File, AnyError> {
    create_parent(&std::path::absolute(path)?)?;
    let file = File::create(path.with_extension("lock"))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => refuse(path, "is in use by another process"),
        result => Ok(result.map(|()| file)?),
    }
}

/// Unlike `fs::create_dir_all`, this makes the new directories durable.
fn create_parent(path: &Path) -> Result<(), AnyError> {
    let Some(parent) = path.parent().filter(|parent| !parent.is_dir()) else { return Ok(()) };
    create_parent(parent)?;
    fs::create_dir_all(parent)?;
    sync_parent(parent)
}

fn sync_parent(path: &Path) -> Result<(), AnyError> {
    Ok(File::open(path.with_file_name("."))?.sync_all()?)
}

fn refuse<T>(path: &Path, reason: &str) -> Result<T, AnyError> {
    Err(StorageError::Refused(format!("{} {reason}; correct the setting `data`", path.display())).into())
}

pub(super) fn broken_contract<T>(rule: &str) -> Result<T, AnyError> {
    Err(StorageError::Contract(rule.to_owned()).into())
}

fn explain(path: &Path, error: AnyError) -> StorageError {
    match error.downcast::<StorageError>() {
        Ok(error) => *error,
        // redb does not reveal the offset of a value.
        Err(error) if error.is::<Damaged>() => {
            StorageError::Corrupt { path: path.to_owned(), offset: 0, detail: error.to_string() }
        }
        Err(error) => StorageError::engine(format!("{}: {error}", path.display())),
    }
}
