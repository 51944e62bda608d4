//! Observes and controls a cluster.

pub(crate) mod backup;
mod health;
mod login;
mod outboxes;
mod recovery;
mod tables;

use std::{
    io::{BufRead, BufReader, Read},
    thread,
    time::{Duration, Instant},
};

use raft_actor::{
    shards::{MapChange, ShardMap},
    types::{GroupId, LogIndex, NodeId, ShardId},
};
use raft_actor_protocol::internal::{FIND_SHARD_PATH, QUERY_PATH, SESSION_PATH, SHARDS_PATH, WRITE_PATH};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use self::backup::BackupBody;
use crate::{
    Compared, Reason,
    changes::{
        CommandSkip, CommandSkipped, Created, Creation, LeaderChange, MembersChange, Purged, SizeChange,
        SnapshotsTaken,
    },
    cluster::Cluster,
    events::{ChangeEvent, StatusEvent},
    groups::Overview,
    headers::Headers,
    http::{ClientError, HttpClient, Stream},
    requests::{OpenSession, OpenedSession},
    status::Members,
};

/// How long to wait before a request is repeated because the cluster could not carry it out.
const RETRY_EVERY: Duration = Duration::from_millis(200);

/// How long a node that responds to probes may send no part of a backup.
const BACKUP_SILENCE_MAX: Duration = Duration::from_secs(600);

/// How long a stream of events may be silent. A node sends a heartbeat every second.
const EVENTS_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Observes and controls a cluster through any of its nodes.
#[derive(Clone, Debug)]
pub struct Operator {
    http: HttpClient,
    timeout: Duration,
}

impl Operator {
    /// Creates an operator for the nodes at these addresses (`host:port`, with or without `http://`). If the
    /// cluster can't carry out a request yet, for example during an election, the operator repeats the
    /// request until `timeout`. A node that does not respond to a probe within a second is tried last.
    pub fn new(nodes: impl IntoIterator<Item = impl AsRef<str>>, timeout: Duration) -> Operator {
        let mut http = HttpClient::new(nodes, timeout);
        http.probes_first = true;
        Operator { http, timeout }
    }

    /// Waits this long for a change, a write or a query while its node responds to probes. This is public
    /// only for `raftctl`, which does not know the `request_timeout` of the nodes.
    #[doc(hidden)]
    pub fn with_response_timeout(mut self, timeout: Duration) -> Operator {
        self.http.post_timeout = Some(timeout);
        self
    }

    /// Encrypts all connections, and identifies the operator with the certificate in this folder. See
    /// [`certificates`](crate::certificates). If the folder contains only `ca.pem`, the operator needs a
    /// token.
    ///
    /// # Errors
    ///
    /// A file can't be read.
    #[cfg(feature = "tls")]
    pub fn with_certificates(
        self,
        folder: &std::path::Path,
    ) -> Result<Operator, crate::certificates::CredentialError> {
        Ok(Operator { http: self.http.with_certificates(folder)?, ..self })
    }

    /// Identifies the operator with a [token](crate::tokens). Without certificates, everyone in the network
    /// can read it.
    pub fn with_token(self, token: &str) -> Operator {
        Operator { http: self.http.with_token(token), ..self }
    }

    /// Observes and controls one Raft group. If the program has several groups, every request except
    /// [`Operator::groups`] needs this.
    pub fn with_group(self, group: GroupId) -> Operator {
        Operator { http: self.http.with_group(group), ..self }
    }

    /// Returns one operator for each address, which sends its requests only there.
    pub fn each_node(&self) -> Vec<Operator> {
        self.http.each_node().map(|http| Operator { http, timeout: self.timeout }).collect()
    }

    /// Returns the state of all Raft groups, or `None` if the program has a single group.
    ///
    /// # Errors
    ///
    /// No node responds, or the program of the nodes does not support this request.
    pub fn groups(&self) -> Result<Option<Overview>, ClientError> {
        self.http.get("/raft/v1/groups")
    }

