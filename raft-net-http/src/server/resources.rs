//! What a node can run out of: the validity of its certificates, disk space, connections and recent backups.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use parking_lot::Mutex;
use raft_actor::{
    internal::ProblemKind,
    internal::backups::Backups,
    status::{Alarm, ArchiveStatus},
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
    drill_alarm: Arc<OnceLock<Alarm>>,
    next_start: Arc<OnceLock<Vec<Arc<dyn NextStart>>>>,
    /// The messages of [`Endpoint::warn`], by name.
    notices: Arc<Mutex<BTreeMap<String, String>>>,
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
    /// A warning for each resource that runs out.
    pub alarms: Vec<Alarm>,
    /// See [`Evidence::notices`](raft_actor::status::Evidence::notices).
    pub notices: BTreeMap<String, String>,
}

impl Endpoint {
    /// Returns the resources of this node. They include those that [`run()`](crate::run()) sets later.
    #[doc(hidden)]
    pub fn resources(&self) -> Resources {
        let (tls, data, next_start) = (self.tls.clone(), self.data.clone(), self.next_start.clone());
        let (init, backups, notices) = (self.init.clone(), self.backups.clone(), self.notices.clone());
        let (clients, drill_alarm) = (self.clients.clone(), self.drill_alarm.clone());
        Resources { tls, data, init, next_start, backups, clients, drill_alarm, notices }
    }

    /// Reports a likely mistake that a correct program can also make: once in the log, and as a notice in the
    /// status. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn warn(&self, kind: ProblemKind, message: &str) {
        let mut notices = self.notices.lock();
        if !notices.contains_key(kind.name()) {
            notices.insert(kind.name().to_owned(), message.to_owned());
            tracing::warn!(notice = kind.name(), "{message}");
        }
    }

    /// Shows a notice only in the status, or removes it. This is public only for our other crates.
    #[doc(hidden)]
    pub fn set_notice(&self, kind: ProblemKind, message: Option<&str>) {
        let mut notices = self.notices.lock();
        notices.remove(kind.name());
        notices.extend(message.map(|message| (kind.name().to_owned(), message.to_owned())));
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
        let disk_bytes = disk.as_ref().map(|(_, bytes)| *bytes);
        let expiring = expiry.and_then(|expiry| expiry.alarm(SystemTime::now()));
        let mut notices = self.notices.lock().clone();
        let of_backups = self.backups().into_iter().flat_map(Backups::notices);
        notices.extend(of_backups.map(|(kind, text)| (kind.name().to_owned(), text)));
        let full = self.clients.get().and_then(|clients| clients.notice());
        notices.extend(full.map(|message| (ProblemKind::ConnectionsFull.name().to_owned(), message)));
        let error = self.tls.get().and_then(Tls::file_error);
        let mut obstacles = Vec::from_iter(error.map(|it| format!("the certificates are unusable: {it}")));
        for outlook in self.next_start.get().into_iter().flatten().map(|it| it.outlook()) {
            obstacles.extend(outlook.obstacles);
            notices.extend(outlook.notices.into_iter().map(|(kind, text)| (kind.name().to_owned(), text)));
        }
        ResourceLevels {
            certificate_expiry: expiry.map(|expiry| expiry.certificate.min(expiry.authority)),
            disk_bytes,
            client_connections: self.clients.get().map(|clients| clients.count()),
            last_backup: self.backups().and_then(Backups::newest).map(|it| SystemTime::UNIX_EPOCH + it),
            archive: self.archive(),
            alarms: [
                expiring,
                restart_alarm(&obstacles),
                self.tls.get().and_then(Tls::public_alarm),
                disk.and_then(|(volume, bytes)| disk_alarm(&volume, bytes)),
                self.backups.get().and_then(|it| Some(ProblemKind::BackupOverdue.alarm(it.clone().err()?))),
                self.drill_alarm.get().cloned(),
            ]
            .into_iter()
            .flatten()
            .chain(self.backups().into_iter().flat_map(Backups::alarms))
            .collect(),
            notices,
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

fn restart_alarm(obstacles: &[String]) -> Option<Alarm> {
    (!obstacles.is_empty()).then(|| {
        ProblemKind::RestartWouldFail.alarm(format!(
            "A restart would fail: {}. Correct this before you stop the node.",
            obstacles.join("; ")
        ))
    })
}

fn disk_alarm(volume: &str, (free, size): (u64, u64)) -> Option<Alarm> {
    let place = if volume.is_empty() { String::new() } else { format!(" of the directory `{volume}`") };
    (free < disk_reserve(size)).then(|| {
        let message = format!(
            "The disk{place} has only {} MiB free, and the node stores no writes when it is full. Free \
             space or enlarge the volume.",
            free >> 20
        );
        ProblemKind::DiskAlmostFull.alarm(message)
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
