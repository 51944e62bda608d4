//! A replicator keeps the connection to one peer and sends messages to it. It waits for the network so that
//! no other actor has to, and reports to the consensus actor when the connection breaks. Messages that can't
//! be sent are dropped, because Raft tolerates lost messages.

use std::{
    sync::Arc,
    task::{Context as TaskContext, Poll},
    time::Duration,
};

use super::{
    expected_disk::ExpectedDisk,
    messages::{ConnectionChange, ToConsensus, ToReplicator},
};
use crate::{
    environment::{
        runtime::{
            Affinity, Backoff, Runtime as _,
            actor::{Actor, Context},
            mailbox::Addr,
            sleep,
        },
        transport::{PeerLink, Transport, TransportError},
    },
    model::{
        message::{Envelope, IdentityMismatch, Message},
        types::{GroupId, NodeId, SenderIdentity, Time},
    },
};

/// The minimum delay before a replicator reconnects. When a process dies, its connections close shortly
/// before its port does. A replicator that reconnects in between is disconnected again, and only the next
/// attempt shows that the process is gone.
const RECONNECT_MIN: Duration = Duration::from_millis(2);

/// The maximum delay. It is a fraction of an election timeout, so that a short network failure does not cause
/// an election. It is also long enough not to flood the peer with attempts.
const RECONNECT_MAX: Duration = Duration::from_millis(100);

/// How long a connection for a single message stays open, so that closing it does not lose the message.
const LINGER: Duration = Duration::from_secs(1);

/// The sender and the receiver of a connection.
pub(crate) struct Route {
    pub(crate) group: GroupId,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) address: String,
    pub(crate) identity: SenderIdentity,
    /// Tells the replicators of a node apart.
    pub(crate) number: u64,
}

pub(crate) struct Replicator {
    route: Route,
    /// The addresses to try in turn, the most likely one first.
    candidates: Vec<String>,
    expected: Arc<ExpectedDisk>,
    transport: Arc<dyn Transport>,
    consensus: Addr<ToConsensus>,
    connection: Connection,
    backoff: Backoff,
    /// Whether this replicator logs the state of its connection. If several groups share the connection,
    /// only one log message is needed for all of them.
    logs: bool,
    /// Whether the connection failure has been logged. Reset when the connection is open again.
    failure_logged: bool,
    outbox: Vec<Envelope>,
}

enum Connection {
    /// The replicator connects when it has a message to send.
    New,
    Open {
        link: Box<dyn PeerLink>,
        since: Time,
        closed_by_peer: Option<TransportError>,
    },
    /// The replicator connects again at this time.
    Broken {
        retry_at: Time,
    },
}

impl Replicator {
    pub(crate) fn new(
        route: Route,
        transport: Arc<dyn Transport>,
        consensus: Addr<ToConsensus>,
        logs: bool,
    ) -> Replicator {
        let backoff = Backoff::new(RECONNECT_MIN, RECONNECT_MAX);
        let (connection, outbox) = (Connection::New, Vec::new());
        Replicator {
            route,
            candidates: Vec::new(),
            expected: Arc::default(),
            transport,
            consensus,
            connection,
            backoff,
            logs,
            failure_logged: false,
            outbox,
        }
    }

    /// Sends the messages in the outbox, or drops them if there is no connection.
    async fn send(&mut self, context: &Context<ToReplicator>) {
        let Connection::Open { link, since, .. } = &mut self.connection else { return self.drop_unsent() };
        if let Err(error) = link.send(&mut self.outbox).await {
            // The peer may have received any part of the batch, so don't resend it: a forwarded write could
            // be applied twice. Its client gets an unknown outcome.
            self.outbox.clear();
            let since = *since;
            self.disconnected(&error, since, context).await;
        }
    }

