//! The warnings that follow from the findings of the scrub, and from a full disk.

use std::collections::BTreeMap;

use crate::{
    actors::messages::Scrubbed,
    core::{Input, Raft},
    environment::storage::Findings,
    model::types::NodeId,
};

const NEXT_SNAPSHOT: &str = "the disk is almost full: the next snapshot may not fit, and without it the log \
    keeps growing; check `df -h`, and free some space or enlarge the volume";

/// The current problems of the storage.
#[derive(Default)]
pub(crate) struct StorageWarnings {
    texts: BTreeMap<Topic, String>,
    /// The free bytes and the size in the last report of the log.
    log_space: Option<(u64, u64)>,
    /// The last report of the snapshot storage, which can have a volume of its own.
    snapshot_space: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    LogFull,
    Unreadable,
    Scrub(Scrubbed),
    Database,
    NextSnapshot,
}

impl StorageWarnings {
    /// Records and logs the findings. Returns the inputs that let the core replace damaged data, and compact
    /// the log in time.
    pub(crate) fn update(
        &mut self,
        raft: &Raft,
        storage: Scrubbed,
        findings: Findings,
    ) -> impl Iterator<Item = Input> + use<> {
        let damage = findings.damage.as_ref().map(|_| match storage {
            Scrubbed::Log => Input::LogDamaged { through: findings.purge_through },
            Scrubbed::Snapshots => Input::SnapshotDamaged,
        });
        self.set(raft.id(), Topic::Scrub(storage), join(findings.damage.iter().chain(&findings.warning)));
        let (free_bytes, log_bytes) = (findings.free_bytes.unwrap_or(u64::MAX), findings.log_bytes);
        if let (Scrubbed::Snapshots, Some(needed)) = (storage, raft.snapshot_needs().next_snapshot_bytes) {
            self.set(raft.id(), Topic::NextSnapshot, (free_bytes < needed).then(|| NEXT_SNAPSHOT.to_owned()));
        }
        match storage {
            Scrubbed::Log => self.log_space = Some((free_bytes, log_bytes)),
            Scrubbed::Snapshots => self.snapshot_space = findings.free_bytes,
        }
        let is_news = storage == Scrubbed::Log || raft.snapshot_needs().has_database;
        let report = raft.space_report(self.log_space.unwrap_or((u64::MAX, 0)), self.snapshot_space);
        let size =
            (storage == Scrubbed::Log && raft.has_archive()).then_some(Input::LogSize { bytes: log_bytes });
        damage.into_iter().chain(report.filter(|_| is_news)).chain(size)
    }

    /// Records the error of a log that has no space, or its end.
    pub(crate) fn set_log_full(&mut self, node: NodeId, error: Option<String>) {
        let describe = |error: String| {
            format!(
                "the disk of node {node} is full, so it stores no new writes ({error}); free some space or \
                 enlarge the volume, and the node continues by itself"
            )
        };
        self.set(node, Topic::LogFull, error.map(describe));
    }

    /// Records the error of a read that has found damage, or that the damage is gone.
    pub(crate) fn set_unreadable(&mut self, node: NodeId, error: Option<&str>) {
        let describe = |error: &str| {
            format!(
                "node {node} replaces a damaged log entry with a snapshot; act only if this warning \
                 stays: {error}"
            )
        };
        self.set(node, Topic::Unreadable, error.map(describe));
    }

    pub(crate) fn set_database(&mut self, node: NodeId, warning: Option<String>) {
        self.set(node, Topic::Database, warning);
    }

    pub(crate) fn log_full(&self) -> Option<&String> {
        self.texts.get(&Topic::LogFull)
    }

    fn set(&mut self, node: NodeId, topic: Topic, warning: Option<String>) {
        match warning {
            Some(warning) if self.texts.get(&topic) != Some(&warning) => {
                tracing::warn!(%node, "{warning}");
                self.texts.insert(topic, warning);
            }
            None if self.texts.remove(&topic).is_some() && self.texts.is_empty() => {
                tracing::warn!(%node, "the problem with the storage is resolved");
            }
            _ => {}
        }
    }

    pub(crate) fn text(&self) -> Option<String> {
        join(self.texts.values())
    }
}

fn join<'a>(warnings: impl Iterator<Item = &'a String>) -> Option<String> {
    warnings.cloned().reduce(|all, next| format!("{all}; also, {next}"))
}
