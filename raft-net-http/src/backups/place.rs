//! The destination in `backup_to`. Each call blocks a thread of its own, for as long as a share is down.

use std::{
    fmt,
    io::{self, ErrorKind, Write},
    iter,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::join,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use raft_actor::{
    entry::SnapshotView,
    internal::{
        backups::{ARCHIVE, Backups, Content, Destination, Reading, Schedule},
        host::Host,
    },
    transport::Transport,
    types::ClusterId,
};
use raft_actor_protocol::printable;
use tokio::{sync::mpsc, time::timeout};

use super::{
    directory::{Directory, share_disk},
    folder::{Folder, runtime},
    location::Location,
};

/// The maximum number of pieces or pages that wait in a queue. A piece has up to 256 KiB.
const QUEUED_MAX: usize = 2;

/// How long a destination that hangs can keep a view of the state alive.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

const NO_NODE: &str = "the server runs neither a `Node` nor `Groups`";

type SharedFolder = Arc<dyn Folder + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Place {
    location: Location,
    /// Names the unfinished file in a directory, so it must differ between processes that share it.
    writer: String,
    data: Option<PathBuf>,
    /// How long a call, or a page of a listing, may take.
    timeout: Option<Duration>,
    /// A bucket keeps its connections.
    bucket: Arc<Mutex<Option<SharedFolder>>>,
}

impl Place {
    pub(crate) fn new(location: Location) -> Place {
        Place { location, writer: String::new(), data: None, timeout: None, bucket: Arc::default() }
    }

    /// `data` is the data directory of the writer.
    fn written_by(self, writer: String, data: Option<PathBuf>) -> Place {
        Place { writer, data, ..self }
    }

    /// Its calls then need a tokio runtime with timers.
    pub(super) fn with_timeout(self, timeout: Duration) -> Place {
        Place { timeout: Some(timeout), ..self }
    }

    /// Returns the folder of a file, and its name there.
    fn folder<'a>(&self, file: &'a str, room: u64) -> io::Result<(SharedFolder, &'a str)> {
        let Location::Directory(path) = &self.location else {
            let mut bucket = self.bucket.lock();
            let opened: SharedFolder =
                bucket.clone().map_or_else(|| self.location.open().map(Arc::from), Ok)?;
            return Ok((bucket.insert(opened).clone(), file));
        };
        let (directory, name) = match file.split_once('/') {
            Some((_, name)) => (Directory::new(&path.join(ARCHIVE), &self.writer).nested(), name),
            None => (Directory::new(path, &self.writer), file),
        };
        Ok((Arc::new(directory.leaving(room)), name))
    }

    /// Starts the call at once.
    fn start<T: Send + 'static, F: FnOnce(&dyn Folder, &str) -> io::Result<T> + Send + 'static>(
        &self,
        (file, room): (&str, u64),
        call: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F> {
        let (place, file) = (self.clone(), file.to_owned());
        on_pool(move || place.folder(&file, room).and_then(|(folder, name)| call(&*folder, name)))
    }

    async fn in_time<T>(&self, call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let Some(limit) = self.timeout else { return call.await };
        let late =
            |_| Err(io::Error::new(ErrorKind::TimedOut, format!("it has not responded for {limit:?}")));
        timeout(limit, call).await.unwrap_or_else(late)
    }
}

/// Starts the scheduled backups of a server. `peers` reaches the admin routes of the other members.
pub(crate) fn start_backups(
    (schedule, backup_to): &(Schedule, String),
    host: Option<Host>,
    cluster: ClusterId,
    data: Option<PathBuf>,
    peers: Option<Arc<dyn Transport>>,
) -> Result<Backups, String> {
    let start = || {
        let host: Host = host.ok_or(NO_NODE)?;
        let writer: String = format!("cluster{}-node{}", cluster.0, host.id().0);
        let place: Place = Place::new(Location::parse(backup_to)?).written_by(writer, data);
        Ok(Backups::start(*schedule, host, cluster, Arc::new(place), peers))
    };
    start().map_err(|error: &str| {
        tracing::error!(error, "this node saves no scheduled backups");
        format!("This node saves no scheduled backups: {error}.")
    })
}

/// Starts the work at once. The S3 client panics on some invalid variables.
fn on_pool<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> impl Future<Output = io::Result<T>> {
    let task = runtime().map(|runtime| runtime.spawn_blocking(work));
    async move { task?.await.unwrap_or_else(|_| Err(io::Error::other("the attempt has panicked"))) }
}

#[async_trait]
impl Destination for Place {
    fn list(&self, prefix: &str, start: &str) -> BoxStream<'_, io::Result<Vec<String>>> {
        let (sender, pages) = mpsc::channel::<Vec<String>>(QUEUED_MAX);
        let (whole, start) = (prefix.to_owned(), start.to_owned());
        let listing = self.start((prefix, 0), move |folder, prefix| {
            let parent: &str = whole.strip_suffix(prefix).unwrap_or_default();
            folder.list(prefix, start.strip_prefix(parent).unwrap_or_default(), &mut |names| {
                let names = names.into_iter().map(|name| format!("{parent}{name}")).collect();
                sender.blocking_send(names).map_err(io::Error::other)
            })
        });
        let next = stream::try_unfold((pages, Box::pin(listing)), move |(mut pages, listing)| {
            self.in_time(async move {
                match pages.recv().await {
                    Some(page) => Ok(Some((page, (pages, listing)))),
                    None => listing.await.map(|()| None),
                }
            })
        });
        next.boxed()
    }

    async fn read(&self, file: &str, reading: Reading) -> io::Result<()> {
        self.in_time(self.start((file, 0), |folder, name| folder.open(name).map(|mut it| reading(&mut it))))
            .await
    }

    async fn size(&self, file: &str) -> io::Result<u64> {
        self.in_time(self.start((file, 0), |folder, name| folder.size(name))).await
    }

    async fn check_writable(&self, file: &str, room: u64) -> io::Result<()> {
        self.start((file, room), |folder, name| folder.check_writable(name)).await
    }

    async fn save(&self, file: &str, content: Content, room: u64) -> io::Result<()> {
        let mut pieces: BoxStream<'static, io::Result<Bytes>> = match content {
            Content::View(view) => pieces_of(view),
            Content::Pieces(pieces) => pieces,
        };
        // Only `None` ends the file, so it does not appear if this future is dropped.
        let (sender, mut queue) = mpsc::channel::<Option<io::Result<Bytes>>>(QUEUED_MAX);
        let saved = self.start((file, room), move |folder, name| {
            let stopped = || Some(Err(io::Error::other("the node has stopped")));
            folder.save(name, &mut iter::from_fn(|| queue.blocking_recv().unwrap_or_else(stopped)).fuse())
        });
        let pump = async move {
            while let Some(piece) = pieces.next().await {
                let has_failed: bool = piece.is_err();
                if sender.send(Some(piece)).await.is_err() || has_failed {
                    return;
                }
            }
            let _ = sender.send(None).await;
        };
        join(pump, saved).await.1
    }

    async fn delete(&self, file: &str) -> io::Result<()> {
        self.start((file, 0), |folder, name| folder.delete(name)).await
    }

    async fn local_notice(&self) -> Option<String> {
        let (Location::Directory(path), data) = (self.location.clone(), self.data.clone()) else {
            return None;
        };
        on_pool(move || Ok(local_notice(&path, data.as_deref()))).await.ok()?
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

/// The state machine writes on a thread of its own, which gives up if the destination stalls.
fn pieces_of(view: SnapshotView) -> BoxStream<'static, io::Result<Bytes>> {
    let (sender, mut pieces) = mpsc::channel(QUEUED_MAX);
    let written = on_pool(move || view(&mut Queue(sender)));
    let failure = stream::once(written).filter_map(|result| async { result.err().map(Err) });
    stream::poll_fn(move |task| pieces.poll_recv(task)).map(Ok).chain(failure).boxed()
}

