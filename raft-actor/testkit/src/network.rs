//! An in-memory transport: a network that connects the nodes of one process and can inject faults.
//!
//! Without faults, `send` puts a batch directly into the receiver's inbox. This costs one lock, so a
//! benchmark measures the nodes and not the network.
//!
//! * Messages sent across a cut are lost, and the link breaks. As on a real network, the sender notices this
//!   on its next send.
//! * [`Network::tear`] breaks a link after it has delivered none, some or all messages of a batch.
//! * [`Network::freeze`] stops a node from reading. A link to this node accepts part of a batch and then
//!   waits.
//! * [`Network::bandwidth`] limits the bytes per second between two nodes.
//!
//! [`Network::loss`], [`Network::duplicate`] and [`Network::reorder`] break the contract on purpose, because
//! Raft must tolerate more faults than a correct transport causes.
//!
//! All random choices come from the network's own seed. On the simulator, the same seed therefore gives the
//! same run.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    fmt,
    future::poll_fn,
    ops::RangeInclusive,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};

use raft_actor::{
    message::Envelope,
    runtime::{Affinity, SharedRuntime, sleep_until, timeout},
    status::Evidence,
    transport::{Inbox, PeerLink, Transport, TransportError},
    types::{GroupId, NodeId, Time, Unsupported},
};

/// Maximum extra delay of a reordered or duplicated message if no delay is configured.
const EXTRA_DELAY_MAX: Duration = Duration::from_millis(10);

/// How long a link waits for a peer that has stopped reading before the link breaks.
const STALL_MAX: Duration = Duration::from_secs(1);

/// An in-memory network. Clones refer to the same network.
///
/// On the simulator, run the network on its own machine (`sim.node("network")`). Messages in flight then
/// survive a crash of their sender.
#[derive(Clone)]
pub struct Network(Arc<Shared>);

struct Shared {
    runtime: SharedRuntime,
    state: Mutex<State>,
}

struct State {
    random: fastrand::Rng,
    /// The reachable nodes. The number is different for each run of a node, so that links to an earlier run
    /// can be detected.
    attached: BTreeMap<NodeId, (u64, Arc<dyn Inbox>)>,
    generations: u64,
    /// The node id of each machine that runs a process under another id than its own.
    hosted: BTreeMap<NodeId, NodeId>,
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// Extra delay per direction, as (from, to).
    slow: BTreeMap<(NodeId, NodeId), Duration>,
    /// The bytes per second in each direction, or 0 for no limit.
    bandwidth: u64,
    /// For each direction, until when the limited bandwidth is in use, and how many bytes have used it.
    carried: BTreeMap<(NodeId, NodeId), (Time, u64)>,
    /// Nodes that have stopped reading.
    frozen: BTreeSet<NodeId>,
    faults: Faults,
    /// Links that wait for a node to start, stop or read again. The key contains the node, the sender, and
    /// whether the link is for elections.
    watchers: BTreeMap<(NodeId, NodeId, bool), Waker>,
}

#[derive(Clone, PartialEq)]
struct Faults {
    delay: RangeInclusive<Duration>,
    loss: f64,
    duplicate: f64,
    reorder: f64,
    tear: f64,
}

const NO_FAULTS: Faults =
    Faults { delay: Duration::ZERO..=Duration::ZERO, loss: 0.0, duplicate: 0.0, reorder: 0.0, tear: 0.0 };

/// Why a link cannot be opened or has broken.
#[derive(Debug, thiserror::Error)]
enum Lost {
    #[error("no such node is attached to the network")]
    NotAttached,
    #[error("the network between the two nodes is cut")]
    Cut,
    #[error("the connection broke")]
    Broken,
    #[error("the peer has read nothing for {STALL_MAX:?}")]
    Stalled,
}

impl Network {
    /// Creates a network without nodes and without faults. `runtime` provides the timers for delays. `seed`
    /// determines all random choices.
    pub fn new(runtime: SharedRuntime, seed: u64) -> Network {
        let state = State {
            random: fastrand::Rng::with_seed(seed),
            attached: BTreeMap::new(),
            generations: 0,
            hosted: BTreeMap::new(),
            cuts: BTreeSet::new(),
            slow: BTreeMap::new(),
            bandwidth: 0,
            carried: BTreeMap::new(),
            frozen: BTreeSet::new(),
            faults: NO_FAULTS,
            watchers: BTreeMap::new(),
        };
        Network(Arc::new(Shared { runtime, state: Mutex::new(state) }))
    }

