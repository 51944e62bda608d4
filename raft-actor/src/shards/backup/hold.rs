//! Holds the deliveries of all nodes during a backup, whose shards come from different moments.
//!
//! A held node sends no event that is newer than the hold, so the backup has the cause of each applied event.
//! It acknowledges no event that it has sent since, so an event that the backup lacks at its receiver is
//! still in its outbox. Neither rule waits for a running delivery.
//!
//! A hold is a lease in each node's memory, so it needs no disk space, and ends unless it is renewed. It can
//! lapse early, so the backup checks that no node has delivered, and that every group's leader responds.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{
    environment::runtime::{Affinity, sleep, timeout},
    model::types::{GroupId, NodeId, Time},
    node::AnyNode,
    shards::{
        requests::{Outcome, Reply, Request, Target, unreachable},
        routing::{RETRY_MAX, Router},
    },
};

const RENEW_EVERY: Duration = Duration::from_millis(250);

/// Deliveries continue if the destination of the backup takes no data for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The content of [`Reply::Held`].
type Held = (u64, Vec<GroupId>);

/// Dropping it releases the deliveries.
pub(super) struct Hold {
    lease: Arc<Lease>,
    _end: oneshot::Sender<()>,
}

struct Lease {
    router: Arc<Router>,
    backup: u64,
    duration: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Whether a lapse fails the backup. A stale backup needs no leaders.
    is_required: bool,
    /// For how many rounds in a row a leader has not responded.
    misses: u32,
    /// Whether the backup may have copied a shard.
    has_begun: bool,
    used: Time,
    /// The stamp of each node's last delivery before the hold.
    stamps: BTreeMap<NodeId, u64>,
    /// When each group last had a leader that responds.
    led_at: BTreeMap<GroupId, Time>,
    lapse: Option<String>,
}

impl Hold {
    pub(super) fn start(router: &Arc<Router>, backup: u64, duration: Duration, is_required: bool) -> Hold {
        let state = Mutex::new(State { is_required, used: router.runtime().now(), ..State::default() });
        let lease = Arc::new(Lease { router: router.clone(), backup, duration, state });
        let (_end, ended) = oneshot::channel();
        router.runtime().spawn("hold of deliveries", Affinity::Any, Box::pin(lease.clone().keep(ended)));
        Hold { lease, _end }
    }

    /// Called before each piece of the backup. The first call waits until the deliveries are held.
    pub(super) async fn extend(&self) -> Result<(), String> {
        self.lease.state.lock().used = self.lease.router.runtime().now();
        let has_begun = self.lease.state.lock().has_begun;
        if !has_begun {
            // While a group has no leader, the attempts of a backup must not hold the other groups.
            self.lease.reach_leaders(Duration::ZERO).await?;
            self.confirm().await?;
            self.lease.state.lock().has_begun = true;
        }
        self.lease.state.lock().check()
    }

    /// Waits until the leaders of all groups have confirmed that the hold still lasts.
    pub(super) async fn confirm(&self) -> Result<(), String> {
        self.lease.reach_leaders(self.lease.duration).await
    }
}

impl Lease {
    /// Renews the hold until the backup ends. This also reaches the nodes that start meanwhile.
    async fn keep(self: Arc<Self>, mut ended: oneshot::Receiver<()>) {
        let runtime = self.router.runtime();
        while timeout(runtime, RENEW_EVERY, &mut ended).await.is_none() {
            let State { has_begun, used, .. } = *self.state.lock();
            let duration = if runtime.now().since(used) > IDLE_MAX { Duration::ZERO } else { self.duration };
            if has_begun && self.renew(duration).await.is_err() {
                break;
            }
        }
        self.release().await;
    }

    /// Asks each node until it responds, or until its hold has expired by itself.
    async fn release(&self) {
        let (runtime, mut held) = (self.router.runtime(), self.nodes());
        let expiry = runtime.now().after(self.duration);
        loop {
            let replies = self.ask(held, Duration::ZERO).await.into_iter();
            held = replies.filter(|it| it.1.as_ref().is_none_or(Result::is_err)).map(|it| it.0).collect();
            if held.is_empty() || runtime.now() > expiry || self.is_stopping() {
                return;
            }
            sleep(runtime, RENEW_EVERY).await;
        }
    }