    async fn connect(&mut self, context: &Context<ToReplicator>) {
        let Route { group, from, to, address, .. } = &mut self.route;
        let checked = self.transport.connect(*to, address).await.and_then(|link| {
            let disk = disk_in(*group, &*link);
            self.expected.check(*to, link.address().unwrap_or(address), disk).map(|()| (link, disk))
        });
        match checked {
            Ok((link, disk)) => {
                if self.logs {
                    tracing::info!(node = %from, peer = %to, %address, "connected");
                }
                *address = link.address().unwrap_or(address).to_owned();
                self.connection = Connection::Open { link, since: context.now(), closed_by_peer: None };
                self.backoff.reset();
                self.failure_logged = false;
                self.report(ConnectionChange::Opened { address: self.route.address.clone(), disk });
            }
            Err(error) => {
                // The peer may well be running if nothing listens at one of its less likely addresses.
                let is_likely: bool = self.candidates.first().is_none_or(|first| first == address);
                if error.is_not_a_member(*from) {
                    self.consensus.send(ToConsensus::NotAMember { peer: *to });
                }
                let mut later = self.candidates.iter().skip_while(|candidate| *candidate != address);
                if let Some(next) = later.nth(1).or(self.candidates.first()) {
                    address.clone_from(next);
                }
                if is_likely && matches!(error, TransportError::NotListening { .. }) {
                    self.report(ConnectionChange::Refused);
                }
                self.failed(&error, context);
            }
        }
    }

    /// An outdated address can take a timeout to fail, so another task waits for it.
    fn probe(&self, address: String, context: &Context<ToReplicator>) {
        let (transport, consensus, peer) = (self.transport.clone(), self.consensus.clone(), self.route.to);
        let disk =
            if let Connection::Open { link, .. } = &self.connection { link.known_disk() } else { None };
        let probe = async move {
            let opened = transport.connect_for_elections(peer, &address).await;
            if !opened.is_ok_and(|link| disk.is_none() || link.known_disk() == disk) {
                consensus.send(ToConsensus::ProbeFailed { peer, address });
            }
        };
        context.runtime().spawn("probe", Affinity::Group(self.route.group), Box::pin(probe));
    }

    fn reject(&self, address: String, disk: u64, reason: IdentityMismatch, context: &Context<ToReplicator>) {
        let (transport, runtime) = (self.transport.clone(), context.runtime().clone());
        let Route { group, from, to, identity, .. } = self.route;
        let mut batch =
            vec![Envelope { group, from, to, identity, message: Message::IdentityMismatch(reason) }];
        // After a failure, a later announcement of that process causes another attempt.
        let reject = async move {
            if let Ok(mut link) = transport.connect_for_elections(to, &address).await
                && disk_in(group, &*link).is_none_or(|reached| reached == disk)
                && link.send(&mut batch).await.is_ok()
            {
                sleep(&runtime, LINGER).await;
            }
        };
        context.runtime().spawn("rejection", Affinity::Group(group), Box::pin(reject));
    }

    fn expect(&mut self, expected: Arc<ExpectedDisk>, context: &Context<ToReplicator>) {
        self.expected = expected;
        let Route { group, to, address, .. } = &self.route;
        if let Connection::Open { link, .. } = &self.connection
            && let Err(error) = self.expected.check(*to, address, disk_in(*group, &**link))
        {
            self.failed(&error, context);
        }
    }

    /// Called when the connection is lost. Reconnects at once to find out whether the peer's process still
    /// exists, because writes that wait for a leader should not wait for a dead one. If the connection was
    /// open only briefly, the replicator waits before it reconnects.
    async fn disconnected(&mut self, error: &TransportError, since: Time, context: &Context<ToReplicator>) {
        self.failed(error, context);
        if context.now().since(since) >= RECONNECT_MAX {
            self.connect(context).await;
        }
    }

