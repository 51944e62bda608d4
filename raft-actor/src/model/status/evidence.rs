//! The input of the health model: what one process reports about itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use serde::{Deserialize, Serialize};

use super::Status;
use crate::model::types::{GroupId, LogIndex, NodeId, ShardId};

/// What one process reports about itself. See [`Health::of`](super::Health::of).
///
/// Every serde format can carry it between nodes of one release. Releases add fields, so send
/// [`Evidence::to_bytes`] in a format without field names, such as postcard or bincode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Evidence {
    /// The status of each Raft group that the process runs.
    pub groups: BTreeMap<GroupId, Status>,
    /// The process's copy of the shard map. `None` if the application is not sharded.
    pub layout: Option<ShardLayout>,
    /// Whether a view of one group has removed the others. This is public only for `raft-actor-admin`.
    #[doc(hidden)]
    #[serde(skip)]
    pub omits_groups: bool,
    /// Whether a sharded node has started without the files of any data group, and has no shard map yet.
    #[serde(default)]
    pub(crate) lacks_data_groups: bool,
    /// Whether a sharded node has the files of data groups, and has not tried to start all of them yet. This
    /// is public only for `raft-net-http`.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_starting_groups: bool,
    /// The shards of this process's groups that need a backup, because no group has them. This happens only
    /// after a group has lost committed entries.
    #[serde(default)]
    pub missing_shards: BTreeSet<ShardId>,
    /// The other shards of each group that its replica has not found, for example just after its start.
    #[serde(default)]
    pub(crate) unconfirmed_shards: BTreeMap<GroupId, BTreeSet<ShardId>>,
    /// Problems outside of Raft.
    pub alarms: Vec<Alarm>,
    /// Risks that an operator may have chosen, so the cluster stays healthy. Each has a name and a message,
    /// as an [`Alarm`] has.
    #[serde(default)]
    pub notices: BTreeMap<String, String>,
    /// The [`FRAMEWORK_VERSION`](crate::FRAMEWORK_VERSION) of the process. The routes for operators set it
    /// since 0.1.3.
    #[serde(default)]
    pub framework_version: Option<String>,
    /// The wall clock of the process, in milliseconds since 1970. This is public only for `raft-actor-admin`.
    #[doc(hidden)]
    #[serde(default)]
    pub unix_ms: Option<u64>,
    /// Identifies the executable of the process. This is public only for `raft-actor-admin`.
    #[doc(hidden)]
    #[serde(default)]
    pub build: Option<String>,
    /// The settings that need the same value on every node. This is public only for our other crates.
    #[doc(hidden)]
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// `None` unless the process [archives its log](crate::Config::log_archive).
    #[serde(default)]
    pub archive: Option<ArchiveStatus>,
}

/// What a node knows about the log archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// The earliest time from which the archive has no gap, in seconds since 1970. `None` unless the node has
    /// found a backup and all later files within six times `archive_interval`.
    pub start_seconds: Option<u64>,
    /// The latest time that this node has archived, in seconds since 1970.
    #[serde(default)]
    pub end_seconds: Option<u64>,
    /// Whether the newest backup or a later entry is missing.
    #[serde(default)]
    pub has_gap: bool,
    /// Whether the build has changed since the newest backup, so that a replay can need both builds.
    #[serde(default)]
    pub spans_builds: bool,
    /// The entry after which this node continues to archive.
    pub last_entry: LogIndex,
    /// The number of applied entries that this node has not archived yet.
    pub unsaved_entries: u64,
    /// How long the oldest of them has waited, in seconds.
    pub unsaved_seconds: u64,
}

impl Evidence {
    /// Encodes the evidence for a transport. Older and newer releases can decode it.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("JSON can encode the framework's own types")
    }

    /// Decodes the result of [`Evidence::to_bytes`].
    ///
    /// # Errors
    ///
    /// The bytes are no evidence.
    pub fn from_bytes(bytes: &[u8]) -> io::Result<Evidence> {
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Returns whether the process runs with [`Config::drill`](crate::Config::drill).
    pub fn is_drill(&self) -> bool {
        self.groups.values().any(|status| status.is_drill)
    }
}

impl From<Status> for Evidence {
    /// Returns the evidence of a process with a single Raft group.
    fn from(status: Status) -> Evidence {
        Evidence { groups: BTreeMap::from([(GroupId(0), status)]), ..Evidence::default() }
    }
}

/// The part of the [shard map](crate::shards::ShardMap) that says which groups must run where.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardLayout {
    /// The revision of the map.
    pub revision: u64,
    /// The members of each data group. Empty until the process has read the map.
    pub members: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// The shards that need each data group. A moving shard needs two.
    pub shards: BTreeMap<GroupId, BTreeSet<ShardId>>,
    /// The shards that await their data from a backup.
    #[serde(default)]
    pub awaiting_backup: BTreeSet<ShardId>,
    /// The next group of each moving shard.
    #[serde(default)]
    pub moving_to: BTreeMap<ShardId, GroupId>,
}

/// A problem that Raft can't see, such as a full store or an expiring certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Alarm {
    /// How the problem affects clients.
    pub impact: Impact,
    /// A constant name in snake case, such as `store_full`. Metrics use it as a label.
    pub name: String,
    /// Whole sentences that say what is wrong, and which command to run next.
    pub message: String,
}

impl Alarm {
    /// Creates an alarm.
    pub fn new(impact: Impact, name: &'static str, message: impl Into<String>) -> Alarm {
        Alarm { impact, name: name.to_owned(), message: message.into() }
    }
}

/// How an [`Alarm`] affects clients. Every alarm makes the cluster unhealthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Impact {
    /// Everything still works.
    Warning,
    /// The application rejects writes. The node stays ready, because reads work.
    NoWrites,
    /// The application rejects writes, and the node is not ready.
    NoService,
}
