//! A connection to another node that all groups share.
//!
//! One task per connection opens it, and sends the messages of all groups. Messages that arrive while the
//! task sends a batch go into the next one. Each batch contains a limited number of bytes of each group, so
//! that a group with much to send does not delay the heartbeats of the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use super::addresses::Addresses;
use crate::{
    environment::{
        runtime::{Affinity, Backoff, SharedRuntime, sleep},
        transport::{PeerLink, TransportError},
    },
    model::{
        message::{Envelope, PART_BYTES},
        types::{GroupId, NodeId},
    },
};

/// The limits for the delay before the next attempt to connect. They are the same as for a single group.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(100);

/// Only the first message of a group can make its part of a batch larger than this. On a slow link, the
/// heartbeats of the other groups wait for that part.
const GROUP_BYTES_MAX: u64 = PART_BYTES;

/// After this time, the connection sends an empty batch, so that the transport notices if the peer has
/// disappeared. Otherwise, the connection for elections could be dead for hours until it is needed.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The maximum number of messages about elections that wait for a connection. Further ones are dropped, and
/// the next election sends them again.
const ELECTION_MESSAGES_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Channel {
    Main,
    Elections,
}

pub(super) struct Connection(Mutex<State>);

#[derive(Default)]
struct State {
    /// The address of the last connection, or the first one that a group has asked for.
    address: String,
    /// The disk that the last connection has reached.
    disk: Option<(GroupId, u64)>,
    /// The addresses that groups have asked for since the last attempt to connect.
    wanted: BTreeSet<String>,
    /// The number of the open connection.
    open: Option<u64>,
    /// How often the connection was opened.
    opened: u64,
    /// How many attempts to open the connection have failed.
    failures: u64,
    /// Why the last attempt has failed, or why the last connection has ended.
    error: Option<TransportError>,
    /// Whether a group waits for the connection.
    is_wanted: bool,
    is_stopped: bool,
    outbox: Vec<Envelope>,
    /// How many batches were taken from the outbox.
    batches: u64,
    /// The task that sends the messages.
    task: Option<Waker>,
    /// The tasks of the groups that wait for a change of the connection, by the id of their [`Sender`].
    groups: BTreeMap<u64, Waker>,
    /// How many senders were created.
    senders: u64,
    /// The tasks of the groups whose part of the next batch is full.
    full: Vec<Waker>,
}

impl Connection {
    /// Starts the task of a connection. The connection opens when a group needs it.
    pub(super) fn start(
        channel: Channel,
        route: (NodeId, NodeId),
        addresses: &Arc<Addresses>,
        runtime: &SharedRuntime,
    ) -> Arc<Connection> {
        let connection = Arc::new(Connection(Mutex::default()));
        let task = run(connection.clone(), channel, route, addresses.clone(), runtime.clone());
        runtime.spawn("connection", Affinity::Any, Box::pin(task));
        connection
    }

    /// Sends the remaining messages, and closes the connection.
    pub(super) fn stop(&self) {
        self.change(|state| state.is_stopped = true);
    }

    /// Sends messages without waiting. Opens the connection if necessary.
    pub(super) fn send_now(&self, address: &str, messages: impl Iterator<Item = Envelope>) {
        let mut messages = messages.peekable();
        if messages.peek().is_none() {
            return;
        }
        self.change(|state| {
            let room = ELECTION_MESSAGES_MAX.saturating_sub(state.outbox.len());
            state.outbox.extend(messages.take(room));
            state.use_address(address);
        });
    }

    /// Changes the state, and wakes the task of the connection.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let task = {
            let mut state = self.0.lock();
            change(&mut state);
            state.task.take()
        };
        task.into_iter().for_each(Waker::wake);
    }

    /// Changes the state, and wakes all groups that wait for this.
    fn inform_groups(&self, change: impl FnOnce(&mut State)) {
        let (groups, full) = {
            let mut state = self.0.lock();
            change(&mut state);
            (std::mem::take(&mut state.groups), std::mem::take(&mut state.full))
        };
        groups.into_values().chain(full).for_each(Waker::wake);
    }
}