    /// Returns the transport of `node`. The node can send even if it is not attached.
    pub fn transport(&self, node: NodeId) -> NetworkTransport {
        NetworkTransport { node, network: self.clone() }
    }

    /// Returns the address of a node for the member list: `memory:` and the id. The network finds nodes by
    /// id, but it rejects the address of another node.
    pub fn address(node: NodeId) -> String {
        format!("memory:{node}")
    }

    /// Lets the unused id `machine` stand for a second process with the id `node`. That process has the
    /// [address](Network::address) of `machine`, and all other methods know it as `machine`.
    pub fn host(&self, machine: NodeId, node: NodeId) {
        self.0.state.lock().hosted.insert(machine, node);
    }

    /// Makes `node` reachable and delivers its messages to `inbox`. Links to an earlier run of the node
    /// break.
    pub fn attach(&self, node: NodeId, inbox: Arc<dyn Inbox>) {
        let mut state = self.0.state.lock();
        state.generations += 1;
        let generation = state.generations;
        state.attached.insert(node, (generation, inbox));
        state.wake_watchers(node);
    }

    /// Makes `node` unreachable and breaks all links to it, as if its process had ended.
    pub fn detach(&self, node: NodeId) {
        let detached = {
            let mut state = self.0.state.lock();
            state.wake_watchers(node);
            state.attached.remove(&node)
        };
        // Drop the inbox outside the lock, because its destructor is not our code.
        drop(detached);
    }

    /// Cuts the network between `a` and `b` in both directions.
    pub fn partition(&self, a: NodeId, b: NodeId) {
        self.0.state.lock().cuts.extend([(a, b), (b, a)]);
    }

    /// Cuts one direction: messages from `from` no longer reach `to`.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.0.state.lock().cuts.insert((from, to));
    }

    /// Ends the cut in this direction: messages from `from` reach `to` again.
    pub fn repair(&self, from: NodeId, to: NodeId) {
        self.0.state.lock().cuts.remove(&(from, to));
    }

    /// Delays all messages from `from` to `to` by this additional time. The default is zero.
    pub fn slow(&self, from: NodeId, to: NodeId, by: Duration) {
        let slow = &mut self.0.state.lock().slow;
        if by.is_zero() {
            slow.remove(&(from, to));
        } else {
            slow.insert((from, to), by);
        }
    }

    /// Limits each direction between two nodes to this rate, which their links and groups share. A message
    /// arrives only when its last byte has. The default is 0, which means no limit.
    pub fn bandwidth(&self, bytes_per_second: u64) {
        self.0.state.lock().bandwidth = bytes_per_second;
    }

    /// Returns how many bytes were sent to `node` while the [bandwidth](Network::bandwidth) was limited.
    pub fn bytes_carried_to(&self, node: NodeId) -> u64 {
        self.0
            .state
            .lock()
            .carried
            .iter()
            .filter(|((_, to), _)| *to == node)
            .map(|(_, (_, bytes))| bytes)
            .sum()
    }

    /// Stops `node` from reading, as if its process were suspended. A link to this node accepts part of the
    /// next batch and then waits until the node reads again. After one second, the link breaks.
    pub fn freeze(&self, node: NodeId) {
        self.0.state.lock().frozen.insert(node);
    }

    /// Lets a frozen node read again.
    pub fn thaw(&self, node: NodeId) {
        let mut state = self.0.state.lock();
        state.frozen.remove(&node);
        state.wake_watchers(node);
    }

    /// Ends all cuts and all other faults. Messages that are already delayed still arrive late.
    pub fn heal(&self) {
        let mut state = self.0.state.lock();
        state.cuts.clear();
        state.slow.clear();
        state.bandwidth = 0;
        state.faults = NO_FAULTS;
        for node in std::mem::take(&mut state.frozen) {
            state.wake_watchers(node);
        }
    }

    /// Delays each batch by a random time from `range`. The messages of a link stay in order. The default is
    /// zero.
    pub fn delay(&self, range: RangeInclusive<Duration>) {
        self.0.state.lock().faults.delay = range;
    }

    /// Loses each message with this probability. The link stays open. The default is 0.
    pub fn loss(&self, probability: f64) {
        self.0.state.lock().faults.loss = probability;
    }

    /// Delivers each message a second time, later, with this probability. The default is 0.
    pub fn duplicate(&self, probability: f64) {
        self.0.state.lock().faults.duplicate = probability;
    }

    /// Holds back each message with this probability, so that later messages overtake it. The default is 0.
    pub fn reorder(&self, probability: f64) {
        self.0.state.lock().faults.reorder = probability;
    }

    /// Breaks the link on each send with this probability, after none, some or all messages of the batch have
    /// been delivered. The default is 0.
    pub fn tear(&self, probability: f64) {
        self.0.state.lock().faults.tear = probability;
    }

    /// Delivers a batch if the receiver is still reachable on this route.
    fn deliver(&self, route: Route, batch: Vec<Envelope>) {
        let inbox = self.0.state.lock().inbox(route).ok();
        if let Some(inbox) = inbox {
            inbox.deliver(batch);
        }
    }

    /// Delivers `envelope` on its own at the time `due`.
    fn deliver_later(&self, route: Route, due: Time, envelope: Envelope) {
        let network = self.clone();
        let task = async move {
            sleep_until(&*network.0.runtime, due).await;
            network.deliver(route, vec![envelope]);
        };
        self.0.runtime.spawn("delayed message", Affinity::Any, Box::pin(task));
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.state.lock();
        write!(f, "Network({} nodes, {} cuts)", state.attached.len(), state.cuts.len())
    }
}

