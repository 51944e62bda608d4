//! The table of all settings. The flags, the variables, the keys of the file and the help texts come from it.

use std::{
    collections::BTreeMap,
    fmt::Display,
    path::{Path, PathBuf},
    thread::available_parallelism,
    time::Duration,
};

use raft_actor::{
    config::Config,
    types::{ClusterId, NodeId},
};
use raft_actor_protocol::{parse_bool, parse_duration, parse_integer, parse_list};

use super::{
    Definition, Settings, Values,
    backups::{read_destination, read_location},
    check::has_log,
};
use crate::{Tls, Tokens};

/// More threads would only compete for the processors, and the operating system may refuse to start them.
const HTTP_WORKERS_MAX: usize = 256;

/// No cluster needs more, and a list of ids such as `1,100` reads as one larger number.
const VOTERS_MAX: u64 = 999;

/// A container without a CPU limit sees all cores of its host.
const AUTO_WORKERS_MAX: usize = 8;

/// Returns the row of the table that equals this definition, apart from the default.
pub(super) fn original(definition: &Definition) -> Option<&'static Definition> {
    DEFINITIONS.iter().find(|row| (row.name, row.about) == (definition.name, definition.about))
}

pub(super) fn is_ours(definition: &Definition) -> bool {
    original(definition).is_some()
}

/// Refuses a name of the framework, because the node would take the value, and the program would get none.
pub(super) fn assert_distinct(definitions: &[Definition]) {
    for Definition { name, .. } in definitions.iter().filter(|it| !is_ours(it)) {
        assert!(
            !definitions.iter().any(|it| it.name == *name && is_ours(it)),
            "the framework uses the name `{name}`; give the program's setting another one"
        );
    }
}

/// Returns the last definition of each name.
pub(super) fn in_effect(definitions: &[Definition]) -> impl Iterator<Item = &Definition> {
    let is_last = |(index, it): &(usize, &Definition)| {
        definitions[index + 1..].iter().all(|later| later.name != it.name)
    };
    definitions.iter().enumerate().filter(is_last).map(|(_, definition)| definition)
}

/// Each row is `constructor(name, default or example) => field: value, help;`, with a constructor of
/// [`Definition`]. A row of `Settings` can use the fields of earlier rows.
///
/// A new field of `Settings` would break programs that build this struct, so add new settings to `Config`.
macro_rules! table {
    (
        |$values:ident, $name:ident|
        [Settings] $($new:ident($key:expr, $sample:expr) => $field:ident: $value:expr, $help:expr;)*
        [Config] $($make:ident($raft_key:expr, $default:expr) => $raft_field:ident: $raft:expr, $about:expr;)*
    ) => {
        /// The definitions of the settings that every program has, in the order of the reference file.
        pub const DEFINITIONS: &[Definition] = &[
            $(Definition::$new($key, $sample, $help),)*
            $(Definition::$make($raft_key, $default, $about),)*
        ];

        /// Reads the rows of `Settings`, and leaves the defaults in its field `raft`.
        pub(super) fn read_node($values: &mut Values) -> Settings {
            $(let $name = $key; let $field = $value;)*
            Settings { $($field,)* raft: Config::default() }
        }

        /// Reads the rows of `Config`.
        pub(super) fn read_config($values: &mut Values) -> Config {
            let mut config = Config::default();
            $(let $name = $raft_key; config.$raft_field = $raft;)*
            config
        }
    };
}

