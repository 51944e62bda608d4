//! What scheduled backups need from a directory or a bucket.

use std::{
    io::{self, Read},
    time::SystemTime,
};

use bytes::Bytes;

/// The kind of an error of the network or the server.
pub(crate) const UNAVAILABLE: io::ErrorKind = io::ErrorKind::NotConnected;

/// The pieces of a file. An error means that the file is incomplete.
pub(crate) type Pieces<'a> = &'a mut dyn Iterator<Item = io::Result<Bytes>>;

/// A flat set of files. Every method blocks, and no error contains a secret.
pub(crate) trait Destination {
    /// Visits the names of the files. It may omit those that don't begin like a backup.
    fn visit(&self, visit: &mut dyn FnMut(&str)) -> io::Result<()>;

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names: Vec<String> = Vec::new();
        self.visit(&mut |name| names.push(name.to_owned())).map(|()| names)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>>;

    /// Returns the size of a file, and when it was saved, by the clock of the destination.
    fn metadata(&self, name: &str) -> io::Result<(u64, SystemTime)>;

    /// Checks that a file with this name can be created, and leaves none.
    fn check_writable(&self, name: &str) -> io::Result<()>;

    /// Stores a file under a new name. The name appears only when the file is complete and durable.
    fn save(&self, name: &str, pieces: Pieces<'_>) -> io::Result<()>;

    /// Also succeeds if the file is missing.
    fn delete(&self, name: &str) -> io::Result<()>;
}
