//! One node of a test cluster. An actix system stands in for its process.

use std::{
    error::Error,
    fs,
    net::{SocketAddr, TcpStream, UdpSocket},
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use actix_web::rt::{self, System};
use raft_net_http::{
    Settings,
    settings::{DEFINITIONS, Sources},
};
use raft_storage_file::{
    disk::{Disk, Lock, RealDisk},
    internal::Layout,
};

use super::{TIMEOUT, ports};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

type Starting<H> = Pin<Box<dyn Future<Output = Result<H, Box<dyn Error>>>>>;

/// The application's function that starts a node.
pub(super) type Start<H> = Arc<dyn Fn(Settings) -> Starting<H> + Send + Sync>;

pub(super) struct TestNode<H> {
    pub(super) id: u64,
    pub(super) address: SocketAddr,
    pub(super) handle: Option<H>,
    members: String,
    data: PathBuf,
    restarts: u32,
    running: Option<(System, JoinHandle<()>)>,
    _port_lock: Vec<UdpSocket>,
}

impl<H: Send + 'static> TestNode<H> {
    pub(super) fn three_in(directory: &Path) -> Vec<TestNode<H>> {
        let ports = [1, 2, 3].map(|id| (id, ports::lock(1)));
        let ports = ports.map(|(id, (port, lock))| (id, (ports::loopback(port), lock)));
        let members = ports.each_ref().map(|(id, (address, _))| format!("{id}={address}")).join(",");
        Vec::from(ports.map(|(id, (address, lock))| TestNode {
            id,
            address,
            handle: None,
            members: members.clone(),
            data: directory.join(format!("node{id}")),
            restarts: 0,
            running: None,
            _port_lock: lock,
        }))
    }

    /// Calls `start` on a new thread. The receiver gets its result.
    pub(super) fn spawn(&mut self, start: &Start<H>) -> Receiver<Result<H, String>> {
        let (start, settings) = (start.clone(), self.settings());
        let ((created, system), (done, started)) = (mpsc::channel(), mpsc::channel());
        let thread = thread::spawn(move || {
            let runner = System::new();
            runner.block_on(async move {
                let _ = created.send(System::current());
                rt::spawn(async move { _ = done.send(start(settings).await.map_err(|it| it.to_string())) });
            });
            // The only error is an exit code, which nobody reads.
            let _ = runner.run();
        });
        self.running = Some((system.recv().expect("cannot start an actix system"), thread));
        started
    }

    #[track_caller]
    pub(super) fn wait_for_start(&mut self, started: &Receiver<Result<H, String>>) {
        let (id, address) = (self.id, self.address);
        let advice = "pass `serve` to `tokio::spawn`, and then return the handle";
        self.handle = match started.recv_timeout(TIMEOUT) {
            Ok(Ok(handle)) => Some(handle),
            Ok(Err(error)) => panic!("node {id} cannot start: {error}"),
            Err(RecvTimeoutError::Disconnected) => panic!("the function that starts node {id} has panicked"),
            Err(RecvTimeoutError::Timeout) => {
                panic!("the function that starts node {id} has not returned within {TIMEOUT:?}; {advice}")
            }
        };
        let listens = wait_until(|| TcpStream::connect(address).is_ok());
        assert!(listens, "node {id} does not listen on {address} after {TIMEOUT:?}; {advice}");
    }

    #[track_caller]
    pub(super) fn kill(&mut self) {
        assert!(
            self.stop(),
            "node {} still uses its port or its directory {TIMEOUT:?} after the kill; run the node and its \
             server on the runtime that calls the start function",
            self.id
        );
    }

    /// Renames the data directory. A kill can't interrupt blocking work, such as writing a snapshot, and the
    /// new path keeps that work away from the files of the restarted node.
    pub(super) fn move_data(&mut self) {
        self.restarts += 1;
        let new = self.data.with_extension(self.restarts.to_string());
        if self.data.exists() {
            fs::rename(&self.data, &new)
                .unwrap_or_else(|error| panic!("cannot rename {}: {error}", self.data.display()));
        }
        self.data = new;
        // Until the rename, such work can open the shared log again, for example to delete a group. If the
        // lock stays, the start reports it.
        wait_until(|| !is_locked(&self.data));
    }

    fn settings(&self) -> Settings {
        let flags = [
            ("node_id", self.id.to_string()),
            ("address", self.address.to_string()),
            ("members", self.members.clone()),
            ("data", self.data.display().to_string()),
        ];
        let flags = flags.map(|(name, value)| (name.to_owned(), value)).into();
        let read = Sources { flags, ..Sources::default() }.read(DEFINITIONS).and_then(|mut values| {
            let settings = Settings::read(&mut values);
            // The test asks for a new cluster. As a flag, this would raise the notice `join_is_off`.
            // No proxy stands before a test, so it needs no certificates.
            values.finish().map(|()| Settings { join: false, insecure: true, ..settings })
        });
        read.unwrap_or_else(|error| panic!("the settings of node {} are invalid: {error}", self.id))
    }
}

impl<H> TestNode<H> {
    /// Drops all tasks of the node. Returns whether it has released its port and its directory.
    fn stop(&mut self) -> bool {
        let Some((system, thread)) = self.running.take() else { return true };
        system.stop();
        self.handle = None;
        wait_until(|| thread.is_finished() && ports::is_free(self.address) && !is_locked(&self.data))
    }
}

impl<H> Drop for TestNode<H> {
    fn drop(&mut self) {
        // A panic here would abort a test that is already failing.
        self.stop();
    }
}

/// Returns whether a log in the data directory is open. Its subdirectory depends on the kind of service.
fn is_locked(data: &Path) -> bool {
    fs::read_dir(data).into_iter().flatten().flatten().any(|entry| {
        matches!(RealDisk.lock_read_only(&Layout::of(&entry.path()).lock()), Ok(Lock::InUse { .. }))
    })
}

/// Returns `false` after [`TIMEOUT`].
fn wait_until(condition: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > TIMEOUT {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}
