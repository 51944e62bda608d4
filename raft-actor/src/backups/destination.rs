//! What backups need from a directory or a bucket, and how its errors are judged.

use std::{
    fmt,
    io::{self, ErrorKind, Read},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{TryStreamExt, future::join_all, stream::BoxStream};
use tokio::sync::oneshot;

use super::name::prefix;
use crate::{
    codec::backup_file::{BackupReader, Header},
    model::entry::SnapshotView,
};

/// How many small files a command reads at once.
const READS_MAX: usize = 16;

/// The bytes of a new file. After an error, the file must not appear.
pub enum Content {
    /// Writes the file, and may block meanwhile.
    View(SnapshotView),
    /// The pieces of the file.
    Pieces(BoxStream<'static, io::Result<Bytes>>),
}

/// Reads a file, and may block meanwhile.
pub type Reading = Box<dyn FnOnce(&mut dyn Read) + Send>;

/// The files in `backup_to`. Those of the log archive begin with `archive/`.
///
/// A call may hang, and never blocks its caller's thread. No error contains a secret. A missing file gives
/// [`ErrorKind::NotFound`], and one that this node may not read [`ErrorKind::PermissionDenied`].
#[async_trait]
pub trait Destination: fmt::Display + Send + Sync {
    /// Returns pages with the names that begin with `prefix`. It may omit those that sort before `start`.
    fn list(&self, prefix: &str, start: &str) -> BoxStream<'_, io::Result<Vec<String>>>;

    /// Opens a file, and passes it to `reading`.
    async fn read(&self, file: &str, reading: Reading) -> io::Result<()>;

    /// Returns the size of a file.
    async fn size(&self, file: &str) -> io::Result<u64>;

    /// Checks that this file can be created, and leaves none.
    async fn check_writable(&self, file: &str, room: u64) -> io::Result<()>;

    /// Stores a file under a new name, which appears only when the file is complete and durable. On a disk,
    /// `room` further bytes must stay free.
    async fn save(&self, file: &str, content: Content, room: u64) -> io::Result<()>;

    /// Also succeeds if the file is missing.
    async fn delete(&self, file: &str) -> io::Result<()>;

    /// Describes the files if they are lost with this machine.
    async fn local_notice(&self) -> Option<String> {
        None
    }
}

/// The lasting facts about a file. Every other result is an error of the destination.
pub(super) enum Found<T> {
    Readable(T),
    Missing,
    /// It is damaged, is in cold storage, or belongs to another user.
    Unreadable(io::Error),
}

impl<T> Found<T> {
    pub(super) fn of(file: &str, result: io::Result<T>) -> io::Result<Found<T>> {
        result.map(Found::Readable).or_else(|error| match error.kind() {
            ErrorKind::NotFound => Ok(Found::Missing),
            ErrorKind::InvalidData | ErrorKind::PermissionDenied => Ok(Found::Unreadable(error)),
            kind => Err(io::Error::new(
                kind,
                format!("cannot read {file}: {error}; if only this file keeps failing, move it away"),
            )),
        })
    }

    pub(super) fn readable(self) -> Option<T> {
        if let Found::Readable(value) = self { Some(value) } else { None }
    }
}

/// Gets a verb, and how much of a total is done. The total is 0 if it is unknown.
pub(super) type Report = Arc<dyn Fn(&'static str, u64, u64) + Send + Sync>;

/// A destination, and who follows the progress of long steps.
#[derive(Clone)]
pub struct Files {
    pub(super) destination: Arc<dyn Destination>,
    pub(super) report: Report,
}

impl Files {
    /// Reports no progress.
    pub fn new(destination: Arc<dyn Destination>) -> Files {
        Files { destination, report: Arc::new(|_, _, _| ()) }
    }

    /// `report` gets a verb, and how much of a total is done. The total is 0 if it is unknown.
    pub fn reporting(self, report: impl Fn(&'static str, u64, u64) + Send + Sync + 'static) -> Files {
        Files { report: Arc::new(report), ..self }
    }

    /// Returns the sorted names that `parse` accepts.
    pub(super) async fn list<T: Ord>(
        &self,
        (prefix, start): (&str, &str),
        parse: fn(&str) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let (mut pages, mut names) = (self.destination.list(prefix, start), Vec::new());
        while let Some(page) = pages.try_next().await? {
            names.extend(page.iter().filter(|name| name.as_str() >= start).filter_map(|name| parse(name)));
            (self.report)("listing the files", names.len() as u64, 0);
        }
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    pub(super) async fn read<T: Send + 'static>(
        &self,
        file: &str,
        read: impl FnOnce(&mut dyn Read) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, result) = oneshot::channel();
        self.destination.read(file, Box::new(|source| drop(sender.send(read(source))))).await?;
        result.await.map_err(io::Error::other)?
    }

    /// A revoked key looks like a file of another user, but then a listing fails, too.
    pub(super) async fn judge<T>(&self, file: &str, result: io::Result<T>) -> io::Result<Found<T>> {
        if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            self.destination.list(&prefix(None), "").try_next().await?;
        }
        Found::of(file, result)
    }

    /// Reads several files at once. The results have the order of `names`.
    pub(super) async fn read_all<N: fmt::Display + Copy + Send + Sync + 'static, T: Send + 'static>(
        &self,
        verb: &'static str,
        names: &[N],
        read: fn(N, &mut dyn Read) -> io::Result<T>,
    ) -> io::Result<Vec<(N, Found<T>)>> {
        let mut all: Vec<(N, Found<T>)> = Vec::with_capacity(names.len());
        for some in names.chunks(READS_MAX) {
            let one = |name: N| async move {
                let file: String = name.to_string();
                let result = self.read(&file, move |source| read(name, source)).await;
                self.judge(&file, result).await.map(|found| (name, found))
            };
            let reads = Vec::from_iter(some.iter().copied().map(one));
            all.extend(join_all(reads).await.into_iter().collect::<io::Result<Vec<_>>>()?);
            if names.len() > READS_MAX {
                (self.report)(verb, all.len() as u64, names.len() as u64);
            }
        }
        Ok(all)
    }
}

/// Reads the header of a backup or of an archive file.
pub(super) fn header<N>(_: N, source: &mut dyn Read) -> io::Result<Header> {
    BackupReader::new(source).map(|reader| reader.header().clone())
}