/// A fault that interrupts a link while it sends.
enum Interruption {
    Freeze,
    Tear,
}

/// The sender, the receiver, and the number of the receiver's run.
#[derive(Clone, Copy)]
struct Route {
    from: NodeId,
    to: NodeId,
    is_for_elections: bool,
    generation: u64,
}

impl State {
    /// Returns whether the receiver is reachable and has not restarted since the link was opened.
    fn is_open(&self, route: Route) -> bool {
        self.attached.get(&route.to).is_some_and(|(generation, _)| *generation == route.generation)
    }

    fn inbox(&self, route: Route) -> Result<Arc<dyn Inbox>, Lost> {
        match self.attached.get(&route.to) {
            Some((generation, inbox)) if *generation == route.generation => {
                if self.cuts.contains(&(route.from, route.to)) { Err(Lost::Cut) } else { Ok(inbox.clone()) }
            }
            _ => Err(Lost::Broken),
        }
    }

    fn wake_watchers(&mut self, node: NodeId) {
        let watchers = (node, NodeId(0), false)..=(node, NodeId(u64::MAX), true);
        self.watchers.extract_if(watchers, |_, _| true).for_each(|(_, watcher)| watcher.wake());
    }

    /// Registers the task of a link. It is woken when the receiver starts, stops or reads again.
    fn watch(&mut self, Route { from, to, is_for_elections, .. }: Route, task: &Context<'_>) {
        match self.watchers.entry((to, from, is_for_elections)) {
            Entry::Occupied(mut watcher) => watcher.get_mut().clone_from(task.waker()),
            Entry::Vacant(watcher) => drop(watcher.insert(task.waker().clone())),
        }
    }

    /// Chooses the fault, if any, that interrupts a batch of `count` messages, and the number of messages
    /// delivered before it.
    fn interruption(&mut self, to: NodeId, count: usize) -> Option<(Interruption, usize)> {
        let interruption = if self.frozen.contains(&to) {
            Interruption::Freeze
        } else if self.chance(self.faults.tear) {
            Interruption::Tear
        } else {
            return None;
        };
        Some((interruption, self.random.usize(..=count)))
    }

    /// Returns when a message will have crossed the limited bandwidth, behind those that already wait for it.
    fn reserve(&mut self, route: Route, bytes: u64, now: Time) -> Time {
        let nanos = (bytes * 1_000_000_000).checked_div(self.bandwidth).unwrap_or(0);
        let (until, carried) = self.carried.entry((route.from, route.to)).or_default();
        (*until, *carried) = (now.max(*until).after(Duration::from_nanos(nanos)), *carried + bytes);
        *until
    }

    fn chance(&mut self, probability: f64) -> bool {
        // Draw a random number only if the fault is enabled. A disabled fault then does not change the run.
        probability > 0.0 && self.random.f64() < probability
    }

    fn between(&mut self, range: &RangeInclusive<Duration>) -> Duration {
        let (least, most) = (range.start().as_nanos() as u64, range.end().as_nanos() as u64);
        Duration::from_nanos(if least < most { self.random.u64(least..=most) } else { least })
    }

