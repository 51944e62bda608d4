//! Finds the address of the leader, so that writes need no forwarding.
//!
//! The addresses of a client can differ from those of the members, and can be proxies. So the client probes
//! them in the background, and prefers one only after it has responded as the leader.
//!
//! A frozen node would hold its calls until their timeout. So while calls wait at a node, one task probes it,
//! and if it is silent, also the others. A call leaves a node only if that is silent, and another one leads.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::Request;
use parking_lot::Mutex;
use raft_actor::{Encoding, ShardId};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{Body, RemoteNode, avoidance::Cause, is_success};
use crate::{
    internal::{IS_LEADER_PATH, SHARD_COUNT_PATH},
    requests::JSON,
};

/// After this time without a response to a call, the client probes the node. If the probe is late by as much,
/// the node is silent.
const SILENCE: Duration = Duration::from_millis(150);

/// A slower probe has met a stall, not a long distance.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);

/// The first pause between the probes of each other node. It grows with the silence, up to [`SILENCE`].
const POLL_MIN: Duration = Duration::from_millis(10);

/// Enough for the numbers of all shards.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The backoff between searches for the same leader, which may have none of the addresses.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(super) struct LeaderSearch {
    pub(super) nodes: Vec<RemoteNode>,
    supervisions: Vec<Supervision>,
    state: Mutex<State>,
}

#[derive(Default)]
struct Supervision {
    /// The task holds this lock, so it is also free if the runtime of the task has ended.
    running: Arc<tokio::sync::Mutex<()>>,
    /// While the node is silent, the position of the leader of each shard, or of `None` without shards. The
    /// receivers are the calls that wait at the node.
    successors: watch::Sender<BTreeMap<Option<ShardId>, usize>>,
}

/// Why a call has no response.
pub(super) enum Interrupted {
    TimedOut,
    /// Its node is silent, and has a [successor](LeaderSearch::successor).
    Replaced,
}

#[derive(Default)]
struct State {
    /// The position of the last node that has responded as the leader. `None` after a write has failed there,
    /// and with shards.
    route: Option<usize>,
    /// The duration of the fastest probe of each position. A distant node is late, but not silent.
    round_trips: BTreeMap<usize, Duration>,
    /// The leader that the last search has looked for, its start, and the pause after it.
    last_search: Option<(u64, Instant, Duration)>,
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

impl Supervision {
    fn has_calls(&self) -> bool {
        self.successors.receiver_count() > 0
    }

    /// Records all that the node at `position` leads. Only a change wakes the calls.
    fn set_successor(&self, position: usize, led: &[Option<ShardId>]) {
        self.successors.send_if_modified(|successors| {
            let before = successors.clone();
            successors.retain(|_, leader| *leader != position);
            successors.extend(led.iter().map(|shard| (*shard, position)));
            *successors != before
        });
    }
}

impl LeaderSearch {
    pub(super) fn new(nodes: Vec<RemoteNode>) -> Arc<LeaderSearch> {
        let supervisions = nodes.iter().map(|_| Supervision::default()).collect();
        Arc::new(LeaderSearch { nodes, supervisions, state: Mutex::default() })
    }

    pub(super) fn route(&self) -> Option<usize> {
        self.state.lock().route
    }

    /// Returns the position of the leader if the node at `position` is silent.
    pub(super) fn successor(&self, position: usize, shard: Option<ShardId>) -> Option<usize> {
        self.supervisions[position].successors.borrow().get(&shard).copied()
    }

    /// Called after a write has failed at this address.
    pub(super) fn forget(&self, position: usize) {
        self.state.lock().route.take_if(|leader| *leader == position);
        self.supervisions.iter().for_each(|it| it.set_successor(position, &[]));
    }

