//! The HTTP API: etcd's v3 JSON API over HTTP/1.1, and some additional routes.
//!
//! [`Api`] has etcd's routes about a node and its cluster. They work for every state machine. [`Keys`] has
//! the routes for the key-value store.

mod alarms;
mod body;
mod error;
mod keys;
mod leader;
mod leases;
mod maintenance;
mod members;
mod outgoing;
mod own_writes;
mod response;
mod routes;
mod session;
mod space;
mod status;
#[cfg(test)]
mod tests;
mod watch;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use actix_web::{HttpResponse, rt, web};
use raft_actor::{
    error::ReadError,
    node::{Consistency, Node},
    state_machine::BatchStateMachine,
    status::Status,
    types::{ClusterId, NodeId},
};
use raft_actor_admin::Admin;
use raft_net_http::{RequestGuard, Settings};
use serde_json::{Value, json};
use tokio::time::timeout;

use self::{error::ApiError, leader::Leader, response::Header};
use crate::store::Summary;

pub use self::{
    alarms::alarms,
    keys::Keys,
    routes::{key_metrics, key_routes, open_routes, routes, witness_routes},
    space::compact_automatically,
};

/// The version of etcd that this API is compatible with. Clients use it to find out which features exist.
pub const API_VERSION: &str = "3.5.0";

/// The result of a handler.
type Answer = Result<HttpResponse, ApiError>;

/// If a request has no answer after this time, check whether the other nodes reject this node.
const REJECTED_AFTER: Duration = Duration::from_millis(500);

/// How long the routes that describe a node wait for its store. A restarted node can replay for much longer.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(2);

/// The data that the routes about a node and its cluster share.
pub struct Api<S: BatchStateMachine> {
    node: Node<S>,
    cluster_id: ClusterId,
    client_addresses: BTreeMap<NodeId, String>,
    /// Asks the members for their client addresses.
    discovery: std::sync::OnceLock<Admin>,
    summary: fn(&S) -> Summary,
    /// The scheme in the URLs of the members: `http` or `https`.
    scheme: &'static str,
    /// The guard of the routes that observe or control the cluster.
    guard: RequestGuard,
    leader: Arc<Leader>,
    /// Whether the other nodes rejected this node at the last check.
    was_rejected: AtomicBool,
}

impl<S: BatchStateMachine> Api<S> {
    /// Creates the API of a node. Call this function in an actix runtime. `summary` returns the revision and
    /// the size of its state machine. `client_addresses` has the members whose address for clients differs
    /// from their address for nodes.
    pub fn new(
        node: Node<S>,
        cluster_id: ClusterId,
        client_addresses: BTreeMap<NodeId, String>,
        summary: fn(&S) -> Summary,
    ) -> Api<S> {
        let leader: Arc<Leader> = Arc::default();
        rt::spawn(Arc::clone(&leader).follow(node.clone(), node.events(64)));
        Api {
            node,
            cluster_id,
            client_addresses,
            discovery: Default::default(),
            summary,
            scheme: "http",
            guard: RequestGuard::local(),
            leader,
            was_rejected: AtomicBool::new(false),
        }
    }

    /// Does the same as [`Api::new`], and applies the settings of the node.
    pub fn for_node(
        node: &Node<S>,
        admin: &Admin,
        settings: &Settings,
        summary: fn(&S) -> Summary,
    ) -> web::Data<Api<S>> {
        let api = Api::new(node.clone(), settings.cluster_id, settings.client_addresses.clone(), summary);
        api.discover_client_addresses(admin, settings);
        web::Data::new(api.with_tls(settings.tls.is_some()).with_guard(settings.admin_guard()))
    }

    /// Sets whether the nodes use TLS.
    pub fn with_tls(mut self, has_tls: bool) -> Api<S> {
        self.scheme = if has_tls { "https" } else { "http" };
        self
    }

    /// Replaces the guard of the routes that control the cluster. By default, they answer only requests from
    /// this machine.
    pub fn with_guard(mut self, guard: RequestGuard) -> Api<S> {
        self.guard = guard;
        self
    }

    /// Sends a request and waits for its answer, unless the other nodes reject this node. Then the request
    /// would only time out.
    async fn unless_rejected<T, E: Into<ApiError>>(
        &self,
        answer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, ApiError> {
        if self.was_rejected.load(Ordering::Relaxed) {
            self.check_rejected().await?;
        }
        let mut answer = std::pin::pin!(answer);
        if let Ok(answer) = timeout(REJECTED_AFTER, &mut answer).await {
            let answer: Result<T, ApiError> = answer.map_err(E::into);
            // An empty node that is rejected fails reads at once, but only its status has the reason.
            if answer.as_ref().is_err_and(|error| !error.is_unknown) {
                self.check_rejected().await?;
            }
            return answer;
        }
        // The request is already on its way.
        self.check_rejected().await.map_err(ApiError::maybe_done)?;
        answer.await.map_err(E::into)
    }

    /// Returns an error if the other nodes reject this node, so that no request can succeed.
    async fn check_rejected(&self) -> Result<(), ApiError> {
        let Status { leader, refusal, is_disk_replaced, .. } = self.node.status().await;
        // A node with a leader works, even if some other node rejects it. But if its disk was replaced, the
        // leader rejects it, too.
        let reason = refusal.filter(|_| leader.is_none() || is_disk_replaced);
        self.was_rejected.store(reason.is_some(), Ordering::Relaxed);
        reason.map_or(Ok(()), |reason| {
            Err(ApiError::unavailable(format!("etcdserver: the other nodes reject this one: {reason}")))
        })
    }

    /// Waits until this node has applied all writes that any node had acknowledged before the call.
    async fn barrier(&self) -> Result<(), ReadError> {
        self.node.read(|_| ()).await
    }

    /// Returns the revision and the size of this node's own store.
    async fn summary(&self) -> Result<Summary, ReadError> {
        self.node.read_with(Consistency::Local, self.summary).await
    }

    /// Does the same as [`Api::summary`] for the routes that must respond while the node replays its log.
    async fn summary_in_time(&self) -> Result<Summary, ReadError> {
        timeout(SUMMARY_TIMEOUT, self.summary()).await.unwrap_or(Err(ReadError::TimedOut))
    }

    /// Adds the header to the fields of an answer, and omits those that are zero, false or empty.
    fn answer(&self, revision: i64, mut fields: Value) -> HttpResponse {
        fields["header"] = json!(self.header(revision));
        HttpResponse::Ok().json(response::without_defaults(fields))
    }

    fn header(&self, revision: i64) -> Header {
        let raft_term = self.leader.term.load(Ordering::Relaxed);
        Header { cluster_id: self.cluster_id.0, member_id: self.node.id().0, revision, raft_term }
    }
}
