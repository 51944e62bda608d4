//! The definition of each setting. If you add one, also read it in [`Settings::read`](super::Settings::read).

/// The definition of one setting.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// Name in the configuration file. For `node_id`, the environment variable is `RAFT_NODE_ID`, and the
    /// option is `--node-id`.
    pub name: &'static str,
    /// Default value, or empty if there is none.
    pub default: &'static str,
    /// Example for the reference file, if there is no default.
    pub example: &'static str,
    /// Whether a node needs this setting to start.
    pub required: bool,
    /// Help text.
    pub about: &'static str,
}

impl Definition {
    /// Defines a setting with a default.
    pub const fn new(name: &'static str, default: &'static str, about: &'static str) -> Definition {
        Definition { name, default, example: "", required: false, about }
    }

    /// Defines a setting that every node needs.
    pub const fn required(name: &'static str, example: &'static str, about: &'static str) -> Definition {
        Definition { name, default: "", example, required: true, about }
    }

    /// Defines a setting that can be missing.
    pub const fn optional(name: &'static str, example: &'static str, about: &'static str) -> Definition {
        Definition { name, default: "", example, required: false, about }
    }
}

/// The definitions of the settings that every program has, in the order of the reference file.
pub const DEFINITIONS: &[Definition] = &[
    Definition::new(
        "cluster_id",
        "1",
        "Id of the cluster, a number. Use the same id on all nodes of the cluster. Nodes with another\n\
         cluster id are rejected.",
    ),
    Definition::required(
        "node_id",
        "1",
        "Id of this node, a number from 1. It must be unique in the cluster, and must never change.",
    ),
    Definition::required(
        "data",
        "data/node1",
        "Data directory of this node. The node creates it if it is missing. Each node needs its own\n\
         directory.",
    ),
    Definition::new(
        "address",
        "127.0.0.1:7001",
        "Address on which the node listens for clients, as host:port.",
    ),
    Definition::optional(
        "peer_address",
        "127.0.0.1:8001",
        "Address on which the node listens for other nodes, as host:port. By default, the node\n\
         uses `address` for both clients and nodes.",
    ),
    Definition::new(
        "join",
        "false",
        "Join an existing cluster. The node waits until you add it with `raftctl member add`, and `members`\n\
         is not needed. Turn it on for all nodes once the cluster is healthy. Then a node that loses its\n\
         data never forms a second cluster.",
    ),
    Definition::required(
        "members",
        r#"["1=127.0.0.1:7001", "2=127.0.0.1:7002", "3=127.0.0.1:7003"]"#,
        "Initial members of the cluster, as id=host:port. Use the same list on all initial members. The\n\
         other nodes connect to these addresses. After the first start, the list only supplies addresses.\n\
         In an environment variable or an option, separate the members with commas or spaces.",
    ),
    Definition::optional(
        "restore",
        "orders.backup",
        "Backup from `raftctl backup save`. If the data directory is empty, the node starts a new cluster\n\
         with the data of this file. Use the same file, and a new `cluster_id`, on all initial members.\n\
         After that, this setting has no effect, so you can leave it on. A sharded node needs the file\n\
         until `raftctl health` succeeds.",
    ),
    Definition::new(
        "witness",
        "false",
        "Run as a witness, which votes and keeps the log, but has no state machine. Also list the node in\n\
         `witnesses`, or add it with `raftctl member add --witness`.",
    ),
    Definition::optional(
        "witnesses",
        r#"["3"]"#,
        "Ids of the initial members that are witnesses. Use the same list on all initial members.",
    ),
    Definition::optional(
        "priorities",
        r#"["1=5", "2=0"]"#,
        "Election priorities of the initial members, as id=priority. Use the same list on all initial\n\
         members. A priority is a number from 0 to 255, and 1 by default. The cluster prefers a leader\n\
         with a high priority. A node with priority 0 never becomes the leader.",
    ),
    Definition::optional(
        "client_addresses",
        r#"["1=127.0.0.1:7001", "2=127.0.0.1:7002", "3=127.0.0.1:7003"]"#,
        "Addresses for clients, as id=host:port. Set this if clients and nodes use different addresses.\n\
         If a client uses a host name that is not in this setting, in `members` or in `address`, its\n\
         requests are rejected with status 403. IP addresses and localhost always work.",
    ),
    Definition::optional(
        "certs",
        "certs/node-1",
        "Folder with the certificates of this node, from `raftctl certs new`. The node then encrypts all\n\
         connections, and accepts only nodes and clients with a certificate.",
    ),
    Definition::optional(
        "tokens",
        "tokens",
        "File with a line from `raftctl token new` for each token. Callers with one of these tokens need no\n\
         certificate. Without certificates, every caller then needs a token.",
    ),
    Definition::new(
        "insecure",
        "false",
        "Without certificates, a node can only listen on an address of its own machine, such as 127.0.0.1.\n\
         This setting allows every address. Everyone who can reach the node can then read and change all\n\
         data, and remove nodes. With `tokens`, clients need a token, but others can still pretend to be a\n\
         node.",
    ),
    Definition::new(
        "http_workers",
        "1",
        "Number of threads that serve HTTP, 1 to 256. Raft uses another thread.",
    ),
    Definition::new(
        "body_bytes_max",
        "2097152",
        "Maximum size of a request body, in bytes. Larger requests are rejected.",
    ),
    Definition::optional(
        "trace",
        "node1.trace",
        "File to which the node writes a trace: one line of JSON for each step of its Raft core. The file\n\
         grows without limit. By default, there is no trace.",
    ),
    Definition::new(
        "heartbeat_interval_ms",
        "50",
        "Time between heartbeats of a busy leader, in milliseconds. An idle leader sends a heartbeat every\n\
         election_timeout_min_ms / 3.",
    ),
    Definition::new(
        "election_timeout_min_ms",
        "300",
        "Shortest time without a leader before a node starts an election, in milliseconds. At least three\n\
         heartbeat intervals.",
    ),
    Definition::new(
        "election_timeout_max_ms",
        "600",
        "Longest time without a leader before a node starts an election, in milliseconds. Each node waits\n\
         for a random time between the minimum and the maximum.",
    ),
    Definition::new(
        "request_timeout_ms",
        "5000",
        "Timeout for writes and reads, in milliseconds. At least election_timeout_max_ms.",
    ),
    Definition::new(
        "shutdown_timeout_ms",
        "10000",
        "Timeout for the shutdown of the node, in milliseconds. If the disk or the state machine needs\n\
         longer, the process exits with code 75. After the node has stopped, the remaining responses and\n\
         streams get the same time, rounded down to whole seconds, but at least 2 seconds.",
    ),
    Definition::new(
        "drain_period_ms",
        "0",
        "How long the node keeps serving after SIGINT or SIGTERM while /readyz fails, in milliseconds. Set\n\
         it to more than your load balancer needs to take the node out of service.",
    ),
    Definition::new(
        "idle_timeout_ms",
        "620000",
        "How long the node keeps an idle client connection open, in milliseconds. Set it to more than the\n\
         idle timeout of your proxy. Otherwise, a request can cross the close, and fail.\n\
         A new connection must begin its first request within 5 seconds.",
    ),
    Definition::new(
        "lease_reads",
        "false",
        "Let the leader answer lease reads without contacting the other nodes. This is safe only if the\n\
         clocks of all nodes run at nearly the same speed. Use the same value, and the same\n\
         election_timeout_min_ms, on every node.",
    ),
    Definition::new(
        "clock_drift_percent_max",
        "10",
        "How much faster the clock of one node may run than the clock of another, in percent. The leader\n\
         shortens its lease by this percentage.",
    ),
    Definition::new("forward_writes", "true", "Forward writes from followers to the leader."),
    Definition::new(
        "version_max",
        "0",
        "The newest version of the application's commands that this node allows. While one node has a\n\
         limit, the whole cluster keeps to it, and you can return to the previous program. 0 means no\n\
         limit.",
    ),
    Definition::new(
        "append_entries_max",
        "4096",
        "Maximum number of entries in one AppendEntries message. At least 1.",
    ),
    Definition::new(
        "append_bytes_max",
        "1048576",
        "Maximum size of the entries in one AppendEntries message, in bytes. A larger entry is sent in a\n\
         message of its own.",
    ),
    Definition::new(
        "inflight_max",
        "256",
        "Maximum number of unacknowledged AppendEntries messages per follower. Also the maximum number of\n\
         batches that wait to be applied. At least 1.",
    ),
    Definition::new(
        "inflight_bytes_max",
        "16777216",
        "Maximum size of the unacknowledged entries per follower, in bytes. Also the maximum size of the\n\
         entries that wait to be applied. At least append_bytes_max.",
    ),
    Definition::new(
        "log_cache_bytes_max",
        "8388608",
        "Maximum size of the recent log entries in memory, in bytes.",
    ),
    Definition::new(
        "command_bytes_max",
        "2097152",
        "Maximum size of one command in the log, in bytes. At least 1. Above 60 MiB, all nodes need the\n\
         same value, as long as a log contains such a command. A shared log stores none above 768 MiB.",
    ),
    Definition::new(
        "promotion_lag_max",
        "1000",
        "A learner becomes a voter only if it is at most this many entries behind.",
    ),
    Definition::new(
        "pending_writes_max",
        "65536",
        "Maximum number of writes in progress on this node. Further writes are rejected.",
    ),
    Definition::new(
        "pending_write_bytes_max",
        "67108864",
        "Maximum size of the writes in progress on this node, in bytes. At least command_bytes_max.",
    ),
    Definition::new(
        "pending_reads_max",
        "65536",
        "Maximum number of reads in progress on this node. Further reads are rejected.",
    ),
    Definition::new("snapshot_entries", "100000", "Take a snapshot after this many log entries. At least 1."),
    Definition::new(
        "snapshot_bytes",
        "268435456",
        "Take a snapshot after this many bytes of log entries. At least 1.",
    ),
    Definition::new(
        "trailing_entries",
        "10000",
        "Number of entries to keep in the log after a snapshot, for followers that are slightly behind. \
         `snapshot_bytes` also limits their size.",
    ),
    Definition::new(
        "snapshot_chunk_bytes",
        "1048576",
        "Maximum size of the snapshot data in each message, in bytes. At least 1.",
    ),
    Definition::new(
        "snapshot_bytes_per_second",
        "0",
        "Maximum speed at which this node sends snapshots, in bytes per second. 0 means no limit.",
    ),
    Definition::new(
        "scrub_bytes_per_second",
        "4194304",
        "Maximum speed at which this node reads its files to find damage, in bytes per second. 0 turns the\n\
         scrub off.",
    ),
    Definition::new(
        "digest_interval_ms",
        "300000",
        "Time between two comparisons of the replicas' states. Use the same value on every node. 0 leaves\n\
         only `raftctl compare`.",
    ),
];