    /// Applies loss, duplication and reordering to `batch`. Removes lost and delayed messages from it, and
    /// returns the delayed messages, each with its delay.
    fn apply_faults(&mut self, batch: &mut Vec<Envelope>) -> Vec<(Duration, Envelope)> {
        let Faults { delay, loss, duplicate, reorder, .. } = self.faults.clone();
        if (loss, duplicate, reorder) == (0.0, 0.0, 0.0) {
            return Vec::new();
        }
        let later = Duration::ZERO..=delay.end().saturating_mul(2).max(EXTRA_DELAY_MAX);
        let mut delayed = Vec::new();
        batch.retain(|envelope| {
            if self.chance(loss) {
                return false;
            }
            if self.chance(duplicate) {
                delayed.push((self.between(&later), envelope.clone()));
            }
            let held_back = self.chance(reorder);
            if held_back {
                delayed.push((self.between(&later), envelope.clone()));
            }
            !held_back
        });
        delayed
    }
}

/// The transport of one node on a [`Network`].
#[derive(Clone, Debug)]
pub struct NetworkTransport {
    node: NodeId,
    network: Network,
}

#[async_trait]
impl Transport for NetworkTransport {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        Ok(Box::new(self.open(peer, address, false).await?))
    }

    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        Ok(Box::new(self.open(peer, address, true).await?))
    }

    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        let route = self.open(peer, address, false).await?.route;
        let inbox = match self.network.0.state.lock() {
            state if state.cuts.contains(&(route.to, route.from)) => Err(Lost::Cut),
            state => state.inbox(route),
        };
        let failed =
            |lost| TransportError::Unreachable { peer, address: address.into(), source: Box::new(lost) };
        Ok(inbox.map_err(failed)?.evidence().await)
    }
}

impl NetworkTransport {
    async fn open(
        &self,
        peer: NodeId,
        address: &str,
        is_for_elections: bool,
    ) -> Result<NetworkLink, TransportError> {
        let address = address.to_owned();
        let named = address.strip_prefix("memory:");
        let hosts_peer = |machine: &NodeId| self.network.0.state.lock().hosted.get(machine) == Some(&peer);
        let to = named.and_then(|id| id.parse().ok()).map(NodeId).filter(hosts_peer).unwrap_or(peer);
        if let Some(found) = named.filter(|id| *id != to.to_string()) {
            let reason = format!("this is node {found}, not node {peer}");
            return Err(TransportError::Refused { peer, address, reason });
        }
        let generation = self.network.0.state.lock().attached.get(&to).map(|(generation, _)| *generation);
        let route = match generation {
            Some(generation) => {
                let route = Route { from: self.node, to, is_for_elections, generation };
                self.network.until_read(route).await.map(|()| route)
            }
            None => Err(Lost::NotAttached),
        };
        match route.and_then(|route| self.network.0.state.lock().inbox(route).map(|inbox| (route, inbox))) {
            Ok((route, inbox)) => {
                let network = self.network.clone();
                let (disk, in_flight) = (inbox.disk(), Arc::default());
                Ok(NetworkLink { network, route, address, disk, broken: false, in_flight })
            }
            Err(Lost::NotAttached) => Err(TransportError::NotListening { peer, address }),
            Err(lost) => Err(TransportError::Unreachable { peer, address, source: Box::new(lost) }),
        }
    }
}

impl Network {
    /// Waits while the receiver is frozen. Fails if the receiver stops or remains frozen for too long.
    async fn until_read(&self, route: Route) -> Result<(), Lost> {
        let read = poll_fn(|task| {
            let mut state = self.0.state.lock();
            if !state.is_open(route) {
                return Poll::Ready(Err(Lost::Broken));
            }
            if !state.frozen.contains(&route.to) {
                return Poll::Ready(Ok(()));
            }
            state.watch(route, task);
            Poll::Pending
        });
        timeout(&*self.0.runtime, STALL_MAX, read).await.unwrap_or(Err(Lost::Stalled))
    }
}

struct NetworkLink {
    network: Network,
    route: Route,
    address: String,
    disk: Option<(GroupId, u64)>,
    broken: bool,
    in_flight: Arc<Mutex<InFlight>>,
}

/// The batches in flight on a link, in order, each with its arrival time.
#[derive(Default)]
struct InFlight {
    batches: VecDeque<(Time, Vec<Envelope>)>,
    /// Whether a task is running that delivers them.
    is_delivering: bool,
}

#[async_trait]
impl PeerLink for NetworkLink {
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError> {
        // This is reset at the end, so the link stays broken if the future is dropped before it completes.
        if std::mem::replace(&mut self.broken, true) {
            return Err(self.unreachable(Lost::Broken));
        }
        let is_limited = self.network.0.state.lock().bandwidth > 0 && !batch.is_empty();
        match if is_limited { self.send_slowly(batch).await } else { self.send_all(batch).await } {
            Ok(()) => self.broken = false,
            // The batch is lost without an error. The next send finds the link broken.
            Err(Lost::Cut) => batch.clear(),
            Err(lost) => return Err(self.unreachable(lost)),
        }
        Ok(())
    }