impl State {
    /// Adds an address for the next attempt to connect.
    fn use_address(&mut self, address: &str) {
        if self.address.is_empty() {
            address.clone_into(&mut self.address);
        }
        self.wanted.insert(address.to_owned());
    }

    /// Wakes the task of a group when the connection opens or ends.
    fn wait(&mut self, sender: u64, context: &Context<'_>) {
        let waker = self.groups.entry(sender).or_insert_with(|| context.waker().clone());
        waker.clone_from(context.waker());
    }

    /// Returns a copy of the last error, because each group needs its own.
    fn error(&self) -> TransportError {
        match &self.error {
            Some(TransportError::NotListening { peer, address }) => {
                TransportError::NotListening { peer: *peer, address: address.clone() }
            }
            Some(TransportError::Refused { peer, address, reason }) => {
                TransportError::Refused { peer: *peer, address: address.clone(), reason: reason.clone() }
            }
            Some(TransportError::Unreachable { peer, address, source }) => TransportError::Unreachable {
                peer: *peer,
                address: address.clone(),
                source: source.to_string().into(),
            },
            Some(TransportError::Unsupported) => TransportError::Unsupported,
            None => TransportError::Unreachable {
                peer: NodeId(0),
                address: self.address.clone(),
                source: "the connection was closed".into(),
            },
        }
    }
}

/// Opens the connection whenever a group needs it, and sends the messages.
async fn run(
    connection: Arc<Connection>,
    channel: Channel,
    (node, peer): (NodeId, NodeId),
    addresses: Arc<Addresses>,
    runtime: SharedRuntime,
) {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut failure_logged = false;
    while let Some((in_use, wanted)) = connection.needed().await {
        let opened = addresses.connect(channel, peer, &in_use, wanted).await;
        let is_open = opened.is_ok();
        let since = runtime.now();
        let error = match opened {
            Ok((link, address)) => {
                connection.0.lock().address.clone_from(&address);
                connection.0.lock().disk = link.known_disk();
                tracing::info!(%node, %peer, %address, ?channel, "connected");
                failure_logged = false;
                let check = |link: &dyn PeerLink| addresses.check(peer, &address, link);
                let Err(error) = connection.serve(link, check, &runtime).await else { return };
                error
            }
            Err(error) => error,
        };
        if !std::mem::replace(&mut failure_logged, true) {
            tracing::warn!(%node, %peer, ?channel, %error, "connection failed; retrying until it works");
        }
        connection.inform_groups(|state| {
            state.open = None;
            state.is_wanted = false;
            state.failures += u64::from(!is_open);
            state.error = Some(error);
            // The groups expect that messages get lost with their connection.
            state.outbox.clear();
        });
        if is_open && runtime.now().since(since) >= RETRY_MAX {
            // Connect again at once, to find out whether the process of the peer still exists.
            backoff.reset();
        } else {
            sleep(&*runtime, backoff.next(runtime.random())).await;
        }
    }
}

