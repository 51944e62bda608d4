//! Power failures for SQLite. A [VFS shim](https://sqlite.org/vfs.html) records each file at every fsync.

#![expect(unsafe_code, reason = "rusqlite has no safe interface for a VFS")]

use std::{
    collections::BTreeMap,
    ffi::{CStr, c_char, c_int},
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, Once},
};

use rusqlite::ffi::{
    SQLITE_OK, sqlite3_file, sqlite3_io_methods, sqlite3_vfs, sqlite3_vfs_find, sqlite3_vfs_register,
};

/// The content of each file at its last fsync.
static FLUSHED: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());

/// The methods of one open file. SQLite knows only the first field.
#[repr(C)]
struct File {
    methods: sqlite3_io_methods,
    path: PathBuf,
}

/// Records the flushes of all databases that are opened after this call.
pub fn record_flushes() {
    static REGISTERED: Once = Once::new();
    // SAFETY: the VFS `unix` is built in, and its copy is never freed.
    REGISTERED.call_once(|| unsafe {
        let unix = *sqlite3_vfs_find(c"unix".as_ptr());
        let shim = sqlite3_vfs { zName: c"recording".as_ptr(), xOpen: Some(open), ..unix };
        assert_eq!(sqlite3_vfs_register(Box::leak(Box::new(shim)), 1), SQLITE_OK);
    });
}

/// Copies what a power failure would leave of a database, and returns the path of the copy. Call this while
/// the database is open, because SQLite flushes it when it closes.
pub fn after_power_failure(database: &Path) -> PathBuf {
    let database = database.canonicalize().expect("the database exists");
    let with_suffix = |suffix: &str| PathBuf::from(format!("{}{suffix}", database.display()));
    let mut flushed = FLUSHED.lock().expect("the lock is not poisoned");
    for suffix in ["", "-wal"] {
        let content = flushed.get(&with_suffix(suffix)).cloned().unwrap_or_default();
        let copy = with_suffix(&format!("+{suffix}"));
        fs::write(&copy, &content).expect("the file can be written");
        flushed.insert(copy, content);
    }
    with_suffix("+")
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: the arguments come from SQLite, and a file has methods once it is open.
    unsafe {
        let unix = sqlite3_vfs_find(c"unix".as_ptr());
        let code = (*unix).xOpen.expect("a VFS can open files")(unix, name, file, flags, out_flags);
        // Temporary files have no name.
        if code == SQLITE_OK && !name.is_null() {
            let methods = sqlite3_io_methods { xSync: Some(sync), ..*(*file).pMethods };
            let path = CStr::from_ptr(name).to_str().expect("the path is text").into();
            (*file).pMethods = Box::into_raw(Box::new(File { methods, path })).cast();
        }
        code
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, _: c_int) -> c_int {
    // SAFETY: only `open` installs this function, as part of a `File` that is never freed.
    let File { path, .. } = unsafe { &*(*file).pMethods.cast() };
    // The directory of a finished test can be gone before its database closes.
    let content = fs::read(path).unwrap_or_default();
    FLUSHED.lock().expect("the lock is not poisoned").insert(path.clone(), content);
    SQLITE_OK
}