    /// Searches for the leader if a follower has forwarded a write.
    pub(super) fn follow_hint(self: &Arc<Self>) {
        let [first, _, ..] = &self.nodes[..] else { return };
        let leader = first.shared.forwarded_to.swap(0, Relaxed);
        if leader != 0 && self.state.lock().begin_search(leader) {
            for position in 0..self.nodes.len() {
                let search = self.clone();
                tokio::spawn(async move { search.probe(position).await });
            }
        }
    }

    /// Waits up to `time` for a call to the node at `position`.
    pub(super) async fn wait<T>(
        self: &Arc<Self>,
        (position, shard): (usize, Option<ShardId>),
        time: Duration,
        mut call: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, Interrupted> {
        let unsupervised = if self.nodes.len() == 1 { time } else { time.min(SILENCE) };
        match timeout(unsupervised, &mut call).await {
            Ok(response) => return Ok(response),
            Err(_) if unsupervised == time => return Err(Interrupted::TimedOut),
            Err(_) => {}
        }
        // The box keeps the future of the usual call small.
        let mut replaced = Box::pin(self.await_successor(position, shard));
        let first = poll_fn(|task| match call.as_mut().poll(task) {
            Poll::Ready(response) => Poll::Ready(Ok(response)),
            Poll::Pending => replaced.as_mut().poll(task).map(|()| Err(Interrupted::Replaced)),
        });
        timeout(time - unsupervised, first).await.unwrap_or(Err(Interrupted::TimedOut))
    }

    async fn await_successor(self: &Arc<Self>, position: usize, shard: Option<ShardId>) {
        let supervision = &self.supervisions[position];
        let mut successors = supervision.successors.subscribe();
        loop {
            if let Ok(running) = supervision.running.clone().try_lock_owned() {
                let search = self.clone();
                tokio::spawn(async move { (search.supervise(position).await, drop(running)) });
            }
            if timeout(SILENCE, successors.wait_for(|it| it.contains_key(&shard))).await.is_ok() {
                return;
            }
        }
    }

    /// Probes a node as long as calls wait there.
    async fn supervise(self: &Arc<Self>, position: usize) {
        let supervision = &self.supervisions[position];
        while supervision.has_calls() {
            let mut probes = pin!(async {
                while self.probe(position).await.is_none() {
                    self.nodes[position].avoidance.begin(Cause::Silent);
                    if !supervision.has_calls() {
                        return;
                    }
                    sleep(SILENCE).await;
                }
            });
            let round_trip = self.state.lock().round_trips.get(&position).copied().unwrap_or_default();
            if timeout(SILENCE + round_trip, &mut probes).await.is_err() {
                let others = (0..self.nodes.len()).filter(|other| *other != position);
                let mut polls: JoinSet<()> = others.map(|it| self.clone().poll_other(position, it)).collect();
                probes.await;
                polls.shutdown().await;
            }
            supervision.successors.send_replace(BTreeMap::new());
            sleep(SILENCE).await;
        }
    }

    /// Keeps asking `other` what it leads, for the calls that wait at a silent node.
    async fn poll_other(self: Arc<Self>, silent: usize, other: usize) {
        let (supervision, began) = (&self.supervisions[silent], Instant::now());
        let id = |position: usize| self.nodes[position].node.load(Relaxed);
        loop {
            if supervision.has_calls() {
                // Two addresses can belong to one node.
                let led = self.probe(other).await.filter(|_| id(other) != id(silent));
                supervision.set_successor(other, &led.unwrap_or_default());
            }
            sleep((began.elapsed() / 20).clamp(POLL_MIN, SILENCE)).await;
        }
    }

    /// Returns what a node leads, or `None` without a response. An avoided node leads nothing.
    async fn probe(&self, position: usize) -> Option<Vec<Option<ShardId>>> {
        let (node, sent) = (&self.nodes[position], Instant::now());
        let mut led = timeout(PROBE_TIMEOUT, led_by(node)).await.ok()??;
        if node.avoidance.is_active() {
            led.clear();
        }
        let mut state = self.state.lock();
        let round_trip = state.round_trips.entry(position).or_insert(ROUND_TRIP_MAX);
        *round_trip = sent.elapsed().min(*round_trip);
        if led == [None] {
            state.route = Some(position);
        }
        Some(led)
    }

    /// Learns the ids of all nodes if no address is known to have this leader of a shard.
    pub(super) fn identify(self: &Arc<Self>, leader: u64) {
        let is_known = self.nodes.len() == 1 || self.nodes.iter().any(|it| it.node.load(Relaxed) == leader);
        // The leaders of all shards share one backoff.
        if is_known || !self.state.lock().begin_search(0) {
            return;
        }
        for node in self.nodes.iter().map(|node| node.for_shard(None)) {
            let body = Body::new(Encoding::Postcard, &());
            tokio::spawn(timeout(PROBE_TIMEOUT, async move {
                node.call(SHARD_COUNT_PATH, node.headers(), body).await
            }));
        }
    }
}

/// Returns the shards that a node leads, or `[None]` for a leader without shards. A node without this route
/// counts as a follower.
async fn led_by(node: &RemoteNode) -> Option<Vec<Option<ShardId>>> {
    let response =
        node.request(Request::builder(), IS_LEADER_PATH, node.headers(), Bytes::new()).await.ok()?;
    let is_success = is_success(&response, JSON);
    // Only a complete response leaves the connection reusable.
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    let body = body.ok().filter(|_| is_success).unwrap_or_default().to_bytes();
    Some(match body.trim_ascii() {
        b"true" => vec![None],
        shards => serde_json::from_slice(shards).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use std::{
        future::pending,
        io::{Read, Write},
        net::TcpListener,
        sync::atomic::AtomicU32,
        thread,
    };

    use super::*;
    use crate::ConnectOptions;

    /// Starts a node that responds to each probe with `body`. Returns its address, and counts the probes.
    fn responding(id: u64, body: &'static str) -> (String, Arc<AtomicU32>) {
        let (listener, probes) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<AtomicU32>::default());
        let (address, counted) = (listener.local_addr().unwrap().to_string(), probes.clone());
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                counted.fetch_add(1, Relaxed);
                let head = format!("content-type: {JSON}\r\nraft-from-node: {id}\r\nconnection: close");
                let _ = stream.read(&mut [0; 4096]);
                let _ = stream.write_all(format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}").as_bytes());
            }
        });
        (address, probes)
    }

