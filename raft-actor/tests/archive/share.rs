//! A destination in memory that fails, stalls and loses files.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use raft_actor::{
    internal::backups::{Content, Destination, Files, Reading},
    runtime::{SharedRuntime, sleep},
};

pub(super) const OUTAGE: &str = "the share is down";

const PAGE_NAMES: usize = 50;

#[derive(Clone, Default)]
pub(super) struct Contents {
    pub(super) files: BTreeMap<String, Bytes>,
    /// The share of calls that fail, before or after their effect.
    pub(super) failure_percent: u64,
    pub(super) is_stalled: bool,
    pub(super) is_read_only: bool,
    pub(super) stalls_listings: bool,
    /// Only the call with this number fails.
    pub(super) failing_call: Option<u64>,
    /// All calls from this one on lack the permission.
    pub(super) denied_from: Option<u64>,
    pub(super) calls: u64,
}

#[derive(Clone)]
pub(super) struct Share {
    contents: Arc<Mutex<Contents>>,
    /// A copy responds at once.
    runtime: Option<SharedRuntime>,
}

impl Share {
    pub(super) fn new(runtime: &SharedRuntime) -> Share {
        Share { contents: Arc::default(), runtime: Some(runtime.clone()) }
    }

    pub(super) fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }

    /// Returns the files of this moment, without the faults.
    pub(super) fn copy(&self) -> Share {
        let contents = Contents { files: self.contents().files.clone(), ..Contents::default() };
        Share { contents: Arc::new(Mutex::new(contents)), runtime: None }
    }

    pub(super) fn files(&self) -> Files {
        Files::new(Arc::new(self.clone()))
    }

    async fn travel(&self) -> io::Result<()> {
        let mut percent = 100;
        if let Some(runtime) = &self.runtime {
            sleep(&**runtime, Duration::from_millis(runtime.random() % 8)).await;
            while self.contents().is_stalled {
                sleep(&**runtime, Duration::from_millis(100)).await;
            }
            percent = runtime.random() % 100;
        }
        let mut contents = self.contents();
        contents.calls += 1;
        if contents.denied_from.is_some_and(|first| contents.calls >= first) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, OUTAGE));
        }
        match percent < contents.failure_percent || contents.failing_call == Some(contents.calls) {
            true => Err(io::Error::other(OUTAGE)),
            false => Ok(()),
        }
    }

    async fn get(&self, file: &str) -> io::Result<Bytes> {
        self.travel().await?;
        self.contents().files.get(file).cloned().ok_or(io::ErrorKind::NotFound.into())
    }
}

/// A download that breaks off.
struct Broken;

impl io::Read for Broken {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other(OUTAGE))
    }
}

#[async_trait]
impl Destination for Share {
    fn list(&self, prefix: &str, start: &str) -> BoxStream<'_, io::Result<Vec<String>>> {
        let first = (prefix.to_owned(), Some(start.max(prefix).to_owned()));
        let pages = stream::try_unfold(first, move |(prefix, start)| async move {
            let Some(start) = start else { return Ok(None) };
            while let Some(runtime) = self.runtime.as_ref().filter(|_| self.contents().stalls_listings) {
                sleep(&**runtime, Duration::from_millis(100)).await;
            }
            self.travel().await?;
            let contents = self.contents();
            let mut names =
                contents.files.range(start..).map(|it| it.0.clone()).take_while(|it| it.starts_with(&prefix));
            let (page, next) = (names.by_ref().take(PAGE_NAMES).collect(), names.next());
            Ok(Some((page, (prefix, next))))
        });
        pages.boxed()
    }

    async fn read(&self, file: &str, reading: Reading) -> io::Result<()> {
        let bytes = self.get(file).await?;
        match self.travel().await {
            Ok(()) => reading(&mut &bytes[..]),
            Err(_) => reading(&mut io::Read::chain(&bytes[..bytes.len().saturating_sub(40)], Broken)),
        }
        Ok(())
    }

    async fn size(&self, file: &str) -> io::Result<u64> {
        Ok(self.get(file).await?.len() as u64)
    }

    async fn check_writable(&self, _: &str, _: u64) -> io::Result<()> {
        self.travel().await
    }

    async fn save(&self, file: &str, content: Content, _: u64) -> io::Result<()> {
        self.travel().await?;
        if self.contents().is_read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        let mut bytes = Vec::new();
        match content {
            Content::View(view) => view(&mut bytes)?,
            Content::Pieces(pieces) => bytes = pieces.try_collect::<Vec<Bytes>>().await?.concat(),
        }
        if self.contents().files.contains_key(file) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.contents().files.insert(file.to_owned(), bytes.into());
        self.travel().await
    }

    async fn delete(&self, file: &str) -> io::Result<()> {
        self.travel().await?;
        self.contents().files.remove(file);
        Ok(())
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("share")
    }
}