impl Connection {
    /// Waits until a group needs the connection, and returns the addresses to try. Returns `None` if the
    /// connection is no longer needed.
    async fn needed(&self) -> Option<(String, BTreeSet<String>)> {
        poll_fn(|context| {
            let mut state = self.0.lock();
            if state.is_stopped {
                return Poll::Ready(None);
            }
            if state.is_wanted || !state.outbox.is_empty() {
                return Poll::Ready(Some((state.address.clone(), std::mem::take(&mut state.wanted))));
            }
            state.task = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Sends all messages on an open connection. Returns `Ok` if the connection is no longer needed.
    async fn serve(
        &self,
        mut link: Box<dyn PeerLink>,
        check: impl Fn(&dyn PeerLink) -> Result<(), TransportError>,
        runtime: &SharedRuntime,
    ) -> Result<(), TransportError> {
        self.inform_groups(|state| {
            state.opened += 1;
            state.open = Some(state.opened);
        });
        let mut batch = Vec::new();
        let mut timer = runtime.timer();
        timer.reset(runtime.now().after(CHECK_EVERY));
        loop {
            let next = poll_fn(|context| {
                let mut state = self.0.lock();
                if !state.outbox.is_empty() {
                    std::mem::swap(&mut state.outbox, &mut batch);
                    state.batches += 1;
                    return Poll::Ready(Ok(Some(std::mem::take(&mut state.full))));
                }
                if state.is_stopped {
                    return Poll::Ready(Ok(None));
                }
                state.task = Some(context.waker().clone());
                drop(state);
                if timer.poll(context).is_ready() {
                    timer.reset(runtime.now().after(CHECK_EVERY));
                    return Poll::Ready(Ok(Some(Vec::new())));
                }
                link.poll_known_closed(context).map(Err)
            });
            let Some(full) = next.await? else { return Ok(()) };
            full.into_iter().for_each(Waker::wake);
            check(&*link)?;
            link.send(&mut batch).await?;
        }
    }
}

/// Sends the messages of one group on an open connection.
pub(super) struct Sender {
    connection: Arc<Connection>,
    id: u64,
    /// The number of the connection. If it has changed, messages may be lost.
    number: u64,
    /// The last batch with messages of this group, and their size.
    batch: u64,
    bytes: u64,
}

impl Sender {
    /// Waits until the connection is open, or until an attempt to open it has failed.
    pub(super) async fn open(connection: Arc<Connection>, address: &str) -> Result<Sender, TransportError> {
        let (id, failures) = {
            let mut state = connection.0.lock();
            state.senders += 1;
            (state.senders, state.failures)
        };
        let mut sender = Sender { connection, id, number: 0, batch: 0, bytes: 0 };
        sender.number = poll_fn(|context| {
            let mut state = sender.connection.0.lock();
            if let Some(number) = state.open {
                return Poll::Ready(Ok(number));
            }
            if state.failures != failures {
                return Poll::Ready(Err(state.error()));
            }
            state.wait(id, context);
            state.use_address(address);
            state.is_wanted = true;
            let task = state.task.take();
            drop(state);
            task.into_iter().for_each(Waker::wake);
            Poll::Pending
        })
        .await?;
        Ok(sender)
    }

    /// Returns the address at which the connection has reached the peer.
    pub(super) fn address(&self) -> String {
        self.connection.0.lock().address.clone()
    }

    pub(super) fn disk(&self) -> Option<(GroupId, u64)> {
        self.connection.0.lock().disk
    }

    /// Adds messages to the next batch. Waits while this group's part of the batch is full.
    pub(super) async fn send(&mut self, messages: Vec<Envelope>) -> Result<(), TransportError> {
        let mut messages = messages.into_iter().peekable();
        poll_fn(|context| {
            let mut state = self.connection.0.lock();
            if state.open != Some(self.number) {
                return Poll::Ready(Err(state.error()));
            }
            if self.batch != state.batches {
                (self.batch, self.bytes) = (state.batches, 0);
            }
            while let Some(envelope) = messages
                .next_if(|it| self.bytes == 0 || self.bytes + it.message.size_bytes() <= GROUP_BYTES_MAX)
            {
                self.bytes += envelope.message.size_bytes();
                state.outbox.push(envelope);
            }
            let is_done = messages.len() == 0;
            if !is_done {
                state.full.push(context.waker().clone());
            }
            let task = state.task.take();
            drop(state);
            task.into_iter().for_each(Waker::wake);
            if is_done { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }

    /// Returns `Ready` when the connection has ended.
    pub(super) fn poll_closed(&self, context: &Context<'_>) -> Poll<TransportError> {
        let mut state = self.connection.0.lock();
        if state.open != Some(self.number) {
            return Poll::Ready(state.error());
        }
        state.wait(self.id, context);
        Poll::Pending
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        let waker = self.connection.0.lock().groups.remove(&self.id);
        // Drop it without holding the lock, because it may drop its task.
        drop(waker);
    }
}
