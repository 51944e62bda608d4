//! The settings of a node, as plain data. This crate reads neither files nor environment variables.
//! [`Config`] implements `Deserialize`, so your program can read it from a file.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};

/// The settings of a node. The defaults suit machines in one data center.
///
/// The type is `non_exhaustive`, so start with `Config::default()` and change fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Config {
    /// Time between two heartbeats of a busy leader. At most a third of `election_timeout_min`. An idle
    /// leader sends a heartbeat every `election_timeout_min / 3`. Default: 50 ms.
    pub heartbeat_interval: Duration,
    /// Shortest time without a leader before a node starts an election. Default: 300 ms.
    pub election_timeout_min: Duration,
    /// Longest time without a leader before a node starts an election. Each node waits for a random time
    /// between `election_timeout_min` and this value. Default: 600 ms.
    pub election_timeout_max: Duration,
    /// Maximum number of entries in one AppendEntries message. At least 1. Default: 4,096.
    pub append_entries_max: u64,
    /// Maximum size of the entries in one AppendEntries message, in bytes. At least 1. A single larger entry
    /// is still sent. Default: 1 MiB.
    pub append_bytes_max: u64,
    /// Maximum number of unacknowledged AppendEntries messages per follower. This is also the maximum number
    /// of batches that wait for the state machine. At least 1. Default: 256.
    pub inflight_max: u64,
    /// Maximum size of the unacknowledged entries per follower, in bytes. This is also the maximum size of
    /// the entries that wait for the state machine. At least `append_bytes_max`. Default: 16 MiB.
    pub inflight_bytes_max: u64,
    /// Maximum size of the recent entries that a node keeps in memory, in bytes. Default: 8 MiB.
    pub log_cache_bytes_max: u64,
    /// Maximum size of one encoded command, in bytes. With its changed rows, the entry of a store can have
    /// four times as much. At least 1. Use the same value on every node. Default: 2 MiB.
    pub command_bytes_max: u64,
    /// Maximum number of writes in progress on a node, including those that other nodes forward to it.
    /// Further writes fail with `Overloaded`. At least 1. Values above 16,777,215 have no effect. Default:
    /// 65,536.
    pub pending_writes_max: u64,
    /// Maximum size of the writes in progress on a node, in bytes, including those that other nodes forward
    /// to it. At least `command_bytes_max`. Values above 1 TiB have no effect. Default: 64 MiB.
    pub pending_write_bytes_max: u64,
    /// Maximum number of reads in progress on a node. Further reads fail with `Overloaded`. The same limit
    /// applies to calls of `Node::wait_for`, which are counted separately. At least 1. Values above
    /// 16,777,215 have no effect. Default: 65,536.
    pub pending_reads_max: u64,
    /// A learner becomes a voter only if it is at most this many entries behind. Default: 1,000.
    pub promotion_lag_max: u64,
    /// Let the leader answer `Consistency::Lease` without contacting the other nodes. This is safe only if
    /// the clocks of all nodes run at nearly the same speed. Use the same value, and the same
    /// `election_timeout_min`, on every node. Default: false.
    pub lease_reads: bool,
    /// How much faster one node's clock may run than another's, in percent. A higher value makes the leases
    /// shorter. Default: 10.
    pub clock_drift_percent_max: u64,
    /// Forward writes from followers to the leader. If this is false, writes on followers fail with
    /// `NotLeader`. Default: true.
    pub forward_writes: bool,
    /// The newest version of the application's commands that this node allows. While one node has a limit,
    /// the whole cluster keeps to it, and you can return to the previous build. A store of release 0.2.0
    /// also keeps logging commands. 0 means no limit. Default: 0.
    pub version_max: u32,
    /// Apply commands and run reads on the thread that sends heartbeats, instead of a worker thread. This is
    /// faster if every command and every read takes far less than a millisecond. Otherwise, the leader can
    /// lose its leadership. The node neither detects nor times out a command or read that hangs.
    /// Default: false.
    pub apply_inline: bool,
    /// Fail a command on which `apply` panics, instead of stopping the node. This needs a state machine with
    /// snapshots, or the store of `raft-service`. Use the same value on every node. `None` means true in a
    /// `Service`, and false in any other node. Default: None.
    pub skip_panics: Option<bool>,
    /// The id of a build that may change acknowledged results: it applies the log without checking what other
    /// builds have recorded. Every other build ignores this. Default: None.
    pub accept_build: Option<String>,
    /// Timeout of a write or a read. At least `election_timeout_max`. A leader transfers leadership if its
    /// state machine makes no progress for this time. With `skip_panics`, a read on a follower gets this
    /// time again once the leader has applied its entries. Default: 5 s.
    pub request_timeout: Duration,
    /// Maximum time that a shutdown waits for the disk and the state machine. The server of `raft-net-http`
    /// then gives the remaining responses and streams the same time, rounded down to whole seconds, but at
    /// least 2 s. Default: 10 s.
    pub shutdown_timeout: Duration,
    /// How long the server of `raft-net-http` keeps serving after SIGINT or SIGTERM, while `/readyz` fails.
    /// The node itself ignores this. The server gets it only from `Settings` or `Listen::with_config`, not
    /// from the builder of the node. Default: 0 ns.
    pub drain_period: Duration,
    /// How long the server of `raft-net-http` keeps an idle client connection open. The node itself ignores
    /// this. The server gets it only from `Settings` or `Listen::with_config`, not from the builder of the
    /// node. Default: 620 s.
    pub idle_timeout: Duration,
    /// Let the routes of `raft-net-http` accept requests with several writes or queries. Turn it off if a
    /// proxy or middleware checks, limits or logs each call. Default: true.
    pub client_batches: bool,
    /// In a `Service`, large requests wait while the decoded values of others need this much memory. With 0,
    /// none waits. Default: 64 MiB.
    pub upload_bytes_max: usize,
    /// Let the servers of `raft-net-http` tell systemd when the node has started. Turn it off if the program
    /// does that itself. Default: true.
    pub notify_systemd: bool,
    /// Whether a backup of shards holds all deliveries, so that a restore keeps the events between shards.
    /// Turn it off only if no outbox writes to a shard. Default: true.
    pub backup_holds_outboxes: bool,
    /// Number of applied entries after which a node takes a snapshot. At least 1. If the last snapshot is
    /// larger than 1 MiB, the node also waits until the log has grown by the size of that snapshot. Default:
    /// 100,000.
    pub snapshot_entries: u64,
    /// Total size of the applied entries after which a node takes a snapshot, in bytes. At least 1. If the
    /// last snapshot is large, the node waits longer, as with `snapshot_entries`. Default: 256 MiB.
    pub snapshot_bytes: u64,
    /// Number of entries that stay in the log although a snapshot covers them. The leader sends them to
    /// followers that are slightly behind. Fewer stay if they are larger than `snapshot_bytes`, or if the
    /// disk is short of space. Default: 10,000.
    pub trailing_entries: u64,
    /// Maximum size of the snapshot data in one message, in bytes. At least 1. Default: 1 MiB.
    pub snapshot_chunk_bytes: u64,
    /// Maximum number of snapshot bytes that a node sends per second. The groups of a process share this
    /// rate. 0 means no limit. Default: 0.
    pub snapshot_bytes_per_second: u64,
    /// Maximum number of bytes per second that the background scrub reads to find damaged files. The groups
    /// of a process share this rate. 0 turns the scrub off. Default: 4 MiB.
    pub scrub_bytes_per_second: u64,
    /// Time between two comparisons of the replicas' states, if the state machine has a digest. Use the same
    /// value on every node. 0 leaves only the comparisons on request. Default: 300 s.
    pub digest_interval: Duration,
    /// A snapshot, backup or digest that serializes more than this while commands wait runs in turns, and the
    /// leader transfers leadership for it. 0 turns this off. Default: 16 MiB.
    pub large_state_bytes: u64,
    /// Let the leader transfer leadership for its turn while a leader task of the application runs. The
    /// task then restarts as often as every minute. Otherwise, that leader pauses for its housekeeping.
    /// Default: false.
    pub interrupt_leader_tasks: bool,
    /// Give a member that returns with an empty disk its data and its role back, accept new nodes as
    /// learners, and record new addresses. A `Service` also repairs damaged files when it starts. Use the
    /// same value on every node. Default: true.
    pub self_repair: bool,
    /// The wanted number of voters, until `raftctl resize` records another one. The leader promotes spares to
    /// reach it, and to replace voters that die or stop. A spare is a learner with a priority above 0. This
    /// needs `self_repair`. With several groups, it applies to group 0, and with shards, a node without data
    /// takes over the data groups. Use the same value on every node. 0 turns this off. Default: 0.
    pub voters: u64,
    /// How long a node must make no progress before a spare replaces it. Time without a quorum does
    /// not count. A node that returns later gets its place back. At least `election_timeout_max`. Default:
    /// 600 s.
    pub voter_timeout: Duration,
    /// Where the server of `raft-net-http` saves scheduled backups: a directory, or `s3://bucket/path` with
    /// its feature `s3`. The node itself ignores this. The server gets it only from `Settings` or
    /// `Listen::with_config`. Default: None.
    pub backup_to: Option<String>,
    /// Time between two scheduled backups, in whole seconds. Use the same value on every node. Default:
    /// 86,400 s.
    pub backup_interval: Duration,
    /// Number of intervals whose scheduled backups stay. At least 1. Default: 7.
    pub backup_keep: u64,
    /// Let the server of `raft-net-http` also save the log in `backup_to`, so that `replay` can return to any
    /// moment since the oldest backup. Nodes with several groups or shards ignore this. Use the same value on
    /// every node. Default: true.
    pub log_archive: bool,
    /// How long an applied entry waits before the node saves it in the log archive, in whole seconds.
    /// Default: 50 s.
    pub archive_interval: Duration,
    /// Run as a copy of a cluster, for example to try a backup. The node delivers no outbox, runs no leader
    /// task, and saves no scheduled backup. It ignores `self_repair` and `voters`, so that it joins no other
    /// cluster. Use the same value on every node. Default: false.
    pub drill: bool,
    /// How long the cluster remembers an idempotency key, from 1 s to 90 days. Only the time with a leader
    /// counts. `None` means an hour. Default: None.
    pub idempotency_key_lifetime: Option<Duration>,
    /// Maximum number of idempotency keys. Writes with further keys are refused, and the last eighth is kept
    /// for users with few keys. At least 1. With shards, the limit applies to each shard. `None` means 32
    /// million with the store, and otherwise four million, which shards divide down to 572,000 each.
    /// Default: None.
    pub idempotency_keys_max: Option<u64>,
    /// The same limit for the keys of one user. `None` means no limit. Default: None.
    pub idempotency_user_keys_max: Option<u64>,
    /// With shards, the same limit for the keys of all shards on a node. Its data groups get equal shares.
    /// `None` means eight million. Default: None.
    pub idempotency_node_keys_max: Option<u64>,
    /// The directory with a certificate of a public CA, which the server of `raft-net-http` presents to
    /// callers that ask for one of its names. The node itself ignores this. The server gets it only from
    /// `Settings`. Default: None.
    pub public_certs: Option<PathBuf>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            heartbeat_interval: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(600),
            append_entries_max: 4096,
            append_bytes_max: 1 << 20,
            inflight_max: 256,
            inflight_bytes_max: 16 << 20,
            log_cache_bytes_max: 8 << 20,
            command_bytes_max: 2 << 20,
            pending_writes_max: 65_536,
            pending_write_bytes_max: 64 << 20,
            pending_reads_max: 65_536,
            promotion_lag_max: 1000,
            lease_reads: false,
            clock_drift_percent_max: 10,
            forward_writes: true,
            version_max: 0,
            apply_inline: false,
            skip_panics: None,
            accept_build: None,
            request_timeout: Duration::from_secs(5),
            shutdown_timeout: Duration::from_secs(10),
            drain_period: Duration::ZERO,
            client_batches: true,
            upload_bytes_max: 64 << 20,
            notify_systemd: true,
            backup_holds_outboxes: true,
            idle_timeout: Duration::from_secs(620),
            snapshot_entries: 100_000,
            snapshot_bytes: 256 << 20,
            trailing_entries: 10_000,
            snapshot_chunk_bytes: 1 << 20,
            snapshot_bytes_per_second: 0,
            scrub_bytes_per_second: 4 << 20,
            digest_interval: Duration::from_secs(300),
            large_state_bytes: 16 << 20,
            interrupt_leader_tasks: false,
            self_repair: true,
            voters: 0,
            voter_timeout: Duration::from_secs(600),
            backup_to: None,
            backup_interval: Duration::from_secs(86_400),
            backup_keep: 7,
            log_archive: true,
            archive_interval: Duration::from_secs(50),
            drill: false,
            idempotency_key_lifetime: None,
            idempotency_keys_max: None,
            idempotency_user_keys_max: None,
            idempotency_node_keys_max: None,
            public_certs: None,
        }
    }
}

