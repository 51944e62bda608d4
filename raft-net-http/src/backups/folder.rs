//! The blocking calls of a directory or a bucket, and the threads that make them.

use std::{
    io::{self, Read},
    sync::LazyLock,
};

use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

/// The kind of an error of the network or the server.
pub(crate) const UNAVAILABLE: io::ErrorKind = io::ErrorKind::NotConnected;

/// A replay restores its backup on these threads, and a state can be nested 400 levels deep.
const STACK_BYTES: usize = 16 << 20;

/// The pieces of a file. An error means that the file is incomplete.
pub(crate) type Pieces<'a> = &'a mut dyn Iterator<Item = io::Result<Bytes>>;

/// Takes some names of a listing. An error ends it.
pub(crate) type Pages<'a> = &'a mut dyn FnMut(Vec<String>) -> io::Result<()>;

/// The methods of a [`Destination`](raft_actor::internal::backups::Destination), for one directory.
pub(crate) trait Folder {
    fn list(&self, prefix: &str, start: &str, pages: Pages<'_>) -> io::Result<()>;

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>>;

    fn size(&self, name: &str) -> io::Result<u64>;

    fn check_writable(&self, name: &str) -> io::Result<()>;

    fn save(&self, name: &str, pieces: Pieces<'_>) -> io::Result<()>;

    fn delete(&self, name: &str) -> io::Result<()>;
}

/// This runtime is never dropped, so a call that hangs delays no exit. Its blocking threads drive it.
pub(super) fn runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
        Builder::new_current_thread()
            .enable_all()
            .thread_name("raft-backups")
            .thread_stack_size(STACK_BYTES)
            .build()
    });
    RUNTIME.as_ref().map_err(|error| io::Error::other(error.to_string()))
}