    /// Returns the state of the whole cluster.
    ///
    /// # Errors
    ///
    /// No node responds, or the program of the nodes does not support this request.
    pub fn cluster(&self) -> Result<Cluster, ClientError> {
        self.http.get("/raft/v1/cluster")
    }

    /// Changes the members, and returns the new ones.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn change_members(&self, change: &MembersChange) -> Result<Members, ClientError> {
        self.post("/raft/v1/members", change)
    }

    /// Records the [wanted number of voters](raft_actor::MembershipChange::want_voters), and returns the
    /// members, which stay as they are.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn want_voters(&self, count: u64) -> Result<Members, ClientError> {
        self.post("/raft/v1/size", &SizeChange::new(count))
    }

    /// Transfers leadership to a node, or to the most up-to-date voter. Returns the new leader.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn move_leader(&self, to: Option<NodeId>) -> Result<Option<NodeId>, ClientError> {
        /// Requires the field, because otherwise every JSON object would be a success.
        #[derive(Deserialize)]
        struct LeaderChanged {
            #[serde(deserialize_with = "Option::deserialize")]
            leader: Option<NodeId>,
        }
        let changed: LeaderChanged = self.post("/raft/v1/leader", &LeaderChange { to })?;
        Ok(changed.leader)
    }

    /// Skips the failed command at `index`. This can lose an acknowledged write: see
    /// [`Node::skip_command`](raft_actor::Node::skip_command).
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn skip_command(&self, index: LogIndex) -> Result<CommandSkipped, ClientError> {
        self.post("/raft/v1/skip", &CommandSkip::new(index))
    }

    /// Returns the shard map of a sharded application.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn shard_map(&self) -> Result<ShardMap, ClientError> {
        self.repeat(|| self.http.get(SHARDS_PATH))
    }

    /// Asks a node for the shard of a command, without applying the command.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn shard_of(&self, command: &Value) -> Result<ShardId, ClientError> {
        self.repeat(|| self.http.read(FIND_SHARD_PATH, command))
    }

    /// Changes the shard map. The shards move after this method has returned.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn change_shard_map(&self, change: &MapChange) -> Result<(), ClientError> {
        self.post(SHARDS_PATH, change)
    }

    /// Takes a snapshot on every node.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn take_snapshots(&self) -> Result<SnapshotsTaken, ClientError> {
        self.repeat(|| self.http.supervised().write("/raft/v1/snapshot", &()))
    }

    /// Creates the cluster, or finishes its creation. Changes nothing if it exists. A restore can take
    /// minutes, so give the operator a long timeout. This method does not retry a refusal.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn create_cluster(&self, creation: &Creation) -> Result<Created, ClientError> {
        self.http.supervised().write("/raft/v1/init", creation)
    }

    /// Replaces the log of every node with a snapshot, and deletes the files that contain older data.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn purge(&self) -> Result<Purged, ClientError> {
        self.repeat(|| self.http.supervised().write("/raft/v1/purge", &()))
    }

    /// Lets every replica compute a digest of its state at the same entry.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn compare(&self) -> Result<Compared, ClientError> {
        self.repeat(|| self.http.supervised().read("/raft/v1/compare?in_turns=true", &()))
    }

    /// Returns a copy of the whole state, in the format of [`raft_actor::backup`]. If `is_stale` is true, the
    /// latest writes can be missing, but the copy needs no leader. Reading fails if the node freezes, or
    /// sends nothing for ten minutes.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn backup(&self, is_stale: bool) -> Result<impl Read + use<>, ClientError> {
        BackupBody::open(self, is_stale)
    }

    /// Sends a command to the application, and returns its output. The nodes must mount `raft_net_http::Api`.
    /// Uses a new session, so that the command is applied only once, even if the operator has to repeat it.
    /// For programs, [`connect`](crate::connect) is faster, because it needs only one session for all its
    /// commands.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn write(&self, command: &Value) -> Result<Value, ClientError> {
        // If the outcome is unknown, there may be another session, which is never used. It does no harm.
        let open = |http: &HttpClient| self.repeat(|| http.read(SESSION_PATH, &OpenSession::default()));
        let mut http = self.http.clone();
        let opened = match open(&http) {
            // In a sharded application, the session must belong to the shard of the command.
            Err(error) if error.reason() == Some(Reason::ShardRequired) => {
                http.headers.shard = Some(self.shard_of(command)?);
                open(&http)
            }
            opened => opened,
        };
        let OpenedSession { session, cluster_id, .. } = opened?;
        http.headers =
            Headers { cluster: Some(cluster_id), session: Some(session), sequence: Some(1), ..http.headers };
        self.write_once(|| http.write(WRITE_PATH, command))
    }

    /// Repeats a write that a session or a key protects.
    fn write_once(&self, send: impl Fn() -> Result<Value, ClientError>) -> Result<Value, ClientError> {
        let mut unknown = None;
        let can_repeat = |error: &ClientError| match error {
            ClientError::Unknown { node, message } => {
                unknown = Some(ClientError::Unknown { node: node.clone(), message: message.clone() });
                true
            }
            ClientError::NoResponse { .. } => unknown.is_some(),
            error => matches!(error, ClientError::Unavailable { .. }),
        };
        // If an earlier attempt may have been applied, the failure of the last one proves nothing.
        match (self.repeat_while(can_repeat, send), unknown) {
            (Err(ClientError::Refused { node, message }), Some(_)) => {
                Err(ClientError::Unknown { node, message: format!("a retry was refused: {message}") })
            }
            (Err(ClientError::Unavailable { .. } | ClientError::NoResponse { .. }), Some(unknown)) => {
                Err(unknown)
            }
            (last, _) => last,
        }
    }

    /// Sends a query to the application, and returns its answer.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn query(&self, query: &Value) -> Result<Value, ClientError> {
        self.repeat(|| self.http.read(QUERY_PATH, query))
    }

    /// Returns the events of all nodes, in the order of their arrival. The first event of each node contains
    /// its status.
    ///
    /// # Errors
    ///
    /// No node responds.
    pub fn events(&self) -> Result<Events, ClientError> {
        let (_, body): (String, Stream) =
            self.http.open("/raft/v1/events?status=false", Some("text/event-stream"), EVENTS_SILENCE_MAX)?;
        Ok(Events { lines: Box::new(BufReader::new(body)), kind: String::new() })
    }

    fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.repeat(|| self.http.write(path, body))
    }

    /// Repeats a request as long as the cluster can't carry it out.
    fn repeat<T>(&self, send: impl Fn() -> Result<T, ClientError>) -> Result<T, ClientError> {
        self.repeat_while(|error| matches!(error, ClientError::Unavailable { .. }), send)
    }

    fn repeat_while<T>(
        &self,
        mut can_repeat: impl FnMut(&ClientError) -> bool,
        send: impl Fn() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let start = Instant::now();
        loop {
            match send() {
                Err(error) if can_repeat(&error) && start.elapsed() < self.timeout => {
                    thread::sleep(RETRY_EVERY);
                }
                outcome => return outcome,
            }
        }
    }
}

/// The events of a cluster. The iterator ends when the connection ends, or its node freezes.
pub struct Events {
    lines: Box<dyn BufRead + Send>,
    kind: String,
}

/// An event of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterEvent {
    /// Something has happened.
    Change(ChangeEvent),
    /// The current status of a node.
    Status(Box<StatusEvent>),
    /// An event that a newer version has sent.
    Other(Value),
}

impl Iterator for Events {
    type Item = ClusterEvent;

    fn next(&mut self) -> Option<ClusterEvent> {
        let mut line = String::new();
        // An error means that the connection is broken.
        while self.lines.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
            if let Some(kind) = line.strip_prefix("event: ") {
                kind.trim_end().clone_into(&mut self.kind);
            } else if let Some(data) = line.strip_prefix("data: ") {
                let parsed = match self.kind.as_str() {
                    "change" => serde_json::from_str(data).map(ClusterEvent::Change),
                    _ => serde_json::from_str(data).map(ClusterEvent::Status),
                };
                return parsed.or_else(|_| serde_json::from_str(data).map(ClusterEvent::Other)).ok();
            }
            line.clear();
        }
        None
    }
}