    fn poll_closed(&mut self, task: &mut Context<'_>) -> Poll<TransportError> {
        let mut state = self.network.0.state.lock();
        if state.is_open(self.route) {
            state.watch(self.route, task);
            return Poll::Pending;
        }
        drop(state);
        Poll::Ready(self.unreachable(Lost::Broken))
    }

    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Ok(self.disk)
    }
}

impl NetworkLink {
    fn unreachable(&self, lost: Lost) -> TransportError {
        let address = self.address.clone();
        TransportError::Unreachable { peer: self.route.to, address, source: Box::new(lost) }
    }

    fn is_busy(&self) -> bool {
        self.in_flight.lock().is_delivering
    }

    /// Like [`NetworkLink::send_all`], but each message first waits for the bandwidth.
    async fn send_slowly(&self, batch: &mut Vec<Envelope>) -> Result<(), Lost> {
        let runtime = &*self.network.0.runtime;
        for envelope in batch.iter() {
            let due =
                self.network.0.state.lock().reserve(self.route, envelope.message.size_bytes(), runtime.now());
            sleep_until(runtime, due).await;
            self.send_all(&mut vec![envelope.clone()]).await?;
        }
        batch.clear();
        Ok(())
    }

    /// Sends the whole batch. `batch` is empty only if this succeeds.
    async fn send_all(&self, batch: &mut Vec<Envelope>) -> Result<(), Lost> {
        let mut sent = 0;
        let interruption = {
            let mut state = self.network.0.state.lock();
            let inbox = state.inbox(self.route)?;
            let interruption = state.interruption(self.route.to, batch.len());
            if let Some((_, count)) = interruption {
                sent = count;
                self.transmit(state, &*inbox, batch[..sent].to_vec());
            } else {
                self.transmit(state, &*inbox, std::mem::take(batch));
            }
            interruption
        };
        match interruption {
            None => return Ok(()),
            Some((Interruption::Tear, _)) => return Err(Lost::Broken),
            Some((Interruption::Freeze, _)) => self.network.until_read(self.route).await?,
        }
        let state = self.network.0.state.lock();
        let inbox = state.inbox(self.route)?;
        self.transmit(state, &*inbox, batch.drain(sent..).collect());
        batch.clear();
        Ok(())
    }

    /// Delivers each message after its delay. Without any delay, puts the batch directly into the inbox.
    fn transmit(&self, mut state: MutexGuard<'_, State>, inbox: &dyn Inbox, mut batch: Vec<Envelope>) {
        let delay = state.faults.delay.clone();
        let slow = state.slow.get(&(self.route.from, self.route.to)).copied().unwrap_or_default();
        let (delay, delayed) = (state.between(&delay) + slow, state.apply_faults(&mut batch));
        drop(state);
        if delayed.is_empty() && delay.is_zero() && !self.is_busy() {
            if !batch.is_empty() {
                inbox.deliver(batch);
            }
            return;
        }
        let now = self.network.0.runtime.now();
        for (later, envelope) in delayed {
            self.network.deliver_later(self.route, now.after(delay).after(later), envelope);
        }
        self.dispatch(now.after(delay), batch);
    }

    /// Adds a batch behind those in flight. It never arrives before them.
    fn dispatch(&self, due: Time, batch: Vec<Envelope>) {
        let mut in_flight = self.in_flight.lock();
        let due = in_flight.batches.back().map_or(due, |(last, _)| due.max(*last));
        in_flight.batches.push_back((due, batch));
        if !std::mem::replace(&mut in_flight.is_delivering, true) {
            let delivery = deliver_in_order(self.network.clone(), self.route, self.in_flight.clone());
            self.network.0.runtime.spawn("delivery", Affinity::Any, Box::pin(delivery));
        }
    }
}

/// Delivers the batches in flight, each at its arrival time, and returns when none are left.
async fn deliver_in_order(network: Network, route: Route, in_flight: Arc<Mutex<InFlight>>) {
    loop {
        let next = {
            let mut in_flight = in_flight.lock();
            in_flight.is_delivering = !in_flight.batches.is_empty();
            in_flight.batches.front().map(|(due, _)| *due)
        };
        let Some(due) = next else { return };
        sleep_until(&*network.0.runtime, due).await;
        let arrived = in_flight.lock().batches.pop_front();
        if let Some((_, batch)) = arrived.filter(|(_, batch)| !batch.is_empty()) {
            network.deliver(route, batch);
        }
    }
}