    /// Lets a call for each of 100 shards wait at the first address. Returns the shards whose calls leave it.
    fn replaced_shards(addresses: [String; 2]) -> Vec<u32> {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let search = LeaderSearch::new(ConnectOptions::default().nodes(addresses).1);
            let wait = |(search, shard): (Arc<LeaderSearch>, u32)| async move {
                let (place, call) = ((0, Some(ShardId(shard))), pin!(pending::<()>()));
                let result = search.wait(place, Duration::from_secs(3), call).await;
                matches!(result, Err(Interrupted::Replaced)).then_some(shard)
            };
            let calls: JoinSet<_> = (0..100).map(|shard| wait((search.clone(), shard))).collect();
            calls.join_all().await.into_iter().flatten().collect()
        })
    }

    #[test]
    fn calls_share_their_probes_and_leave_a_silent_node_only_for_a_leader() {
        let (silent, (other, probes)) = (TcpListener::bind("127.0.0.1:0").unwrap(), responding(2, "[7]"));
        assert_eq!(replaced_shards([silent.local_addr().unwrap().to_string(), other]), [7]);
        assert!(probes.load(Relaxed) < 100, "{probes:?}");
    }

    #[test]
    fn calls_stay_at_a_slow_node_that_responds_to_probes() {
        let ((slow, probes), (other, _)) = (responding(1, "[]"), responding(2, "[]"));
        assert!(replaced_shards([slow, other]).is_empty());
        assert!(probes.load(Relaxed) < 30, "{probes:?}");
    }
}
