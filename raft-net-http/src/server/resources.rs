//! What a node can run out of: the validity of its certificates, disk space, connections and recent backups.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use raft_actor::{
    internal::{Problem, ProblemKind, Problems, backups::Backups},
    status::ArchiveStatus,
};

use crate::{
    Endpoint, Tls,
    backups::init::InitSettings,
    common::{client_count::ClientCount, disk_reserve::disk_reserve, next_start::NextStart},
};

/// The certificates, the disk and the scheduled backups of a node, from [`Endpoint::resources`].
#[derive(Clone, Debug)]
pub struct Resources {
    tls: Arc<OnceLock<Tls>>,
    data: Arc<OnceLock<PathBuf>>,
    init: Arc<OnceLock<InitSettings>>,
    backups: Arc<OnceLock<Result<Backups, String>>>,
    clients: Arc<OnceLock<Arc<dyn ClientCount>>>,
    next_start: Arc<OnceLock<Vec<Arc<dyn NextStart>>>>,
    problems: Problems,
}

/// The state of the [`Resources`] at one moment.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ResourceLevels {
    /// When the certificate of the node or its CA expires, whichever is first. `None` without TLS.
    pub certificate_expiry: Option<SystemTime>,
    /// The free bytes and the size of the fullest file system in the data directory, if they are known.
    pub disk_bytes: Option<(u64, u64)>,
    /// The number of client connections, and their limit. `None` in a server of the application.
    #[doc(hidden)]
    pub client_connections: Option<(u64, u64)>,
    /// When the newest scheduled backup that this node has saved or found began.
    pub last_backup: Option<SystemTime>,
    /// `None` unless the node archives its log.
    pub archive: Option<ArchiveStatus>,
    /// An alarm for each resource that runs out, and all other problems that the server knows.
    pub problems: Vec<Problem>,
}

impl Endpoint {
    /// Returns the resources of this node. They include those that [`run()`](crate::run()) sets later.
    #[doc(hidden)]
    pub fn resources(&self) -> Resources {
        Resources {
            tls: self.tls.clone(),
            data: self.data.clone(),
            init: self.init.clone(),
            backups: self.backups.clone(),
            clients: self.clients.clone(),
            next_start: self.next_start.clone(),
            problems: self.problems.clone(),
        }
    }

    /// Reports a likely mistake that a correct program can also make: once in the log, and as a notice in the
    /// status. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn warn(&self, kind: ProblemKind, message: &str) {
        if self.problems.raise(kind.with(message)) {
            tracing::warn!(notice = kind.name(), "{message}");
        }
    }

    /// Shows a notice only in the status, or removes it. This is public only for our other crates.
    #[doc(hidden)]
    pub fn set_notice(&self, kind: ProblemKind, message: Option<&str>) {
        match message {
            Some(message) => self.problems.replace(kind.with(message)),
            None => self.problems.clear(kind),
        }
    }
}

impl Resources {
    /// Returns the data directory, if it is known. This is public only for the admin routes.
    #[doc(hidden)]
    pub fn data(&self) -> Option<&Path> {
        self.data.get().map(PathBuf::as_path)
    }

    /// Returns `None` unless the server has `Settings`. This is public only for the admin routes.
    #[doc(hidden)]
    pub fn init_settings(&self) -> Option<&InitSettings> {
        self.init.get()
    }

    /// This is public only for the admin routes.
    #[doc(hidden)]
    pub fn archive(&self) -> Option<ArchiveStatus> {
        self.backups()?.archive()
    }

    fn backups(&self) -> Option<&Backups> {
        self.backups.get()?.as_ref().ok()
    }

    /// Measures the resources. This blocks while the file system does not respond.
    pub fn measure(&self) -> ResourceLevels {
        let expiry = self.tls.get().map(Tls::expiry);
        let disk = self.data.get().and_then(|data| fullest_disk(data));
        let mut problems = self.problems.current();
        problems.extend(expiry.and_then(|expiry| expiry.alarm(SystemTime::now())));
        problems.extend(self.tls.get().and_then(Tls::public_alarm));
        problems.extend(disk.as_ref().and_then(|(volume, bytes)| disk_alarm(volume, *bytes)));
        match self.backups.get() {
            Some(Ok(backups)) => problems.extend(backups.problems()),
            Some(Err(error)) => problems.push(ProblemKind::BackupOverdue.with(error)),
            None => {}
        }
        let full = self.clients.get().and_then(|clients| clients.notice());
        problems.extend(full.map(|message| ProblemKind::ConnectionsFull.with(message)));
        let error = self.tls.get().and_then(Tls::file_error);
        let mut obstacles = Vec::from_iter(error.map(|it| format!("the certificates are unusable: {it}")));
        for outlook in self.next_start.get().into_iter().flatten().map(|it| it.outlook()) {
            obstacles.extend(outlook.obstacles);
            problems.extend(outlook.notices);
        }
        problems.extend(restart_alarm(&obstacles));
        ResourceLevels {
            certificate_expiry: expiry.map(|expiry| expiry.certificate.min(expiry.authority)),
            disk_bytes: disk.map(|(_, bytes)| bytes),
            client_connections: self.clients.get().map(|clients| clients.count()),
            last_backup: self.backups().and_then(Backups::newest).map(|it| SystemTime::UNIX_EPOCH + it),
            archive: self.archive(),
            problems,
        }
    }
}

/// Returns the directory in `data` whose file system has the least room above its reserve, with the free
/// bytes and the size. Each of the node's directories can be a volume.
fn fullest_disk(data: &Path) -> Option<(String, (u64, u64))> {
    let names =
        fs::read_dir(data).into_iter().flatten().filter_map(|it| it.ok()?.file_name().into_string().ok());
    let groups = names.filter(|name| name.strip_prefix("group").is_some_and(|id| id.parse::<u32>().is_ok()));
    let volumes =
        ["", "raft", "raft/log", "snapshots", "store", "wal"].map(str::to_owned).into_iter().chain(groups);
    let mut devices = BTreeSet::new();
    let disks = volumes.filter_map(|volume| {
        // The storage itself reports a directory that is gone.
        devices.insert(fs::metadata(data.join(&volume)).ok()?.dev()).then_some(())?;
        let disk = rustix::fs::statvfs(data.join(&volume)).ok()?;
        let [free, size] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Some((volume, (free, size)))
    });
    let room = |(free, size): (u64, u64)| (size == 0, i128::from(free) - i128::from(disk_reserve(size)));
    disks.min_by_key(|(_, bytes)| room(*bytes))
}

fn restart_alarm(obstacles: &[String]) -> Option<Problem> {
    (!obstacles.is_empty()).then(|| {
        ProblemKind::RestartWouldFail.with(format!(
            "A restart would fail: {}. Correct this before you stop the node.",
            obstacles.join("; ")
        ))
    })
}

fn disk_alarm(volume: &str, (free, size): (u64, u64)) -> Option<Problem> {
    let place = if volume.is_empty() { String::new() } else { format!(" of the directory `{volume}`") };
    (free < disk_reserve(size)).then(|| {
        let message = format!(
            "The disk{place} has only {} MiB free, and the node stores no writes when it is full. Free \
             space or enlarge the volume.",
            free >> 20
        );
        ProblemKind::DiskAlmostFull.with(message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_almost_full_below_a_tenth_and_below_a_gibibyte() {
        for (free, size, is_low) in
            [(9, 100, true), (11, 100, false), (1000, 99_000, true), (2000, 99_000, false)]
        {
            assert_eq!(disk_alarm("", (free << 20, size << 20)).is_some(), is_low, "{free} of {size} MiB");
        }
    }
}