struct Queue(mpsc::Sender<Bytes>);

impl Write for Queue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = runtime()?.block_on(self.0.send_timeout(Bytes::copy_from_slice(bytes), STALL_TIMEOUT));
        let stalled = |_| io::Error::other(format!("the destination took no data for {STALL_TIMEOUT:?}"));
        sent.map(|()| bytes.len()).map_err(stalled)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// That is no alarm, because another program may copy the files away.
fn local_notice(path: &Path, data: Option<&Path>) -> Option<String> {
    let disks = [(data, "the same file system as the data"), (Some(Path::new("/")), "the root file system")];
    let (_, disk) = disks.iter().find(|(other, _)| other.is_some_and(|other| share_disk(path, other)))?;
    Some(format!(
        "The backups in {} are on {disk}, so they are lost with this machine. If that should be a share, \
         mount it. Otherwise, copy the files to another machine.",
        printable(&path.display().to_string())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_mount_point_is_local_although_the_data_has_a_volume() {
        let notice = local_notice(Path::new("/no such share/orders"), Some(Path::new("/dev")));
        assert!(notice.unwrap().contains("are on the root file system"));
    }

    #[tokio::test]
    async fn a_file_does_not_appear_if_its_content_fails() {
        let directory = tempfile::tempdir().unwrap();
        let place = Place::new(Location::Directory(directory.path().into()));
        let view = |result: io::Result<()>| Content::View(Box::new(|out| out.write_all(b"half").and(result)));
        let failed = place.save("archive/cluster1", view(Err(io::Error::other("broken"))), 0).await;
        assert_eq!(failed.unwrap_err().to_string(), "broken");
        place.save("archive/cluster2", view(Ok(())), 0).await.unwrap();
        let pages: Vec<_> = place.list("archive/cluster", "").map(Result::unwrap).collect().await;
        assert_eq!(pages.concat(), ["archive/cluster2"]);
    }
}
