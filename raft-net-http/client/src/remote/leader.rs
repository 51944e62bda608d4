//! Finds the address of the leader, so that writes need no forwarding.
//!
//! The addresses of a client can differ from those of the members, and can be proxies. So the client probes
//! them in the background, and prefers one only after it has responded as the leader.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::Request;
use raft_actor::Encoding;
use tokio::time::{Instant, timeout};

use super::{Body, RemoteNode, is_success};
use crate::requests::{IS_LEADER_PATH, JSON, SHARD_COUNT_PATH};

/// After this time without a response to a write, the client probes the node. After as much time without a
/// response to the probe, it looks for another leader.
pub(super) const SILENCE: Duration = Duration::from_millis(150);

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The backoff between searches for the same leader, which may have none of the addresses.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(super) struct LeaderSearch {
    pub(super) nodes: Vec<RemoteNode>,
    state: Mutex<State>,
}

/// The last node that has responded as the leader. With shards, it stays empty.
#[derive(Clone, Copy, Default)]
pub(super) struct Route {
    leader: u64,
    /// Its position among the addresses. `None` after a write has failed there.
    pub(super) position: Option<usize>,
}

#[derive(Default)]
struct State {
    route: Route,
    /// The last probe of each address.
    probes: Vec<Option<Probe>>,
    /// The leader that the last search has looked for, its start, and the pause after it.
    last_search: Option<(u64, Instant, Duration)>,
}

#[derive(Clone, Copy)]
struct Probe {
    sent: Instant,
    has_response: bool,
}

impl State {
    /// Returns whether a search may begin, and if so, records it.
    fn begin_search(&mut self, leader: u64) -> bool {
        let pause = match self.last_search.filter(|(last, ..)| *last == leader) {
            Some((_, began, pause)) if began.elapsed() < pause => return false,
            Some((.., pause)) => PAUSE_MAX.min(2 * pause),
            None => PAUSE_MIN,
        };
        self.last_search = Some((leader, Instant::now(), pause));
        true
    }
}

impl LeaderSearch {
    pub(super) fn new(nodes: Vec<RemoteNode>) -> Arc<LeaderSearch> {
        let state = Mutex::new(State { probes: vec![None; nodes.len()], ..State::default() });
        Arc::new(LeaderSearch { nodes, state })
    }

    pub(super) fn route(&self) -> Route {
        self.lock().route
    }

    /// Called after a write has failed at this address.
    pub(super) fn forget(&self, position: usize) {
        self.lock().route.position.take_if(|leader| *leader == position);
    }

    /// Searches for the leader if a follower has forwarded a write.
    pub(super) fn follow_hint(self: &Arc<Self>) {
        let [first, _, ..] = &self.nodes[..] else { return };
        let leader = first.shared.forwarded_to.swap(0, Relaxed);
        if leader != 0 && self.lock().begin_search(leader) {
            (0..self.nodes.len()).for_each(|position| self.probe(position));
        }
    }

    /// Called while a write waits at this address. Returns whether the node is silent, and another one has
    /// become the leader since `route`. A frozen leader would otherwise hold the write until its timeout.
    pub(super) fn is_replaced(self: &Arc<Self>, position: usize, route: Route) -> bool {
        if self.nodes.len() == 1 {
            return false;
        }
        let is_silent =
            self.lock().probes[position].is_some_and(|it| !it.has_response && it.sent.elapsed() >= SILENCE);
        for other in (0..self.nodes.len()).filter(|other| is_silent || *other == position) {
            let is_due = self.lock().probes[other]
                .is_none_or(|it| it.sent.elapsed() >= if it.has_response { SILENCE } else { PROBE_TIMEOUT });
            if is_due {
                self.probe(other);
            }
        }
        let found = self.route();
        is_silent && found.leader != route.leader && found.position.is_some_and(|it| it != position)
    }

    fn probe(self: &Arc<Self>, position: usize) {
        self.lock().probes[position] = Some(Probe { sent: Instant::now(), has_response: false });
        let search = self.clone();
        tokio::spawn(async move {
            let node = &search.nodes[position];
            let Ok(Some(is_leader)) = timeout(PROBE_TIMEOUT, is_leader(node)).await else { return };
            let mut state = search.lock();
            state.probes[position].iter_mut().for_each(|probe| probe.has_response = true);
            if is_leader && !node.avoidance.is_active() {
                state.route = Route { leader: node.node.load(Relaxed), position: Some(position) };
            }
        });
    }

    /// Learns the ids of all nodes if no address is known to have this leader of a shard.
    pub(super) fn identify(self: &Arc<Self>, leader: u64) {
        let is_known = self.nodes.len() == 1 || self.nodes.iter().any(|it| it.node.load(Relaxed) == leader);
        // The leaders of all shards share one backoff.
        if is_known || !self.lock().begin_search(0) {
            return;
        }
        for node in self.nodes.iter().map(|node| node.for_shard(None)) {
            let body = Body::new(Encoding::Postcard, &());
            tokio::spawn(timeout(PROBE_TIMEOUT, async move {
                node.call(SHARD_COUNT_PATH, node.headers(), body).await
            }));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns `None` without a response. An older node has no such route, and counts as a follower.
async fn is_leader(node: &RemoteNode) -> Option<bool> {
    let response =
        node.request(Request::builder(), IS_LEADER_PATH, node.headers(), Bytes::new()).await.ok()?;
    let is_success = is_success(&response, JSON);
    // Only a complete response leaves the connection reusable.
    let body = Limited::new(response.into_body(), 4096).collect().await;
    Some(is_success && body.is_ok_and(|body| body.to_bytes().trim_ascii() == b"true"))
}