    fn is_stopping(&self) -> bool {
        self.router.map_node.has_stopped() || self.router.peers.is_closed()
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.router.peers.others().into_iter().chain([self.router.groups.id()]).collect()
    }

    async fn reach_leaders(&self, duration: Duration) -> Result<(), String> {
        while !self.renew(duration).await? {
            sleep(self.router.runtime(), RETRY_MAX).await;
        }
        Ok(())
    }

    /// Returns whether the backup can continue without a further response.
    async fn renew(&self, duration: Duration) -> Result<bool, String> {
        self.state.lock().check()?;
        if self.is_stopping() {
            return Err("this node is stopping".to_owned());
        }
        let asked = self.router.runtime().now();
        let replies = self.ask(self.nodes(), duration).await;
        let mut state = self.state.lock();
        let led = BTreeSet::from_iter(replies.into_iter().flat_map(|(node, it)| state.record(node, it)));
        let groups = BTreeSet::from_iter(self.router.map.get().shards.iter().map(|it| it.group));
        state.led_at.extend(led.iter().map(|group| (*group, asked)));
        for group in groups.difference(&led) {
            if self.router.runtime().now().since(*state.led_at.entry(*group).or_insert(asked)) > self.duration
            {
                state.lapse = Some(format!("no leader of group {group} responds; see `raftctl health`"));
            }
        }
        state.misses = if groups.is_subset(&led) { 0 } else { state.misses.saturating_add(1) };
        state.check().map(|()| state.misses == 0 || !state.is_required)
    }

    async fn ask(&self, nodes: Vec<NodeId>, duration: Duration) -> Vec<(NodeId, Option<Outcome>)> {
        let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let (router, request) = (&self.router, Request::Hold { backup: self.backup, millis });
        // A dead follower must cost little time, but a busy leader must get enough.
        let time =
            router.config.election_timeout_max.saturating_mul(self.state.lock().misses.saturating_add(1));
        let ask = |node| {
            let sent = router.send_to_node(node, Target::NODE, request.clone());
            async move { (node, timeout(router.runtime(), time, sent).await) }
        };
        join_all(nodes.into_iter().map(ask)).await
    }
}

impl State {
    /// Returns the groups that the node leads.
    fn record(&mut self, node: NodeId, reply: Option<Outcome>) -> Vec<GroupId> {
        let Some(Ok(Reply::Held(held))) = reply else { return Vec::new() };
        let Ok((stamp, leads)) = postcard::from_bytes::<Held>(&held) else { return Vec::new() };
        // A follower that responds late has delivered nothing, because its groups had other leaders.
        if !self.has_begun || (leads.is_empty() && !self.stamps.contains_key(&node)) {
            self.stamps.insert(node, stamp);
        } else if stamp != 0 && self.stamps.get(&node) != Some(&stamp) {
            self.lapse = Some(format!(
                "node {node} has delivered events, because it was out of reach, or the backup has stalled \
                 for {IDLE_MAX:?}; if no event goes to a shard, turn `backup_holds_outboxes` off"
            ));
        }
        leads
    }

    fn check(&self) -> Result<(), String> {
        self.lapse.clone().filter(|_| self.is_required).map_or(Ok(()), Err)
    }
}

/// Carries out a [`Request::Hold`].
pub(crate) async fn hold_deliveries(router: &Router, backup: u64, millis: u64) -> Outcome {
    let (now, duration) = (router.runtime().now(), Duration::from_millis(millis));
    let stamp = router.map_node.0.delivery_gate().hold(backup, now, now.after(duration));
    let groups = Vec::from_iter(router.replicas.all().into_keys());
    let leads =
        groups.into_iter().map(|group| async move { router.replicas.leads(group).await.then_some(group) });
    let held: Held = (stamp, join_all(leads).await.into_iter().flatten().collect());
    Ok(Reply::Held(postcard::to_vec(&held).map_err(unreachable)?.into()))
}