/// Why a configuration is invalid. The error lists every problem.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the configuration is invalid: {}", .problems.join("; "))]
pub struct ConfigError {
    /// One sentence per problem, with the name of the setting.
    pub problems: Vec<String>,
}

impl Config {
    /// This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn key_lifetime(&self) -> Duration {
        self.idempotency_key_lifetime.unwrap_or(Duration::from_secs(3600))
    }

    /// With `self_repair`, a drill would prefer a running cluster to its backup. This is public only for
    /// `raft-net-http`.
    #[doc(hidden)]
    pub fn isolating_drill(self) -> Config {
        if self.drill { Config { self_repair: false, voters: 0, ..self } } else { self }
    }

    /// Returns the settings that need the same value on every node, unless they have no effect. This is
    /// public only for the admin routes.
    #[doc(hidden)]
    pub fn common_settings(&self) -> BTreeMap<String, String> {
        let (saves, seconds) = (self.backup_to.is_some(), |it: Duration| format!("{}s", it.as_secs()));
        let all: [(&str, bool, String); 11] = [
            ("self_repair", true, self.self_repair.to_string()),
            ("voters", true, self.voters.to_string()),
            ("lease_reads", true, self.lease_reads.to_string()),
            ("election_timeout_min_ms", self.lease_reads, self.election_timeout_min.as_millis().to_string()),
            ("skip_panics", true, self.skips_panics().to_string()),
            ("command_bytes_max", true, self.command_bytes_max.to_string()),
            ("digest_interval_ms", true, self.digest_interval.as_millis().to_string()),
            ("log_archive", saves, self.log_archive.to_string()),
            ("backup_interval", saves, seconds(self.backup_interval)),
            ("backup_keep", saves, self.backup_keep.to_string()),
            ("backup_holds_outboxes", saves, self.backup_holds_outboxes.to_string()),
        ];
        all.into_iter().filter(|it| it.1).map(|(name, _, value)| (name.to_owned(), value)).collect()
    }

    /// This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub fn archives_log(&self) -> bool {
        self.log_archive && self.backup_to.is_some() && !self.drill
    }

    /// Returns the maximum size of an entry of a store, which has the rows that its command has changed. This
    /// is public only for our other crates.
    #[doc(hidden)]
    pub fn entry_bytes_max(&self) -> u64 {
        self.command_bytes_max.saturating_mul(4)
    }

    pub(crate) fn skips_panics(&self) -> bool {
        self.skip_panics == Some(true)
    }

    /// How long a shutdown waits for the state machine to apply committed writes, before it transfers
    /// leadership. This time is a part of `shutdown_timeout`.
    pub(crate) fn final_apply_timeout(&self) -> Duration {
        (self.request_timeout / 2).min(self.shutdown_timeout).max(self.election_timeout_max)
    }

    /// How long a shutdown waits until a spare has the vote of this node. This allows for an election and for
    /// another membership change.
    pub(crate) fn stand_in_timeout(&self) -> Duration {
        if self.voters == 0 { Duration::ZERO } else { self.election_timeout_max.saturating_mul(5) }
    }

    /// Checks the settings.
    ///
    /// # Errors
    ///
    /// A [`ConfigError`] that lists every problem.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        let mut rule = |holds: bool, sentence: &str| {
            if !holds {
                problems.push(sentence.to_owned());
            }
        };
        rule(!self.heartbeat_interval.is_zero(), "heartbeat_interval must be more than zero");
        rule(
            self.heartbeat_interval.saturating_mul(3) <= self.election_timeout_min,
            "heartbeat_interval must be at most a third of election_timeout_min",
        );
        rule(
            self.election_timeout_min < self.election_timeout_max,
            "election_timeout_min must be less than election_timeout_max, or elections collide",
        );
        rule(self.append_entries_max > 0, "append_entries_max must be at least 1");
        rule(self.append_bytes_max > 0, "append_bytes_max must be at least 1");
        rule(self.inflight_max > 0, "inflight_max must be at least 1");
        rule(
            self.inflight_bytes_max >= self.append_bytes_max,
            "inflight_bytes_max must be at least append_bytes_max",
        );
        rule(self.command_bytes_max > 0, "command_bytes_max must be at least 1");
        rule(self.pending_writes_max > 0, "pending_writes_max must be at least 1");
        rule(
            self.pending_write_bytes_max >= self.command_bytes_max,
            "pending_write_bytes_max must be at least command_bytes_max",
        );
        rule(self.pending_reads_max > 0, "pending_reads_max must be at least 1");
        rule(
            self.request_timeout >= self.election_timeout_max,
            "request_timeout must be at least election_timeout_max",
        );
        rule(self.snapshot_entries > 0, "snapshot_entries must be at least 1");
        rule(self.snapshot_bytes > 0, "snapshot_bytes must be at least 1");
        rule(self.snapshot_chunk_bytes > 0, "snapshot_chunk_bytes must be at least 1");
        rule(self.voters == 0 || self.self_repair, "voters needs self_repair");
        rule(
            self.voters == 0 || self.voter_timeout >= self.election_timeout_max,
            "voter_timeout must be at least election_timeout_max",
        );
        let is_id = |it: &String| it.len() == 8 && it.bytes().all(|it| it.is_ascii_hexdigit());
        rule(
            self.accept_build.as_ref().is_none_or(is_id),
            "accept_build must be the id of a build, which has eight hexadecimal digits",
        );
        self.check_backups(&mut rule);
        self.check_keys(&mut rule);
        if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
    }

    fn check_backups(&self, rule: &mut dyn FnMut(bool, &str)) {
        let is_whole = |interval: Duration| interval.as_secs() > 0 && interval.subsec_nanos() == 0;
        rule(
            is_whole(self.backup_interval),
            "backup_interval must be a whole number of seconds, and at least one",
        );
        rule(self.backup_keep > 0, "backup_keep must be at least 1");
        rule(
            is_whole(self.archive_interval),
            "archive_interval must be a whole number of seconds, and at least one",
        );
    }

    fn check_keys(&self, rule: &mut dyn FnMut(bool, &str)) {
        rule(
            self.idempotency_key_lifetime.is_none_or(|it| (1..=90 * 86_400).contains(&it.as_secs())),
            "idempotency_key_lifetime must be from one second to 90 days",
        );
        rule(self.idempotency_keys_max != Some(0), "idempotency_keys_max must be at least 1");
        rule(self.idempotency_user_keys_max != Some(0), "idempotency_user_keys_max must be at least 1");
        rule(self.idempotency_node_keys_max != Some(0), "idempotency_node_keys_max must be at least 1");
    }
}