    /// Called when there is no connection. Logs the failure once, not at each attempt. The replicator
    /// reconnects later even if it has nothing to send: a delayed message from a dead leader may reach the
    /// core after the first report that the leader is gone, and then a second report is needed.
    fn failed(&mut self, error: &TransportError, context: &Context<ToReplicator>) {
        // Report unsent writes before the broken connection. Otherwise, the consensus actor would count them
        // among the writes that may have arrived.
        self.drop_unsent();
        let retry_at = context.now().after(self.backoff.next(context.runtime().random()));
        self.connection = Connection::Broken { retry_at };
        let Route { from, to, .. } = self.route;
        if self.logs && !std::mem::replace(&mut self.failure_logged, true) {
            tracing::warn!(node = %from, peer = %to, %error, "connection failed; retrying until it works");
        }
        self.report(ConnectionChange::Broken);
    }

    fn report(&self, change: ConnectionChange) {
        let Route { to: peer, number: replicator, .. } = self.route;
        self.consensus.send(ToConsensus::Connection { peer, replicator, change });
    }

    /// Drops the unsent messages. The forwarded writes among them have certainly not been executed, so they
    /// can be forwarded again.
    fn drop_unsent(&mut self) {
        for envelope in self.outbox.drain(..) {
            if let Message::ForwardWrites(forward) = envelope.message {
                self.consensus.send(ToConsensus::WritesNotForwarded { id: forward.id });
            }
        }
    }
}

/// Returns the incarnation that the peer has reported, if it is that of this group.
fn disk_in(group: GroupId, link: &dyn PeerLink) -> Option<u64> {
    link.known_disk().filter(|disk| disk.0 == group).map(|disk| disk.1)
}

impl Actor for Replicator {
    type Message = ToReplicator;

    async fn handle(&mut self, batch: &mut Vec<ToReplicator>, context: &mut Context<ToReplicator>) {
        let Route { group, from, to, .. } = self.route;
        for message in batch.drain(..) {
            match message {
                ToReplicator::Send(message) => {
                    let identity = self.route.identity;
                    self.outbox.push(Envelope { group, from, to, identity, message });
                }
                ToReplicator::ChangeIdentity(identity) => self.route.identity = identity,
                ToReplicator::ChangeCandidates(candidates) => self.candidates = candidates,
                ToReplicator::Expect(expected) => self.expect(expected, context),
                ToReplicator::Reject { address, disk, reason } => self.reject(address, disk, reason, context),
                ToReplicator::Probe(address) => self.probe(address, context),
                ToReplicator::ChangeAddress(address) if address == self.route.address => {}
                ToReplicator::ChangeAddress(address) => {
                    self.route.address = address;
                    self.connection = match self.connection {
                        // The peer counts as unreachable until a connection works, so keep trying.
                        Connection::Broken { .. } => Connection::Broken { retry_at: context.now() },
                        _ => Connection::New,
                    };
                    self.backoff.reset();
                }
                // Messages before this one are still sent, including replies to clients of other nodes.
                ToReplicator::Stop => context.stop(),
            }
        }
        if self.outbox.is_empty() && context.is_stopping() {
            return;
        }
        let connects = match self.connection {
            Connection::New => !self.outbox.is_empty(),
            Connection::Open { .. } => false,
            Connection::Broken { retry_at } => context.now() >= retry_at,
        };
        if connects {
            self.connect(context).await;
        }
        if !self.outbox.is_empty() {
            self.send(context).await;
        }
        if let Connection::Open { since, closed_by_peer, .. } = &mut self.connection
            && let Some(error) = closed_by_peer.take()
        {
            let since = *since;
            self.disconnected(&error, since, context).await;
        }
        if let Connection::Broken { retry_at } = self.connection {
            context.set_deadline(retry_at);
        }
    }

    fn poll_event(&mut self, task: &mut TaskContext<'_>) -> Poll<()> {
        match &mut self.connection {
            Connection::Open { link, closed_by_peer, .. } => {
                link.poll_known_closed(task).map(|error| *closed_by_peer = Some(error))
            }
            Connection::New | Connection::Broken { .. } => Poll::Pending,
        }
    }
}