table! {
    |values, name|

    [Settings]
    new("cluster_id", "1") => cluster_id: ClusterId(values.number(name, 0)),
        "Id of the cluster, a number. Use the same id on all nodes of the cluster. Nodes with another\n\
         cluster id are rejected.";
    required("node_id", "1") => node_id: NodeId(values.number(name, 1)),
        "Id of this node, a number from 1. It must be unique in the cluster, and must never change.";
    required("data", "data/node1") => data: values.path(name).unwrap_or_default(),
        "Data directory of this node. The node creates it if it is missing. Each node needs its own\n\
         directory.";
    new("address", "127.0.0.1:7001") => address: values.address(name),
        "Address on which the node listens for clients, as host:port.";
    optional("peer_address", "127.0.0.1:8001")
        => peer_address: Some(values.address(name)).filter(|address| !address.is_empty()),
        "Address on which the node listens for other nodes, as host:port. By default, the node\n\
         uses `address` for both clients and nodes.";
    new("join", "auto") => join: read_join(values, name),
        "An empty node waits for its cluster, so it never forms a second one. `raftctl init` creates the\n\
         cluster. With `self_repair`, the node asks the nodes in `members` to add it, and otherwise waits\n\
         for `raftctl member add`. `auto` is true, except in a drill and in `raftctl dev`. If this is\n\
         false, empty nodes create a cluster by themselves.";
    required("members", r#"["1=127.0.0.1:7001", "2=127.0.0.1:7002", "3=127.0.0.1:7003"]"#)
        => members: read_members(values, name, join, &data),
        "Initial members of the cluster, as id=host:port. Use the same list on all initial members. The\n\
         other nodes connect to these addresses. After the first start, the list only supplies addresses.\n\
         In an environment variable or an option, separate the members with commas or spaces.";
    optional("restore", "orders.backup") => restore: read_location(values, name),
        "Backup, as a file or as s3://bucket/path/file, for a drill or with `join = false`. Empty nodes then\n\
         start a new cluster with its data, unless their cluster runs. Use the same backup, and a new\n\
         `cluster_id`, on all initial members. This never changes the data of a node. A sharded node needs\n\
         the backup until `raftctl health` succeeds. Other nodes wait for `raftctl init --restore`.";
    new("witness", "false") => witness: values.flag(name),
        "Run as a witness, which votes and keeps the log, but has no state machine. Also list the node in\n\
         `witnesses`, or add it with `raftctl member add --witness`.";
    optional("witnesses", r#"["3"]"#) => witnesses: values.nodes(name),
        "Ids of the initial members that are witnesses. Use the same list on all initial members.";
    optional("priorities", r#"["1=5", "2=0"]"#) => priorities: values.priorities(name),
        "Election priorities of the initial members, as id=priority. Use the same list on all initial\n\
         members. A priority is a number from 0 to 255, and 1 by default. The cluster prefers a leader\n\
         with a high priority. A node with priority 0 never becomes the leader.";
    optional("client_addresses", r#"["1=127.0.0.1:7001", "2=127.0.0.1:7002", "3=127.0.0.1:7003"]"#)
        => client_addresses: values.addresses(name, false),
        "Addresses for clients, as id=host:port. Set this if clients and nodes use different addresses.\n\
         If a client uses a host name that is not in this setting, in `members` or in `address`, its\n\
         requests are rejected with status 403. IP addresses and localhost always work.";
    optional("certs", "certs/node-1")
        => tls: load(values, name, |directory| Tls::load(directory, cluster_id, node_id)),
        "Directory with the certificates of this node, from `raftctl certs new`. The node then encrypts all\n\
         connections, and accepts only nodes and clients with a certificate.";
    optional("tokens", "tokens") => tokens: load(values, name, Tokens::load),
        "File with a line from `raftctl token new` for each token. Callers with one of these tokens need no\n\
         certificate. Without certificates, every caller then needs a token, and the node needs\n\
         `peer_address`.";
    new("trust_loopback", "false") => trust_loopback: values.flag(name),
        "Lets a node on a loopback address start without `certs`, or `tokens` and `peer_address`. Set it\n\
         only if no proxy on this machine forwards /raft/, because every local caller can read and change\n\
         all data.";
    new("insecure", "false") => insecure: values.flag(name),
        "Without certificates, a node can only listen on an address of its own machine, such as 127.0.0.1.\n\
         This setting allows every address. Everyone who can reach the node can then read and change all\n\
         data, and remove nodes. With `tokens`, clients need a token, but others can still pretend to be a\n\
         node. It includes `trust_loopback`.";
    new("http_workers", "1") => http_workers: read_workers(values, name),
        "Number of threads that serve HTTP, 1 to 256. Raft uses another thread. `auto` means one fewer\n\
         than the available CPU cores, but at least 1 and at most 8.";
    new("body_bytes_max", "2097152") => body_bytes_max: values.size(name, 1),
        "Maximum size of a request body, in bytes. Larger requests are rejected.";
    optional("trace", "node1.trace") => trace: values.path(name),
        "File to which the node writes a trace: one line of JSON for each step of its Raft core. The file\n\
         grows without limit. By default, there is no trace.";

    [Config]
    new("self_repair", "true") => self_repair: values.flag(name),
        "Heal without an operator. A member that returns with an empty disk gets its data and its role\n\
         back. A node repairs damaged files when it starts, if the other voters have the data. New nodes\n\
         join as learners, and the cluster records new addresses. Use the same value on every node.";
    new("voters", "0") => voters: bounded(values, name, 0, VOTERS_MAX),
        "Wanted number of voters, until `raftctl resize` records another one. The leader promotes spares to\n\
         reach it, and to replace voters that die or stop. A spare is a learner with a priority above 0.\n\
         This needs `self_repair`. With shards, it is the size of group 0, and a node without data takes\n\
         over the data groups of a dead one. Use the same value on every node. 0 turns this off.";
    new("voter_timeout", "10m") => voter_timeout: read_period(values, name).unwrap_or_default(),
        "How long a node must make no progress before a spare replaces it, such as 30s or 1h. Time\n\
         without a quorum does not count. A node that returns later gets its place back.";
    new("heartbeat_interval_ms", "50") => heartbeat_interval: values.duration(name),
        "Time between heartbeats of a busy leader, in milliseconds. An idle leader sends a heartbeat every\n\
         election_timeout_min_ms / 3.";
    new("election_timeout_min_ms", "300") => election_timeout_min: values.duration(name),
        "Shortest time without a leader before a node starts an election, in milliseconds. At least three\n\
         heartbeat intervals.";
    new("election_timeout_max_ms", "600") => election_timeout_max: values.duration(name),
        "Longest time without a leader before a node starts an election, in milliseconds. Each node waits\n\
         for a random time between the minimum and the maximum.";
    new("request_timeout_ms", "5000") => request_timeout: values.duration(name),
        "Timeout for writes and reads, in milliseconds. At least election_timeout_max_ms.";
    new("shutdown_timeout_ms", "10000") => shutdown_timeout: values.duration(name),
        "Timeout for the shutdown of the node, in milliseconds. If the disk or the state machine needs\n\
         longer, the process exits with code 75. After the node has stopped, the remaining responses and\n\
         streams get the same time, rounded down to whole seconds, but at least 2 seconds.";
    new("drain_period_ms", "0") => drain_period: values.duration(name),
        "How long the node keeps serving after SIGINT or SIGTERM while /readyz fails, in milliseconds. Set\n\
         it to more than your load balancer needs to take the node out of service.";
    new("idle_timeout_ms", "620000") => idle_timeout: values.duration(name),
        "How long the node keeps an idle client connection open, in milliseconds. Set it to more than the\n\
         idle timeout of your proxy. Otherwise, a request can cross the close, and fail.\n\
         A new connection must begin its first request within 5 seconds.";
    new("client_batches", "true") => client_batches: values.flag(name),
        "Accept requests with several writes or queries. Turn it off if a proxy or middleware checks,\n\
         limits or logs each call. Rust clients then send single requests.";
    new("upload_bytes_max", "67108864") => upload_bytes_max: values.size(name, 0),
        "In a Service, a request above 16 KiB waits up to 2 seconds while the decoded values of others need\n\
         this much memory. Anonymous callers have a separate budget of this size. 0 means no limit.";
    new("notify_systemd", "true") => notify_systemd: values.flag(name),
        "In a unit with Type=notify, extend the start timeout while the node replays its log, and then\n\
         report that it is ready. Turn it off if the program notifies systemd itself.";
    new("lease_reads", "false") => lease_reads: values.flag(name),
        "Let the leader answer lease reads without contacting the other nodes. This is safe only if the\n\
         clocks of all nodes run at nearly the same speed. Use the same value, and the same\n\
         election_timeout_min_ms, on every node.";
    new("clock_drift_percent_max", "10") => clock_drift_percent_max: values.number(name, 0),
        "How much faster the clock of one node may run than the clock of another, in percent. The leader\n\
         shortens its lease by this percentage.";
    new("forward_writes", "true") => forward_writes: values.flag(name),
        "Forward writes from followers to the leader.";
    new("version_max", "0") => version_max: bounded(values, name, 0, u32::MAX),
        "The newest version of the application's commands that this node allows. While one node has a\n\
         limit, the whole cluster keeps to it, and you can return to the previous program. A store of\n\
         release 0.2.0 also keeps logging commands. 0 means no limit.";
    new("apply_inline", "false") => apply_inline: values.flag(name),
        "Apply commands and run reads on the thread that sends heartbeats. This is faster if each of them\n\
         takes far less than a millisecond. Otherwise, the leader can lose its leadership.";
    optional("skip_panics", "false") => skip_panics: values.parse(name, parse_bool),
        "Fail a command on which the application panics, instead of stopping the node. Use the same value\n\
         on every node. By default, this is true in a Service, and false in any other program.";
    optional("accept_build", "3fa9c2d1")
        => accept_build: Some(values.text(name)).filter(|id| !id.is_empty()),
        "Id of a build that may change acknowledged results: it does not check what other builds have\n\
         recorded. Every other build ignores this. A node logs the id as `build` when it starts.";
    new("append_entries_max", "4096") => append_entries_max: values.number(name, 0),
        "Maximum number of entries in one AppendEntries message. At least 1.";
    new("append_bytes_max", "1048576") => append_bytes_max: values.number(name, 0),
        "Maximum size of the entries in one AppendEntries message, in bytes. A larger entry is sent in a\n\
         message of its own.";
    new("inflight_max", "256") => inflight_max: values.number(name, 0),
        "Maximum number of unacknowledged AppendEntries messages per follower. Also the maximum number of\n\
         batches that wait to be applied. At least 1.";
    new("inflight_bytes_max", "16777216") => inflight_bytes_max: values.number(name, 0),
        "Maximum size of the unacknowledged entries per follower, in bytes. Also the maximum size of the\n\
         entries that wait to be applied. At least append_bytes_max.";
    new("log_cache_bytes_max", "8388608") => log_cache_bytes_max: values.number(name, 0),
        "Maximum size of the recent log entries in memory, in bytes.";
    new("command_bytes_max", "2097152") => command_bytes_max: values.number(name, 0),
        "Maximum size of one command in the log, in bytes. At least 1. With its changed rows, the entry\n\
         of a store can have four times as much. Above 15 MiB, all nodes need the same value, as long as a\n\
         log contains such an entry. A shared log stores no command above 768 MiB.";
    new("promotion_lag_max", "1000") => promotion_lag_max: values.number(name, 0),
        "A learner becomes a voter only if it is at most this many entries behind.";
    new("pending_writes_max", "65536") => pending_writes_max: values.number(name, 0),
        "Maximum number of writes in progress on this node. Further writes are rejected.";
    new("pending_write_bytes_max", "67108864") => pending_write_bytes_max: values.number(name, 0),
        "Maximum size of the writes in progress on this node, in bytes. At least command_bytes_max.";
    new("pending_reads_max", "65536") => pending_reads_max: values.number(name, 0),
        "Maximum number of reads in progress on this node. Further reads are rejected.";
    new("snapshot_entries", "100000") => snapshot_entries: values.number(name, 0),
        "Take a snapshot after this many log entries. At least 1.";
    new("snapshot_bytes", "268435456") => snapshot_bytes: values.number(name, 0),
        "Take a snapshot after this many bytes of log entries. At least 1.";
    new("trailing_entries", "10000") => trailing_entries: values.number(name, 0),
        "Number of entries to keep in the log after a snapshot, for followers that are slightly behind. \
         `snapshot_bytes` also limits their size.";
    new("snapshot_chunk_bytes", "1048576") => snapshot_chunk_bytes: values.number(name, 0),
        "Maximum size of the snapshot data in each message, in bytes. At least 1.";
    new("snapshot_bytes_per_second", "0") => snapshot_bytes_per_second: values.number(name, 0),
        "Maximum speed at which this node sends snapshots, in bytes per second. 0 means no limit.";
    new("scrub_bytes_per_second", "4194304") => scrub_bytes_per_second: values.number(name, 0),
        "Maximum speed at which this node reads its files to find damage, in bytes per second. 0 turns the\n\
         scrub off.";
    new("digest_interval_ms", "300000") => digest_interval: values.duration(name),
        "Time between two comparisons of the replicas' states. Use the same value on every node. 0 leaves\n\
         only `raftctl compare`.";
    new("large_state_bytes", "16777216") => large_state_bytes: values.number(name, 0),
        "A snapshot, backup or digest that serializes more than this while commands wait runs in turns, and\n\
         the leader transfers leadership for it. 0 turns this off.";
    new("interrupt_leader_tasks", "false") => interrupt_leader_tasks: values.flag(name),
        "Let the leader transfer leadership for its turn while a leader task of the application runs. The\n\
         task then restarts as often as every minute. Otherwise, that leader pauses for its housekeeping.";
    optional("backup_to", "/mnt/backups/orders") => backup_to: read_destination(values, name),
        "Destination of scheduled backups: a directory, or s3://bucket/path if the program has the Cargo\n\
         feature `s3`. The credentials come from the variables AWS_*. By default, the node saves no backups.";
    new("backup_interval", "1d") => backup_interval: read_long_duration(values, name),
        "Time between two scheduled backups, such as 30m, 6h or 1d. Use the same value on every node.";
    new("backup_keep", "7") => backup_keep: values.number(name, 0),
        "Number of intervals whose scheduled backups stay. At least 1. The node deletes older backups of\n\
         its cluster after it has verified a new one. Use the same value on every node.";
    new("backup_holds_outboxes", "true") => backup_holds_outboxes: values.flag(name),
        "With shards, hold all deliveries during a backup, so that a restore keeps the events between\n\
         shards. Turn it off only if no outbox writes to a shard. Use the same value on every node.";
    new("log_archive", "true") => log_archive: values.flag(name),
        "Also save the log in `backup_to`, so that `replay` can return to any moment since the oldest\n\
         backup. Nodes with several groups or shards ignore this. Use the same value on every node.";
    new("archive_interval", "50s") => archive_interval: read_long_duration(values, name),
        "How long an applied entry waits before the node saves it in the log archive. At least 1s.";
    new("drill", "false") => drill: values.flag(name),
        "Run as a copy of a cluster, for example to try a backup. The node delivers no outbox, runs no\n\
         leader task, and saves no scheduled backup. It ignores `self_repair`, and stays a drill after a\n\
         restart. Use the same value on every node.";
    optional("idempotency_key_lifetime", "1h")
        => idempotency_key_lifetime: read_any_long_duration(values, name),
        "How long the cluster remembers an idempotency key, from 1s to 90d. Without this setting, 1h.";
    optional("idempotency_keys_max", "4000000") => idempotency_keys_max: values.parse(name, parse_integer),
        "Maximum number of idempotency keys. A write with a further key gets status 429. The last eighth\n\
         is kept for users with few keys. With shards, the limit applies to each shard. By default, it is\n\
         32000000 with the store, and otherwise 4000000, which shards divide down to 572000 each.";
    optional("idempotency_user_keys_max", "10000")
        => idempotency_user_keys_max: values.parse(name, parse_integer),
        "The same limit for the keys of one user of `write_once` or of a login. By default, there is none.";
    optional("idempotency_node_keys_max", "8000000")
        => idempotency_node_keys_max: values.parse(name, parse_integer),
        "With shards, the same limit for the keys of all shards on a node. Its data groups get equal\n\
         shares. Most writes store two keys. By default, it is 8000000.";
    optional("public_certs", "/etc/letsencrypt/live/api.example.com") => public_certs: values.path(name),
        "Directory with a certificate of a public CA, for browsers: fullchain.pem and privkey.pem, or files\n\
         named as in `certs`. The node presents it to callers that ask for one of its names, unless the\n\
         node's own certificate has that name. It grants no role. This needs `certs`.";
}

fn read_members(values: &mut Values, name: &str, join: bool, data: &Path) -> BTreeMap<NodeId, String> {
    if join && !values.is_join_auto {
        // A node that joins a cluster gets the members from the log of the cluster.
        values.allow_empty(name);
    }
    let before = values.problems.len();
    // An existing cluster may run on one machine, where a wildcard address reaches the peers.
    let members = values.addresses(name, !has_log(data));
    // If a member could not be read, the later checks would only report that it is missing.
    if values.problems.len() == before { members } else { BTreeMap::new() }
}

/// [`Settings::read`] decides about `auto` when it knows the other settings.
fn read_join(values: &mut Values, name: &str) -> bool {
    values.is_join_auto = values.take_text_if(name, is_auto).is_some();
    values.is_join_auto || values.flag(name)
}

fn is_auto(text: &str) -> bool {
    matches!(&parse_list(text)[..], [word] if word.eq_ignore_ascii_case("auto"))
}

/// Refuses `1M`, because a minute in place of a month would delete backups or keys early.
fn read_long_duration(values: &mut Values, name: &str) -> Duration {
    read_any_long_duration(values, name).unwrap_or_default()
}

fn read_any_long_duration(values: &mut Values, name: &str) -> Option<Duration> {
    let is_month = |text: &str| text.matches(char::is_alphabetic).eq(["M"]);
    if let Some(text) = values.take_text_if(name, is_month) {
        values
            .report(format!("{name}: {text:?} can mean minutes or months; use m for minutes, or d for days"));
        return None;
    }
    read_period(values, name)
}

/// Also reads `daily` and the like.
fn read_period(values: &mut Values, name: &str) -> Option<Duration> {
    let words = [("hourly", "1h"), ("daily", "1d"), ("weekly", "1w")];
    values.parse(name, |text| {
        let word: String = parse_list(text).concat().trim_start_matches('@').to_ascii_lowercase();
        parse_duration(words.iter().find(|it| it.0 == word).map_or(text, |it| it.1))
    })
}

fn read_workers(values: &mut Values, name: &str) -> usize {
    match values.take_text_if(name, is_auto) {
        Some(_) => available_parallelism().map_or(1, |cores| (cores.get() - 1).clamp(1, AUTO_WORKERS_MAX)),
        None => bounded(values, name, 1, HTTP_WORKERS_MAX),
    }
}

/// Returns what `open` loads from the path in a setting, if it has one.
fn load<T, E: Display>(
    values: &mut Values,
    name: &str,
    open: impl FnOnce(PathBuf) -> Result<T, E>,
) -> Option<T> {
    open(values.path(name)?).map_err(|error| values.report(format!("{name}: {error}"))).ok()
}

fn bounded<T: TryFrom<u64> + Ord + Display>(values: &mut Values, name: &str, least: u64, most: T) -> T {
    T::try_from(values.number(name, least)).ok().filter(|number| *number <= most).unwrap_or_else(|| {
        values.report(format!("{name} must be at most {most}"));
        most
    })
}
