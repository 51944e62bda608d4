//! Checks of every field, of the cluster, and of the optional methods.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Waker},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt, future::Shared, stream::FuturesUnordered};
use tokio::sync::oneshot;

use super::{Collector, TIMEOUT, TransportFixture, all, connect, numbered, open, received, within};
use crate::suite::{
    optional::Lacking,
    samples::{self, assert_same},
};
use raft_actor::{
    internal::missing::Method,
    message::Envelope,
    runtime::{sleep, timeout},
    status::Evidence,
    transport::{Inbox, Transport, TransportError},
    types::{GroupId, NodeId, SenderIdentity},
};

const FROM: NodeId = NodeId(1);
const DISK: Option<(GroupId, u64)> = Some((GroupId(7), u64::MAX));

/// Runs [`all`], and also checks every field and every optional method that is not [`omitted`](crate::suite).
/// Panics if a check fails.
///
/// `stranger` is the transport of a node of another cluster, which must not be able to connect. If your
/// server ignores [`Inbox::closed`] on purpose, omit `"Inbox::closed"`.
pub async fn check_strict(fixture: &mut impl TransportFixture, stranger: &dyn Transport, omitted: &[&str]) {
    let mut lacking = Lacking::default();
    every_field_arrives(fixture).await;
    only_the_right_node_of_the_cluster_responds(fixture, stranger).await;
    the_inbox_is_forwarded(fixture, &mut lacking, omitted).await;
    if !omitted.contains(&Method::PollClosed.name()) {
        a_link_reports_its_end(fixture, &mut lacking).await;
    }
    all(fixture).await;
    lacking.allow_only(omitted);
}

async fn every_field_arrives(fixture: &mut impl TransportFixture) {
    let to = NodeId(114);
    let (mut link, inbox) = open(fixture, FROM, to).await;
    // The groups of one batch have different identities.
    let envelope = |(number, message): (u32, _)| {
        let identity = SenderIdentity { incarnation: !u64::from(number), genesis: u64::from(number) << 58 };
        Envelope { group: GroupId(number << 26), from: FROM, to, identity, message }
    };
    let messages = super::samples().into_iter().chain(samples::messages());
    let sent = Vec::from_iter((0..).zip(messages).map(envelope));
    link.send(&mut sent.clone()).await.expect("a connection accepts every kind of message");
    assert_same(&received(fixture, &inbox, sent.len()).await, &sent, "every field of an envelope arrives");
}

async fn only_the_right_node_of_the_cluster_responds(
    fixture: &mut impl TransportFixture,
    stranger: &dyn Transport,
) {
    let address = fixture.listen(NodeId(111), Collector::new()).await;
    let own = fixture.transport(FROM);
    for (transport, to, who) in [
        (stranger, NodeId(111), "belongs to another cluster"),
        (&*own, NodeId(999), "is not the requested node"),
    ] {
        let main = within(fixture, TIMEOUT, transport.connect(to, &address)).await;
        assert!(main.is_err(), "`connect` fails if the other side {who}");
        // A simulated stranger may be on another network, where indeed nothing listens.
        let is_mistaken = to == NodeId(999) && matches!(main, Err(TransportError::NotListening { .. }));
        assert!(!is_mistaken, "`NotListening` means that nothing listens at the address");
        let elections = within(fixture, TIMEOUT, transport.connect_for_elections(to, &address)).await;
        assert!(elections.is_err(), "`connect_for_elections` fails if the other side {who}");
        let evidence = within(fixture, TIMEOUT, transport.evidence(to, &address)).await;
        assert!(evidence.is_err(), "`evidence` fails if the other side {who}");
    }
}

/// An inbox that implements every optional method.
struct FullInbox {
    evidence: Mutex<Evidence>,
    closed: Shared<oneshot::Receiver<()>>,
}

#[async_trait]
impl Inbox for FullInbox {
    fn deliver(&self, _: Vec<Envelope>) {}

    async fn closed(&self) {
        let _ = self.closed.clone().await;
    }

    async fn evidence(&self) -> Evidence {
        self.evidence.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn disk(&self) -> Option<(GroupId, u64)> {
        DISK
    }
}

async fn the_inbox_is_forwarded(
    fixture: &mut impl TransportFixture,
    lacking: &mut Lacking,
    omitted: &[&str],
) {
    let (to, (close, closed)) = (NodeId(112), oneshot::channel());
    let inbox = Arc::new(FullInbox { evidence: Mutex::default(), closed: closed.shared() });
    let address = fixture.listen(to, inbox.clone()).await;
    let (transport, runtime) = (fixture.transport(FROM), fixture.runtime());
    let mut link = connect(fixture, FROM, to, &address).await;
    assert!([DISK, None].contains(&link.disk()), "`PeerLink::disk` returns `Inbox::disk` of the peer");
    lacking.add_if(link.disk().is_none(), Method::Disk);
    if let Some(reached) = link.address().map(str::to_owned) {
        let again = within(fixture, TIMEOUT, transport.connect(to, &reached)).await;
        link = again.expect("`PeerLink::address` returns an address of the peer");
    }
    for sample in [samples::evidence(), Evidence::default()] {
        *inbox.evidence.lock().unwrap_or_else(PoisonError::into_inner) = sample.clone();
        let found =
            within(fixture, TIMEOUT, lacking.defaults.watch(|| transport.evidence(to, &address))).await;
        let name = Method::Evidence.name();
        if !omitted.contains(&name) && !lacking.defaults.names().contains(name) {
            let rule = "`Transport::evidence` returns every field of the peer's current `Inbox::evidence`";
            assert_same(&found.expect(rule), &sample, rule);
        }
    }
    if !omitted.contains(&"Inbox::closed") {
        let _ = close.send(());
        let broken = timeout(&*runtime, TIMEOUT, async {
            while link.send(&mut vec![numbered(FROM, to, 0)]).await.is_ok() {
                sleep(&*runtime, Duration::from_millis(10)).await;
            }
        });
        broken.await.expect("when `Inbox::closed` returns, the transport closes its connections");
    }
    fixture.stop(to).await;
}

async fn a_link_reports_its_end(fixture: &mut impl TransportFixture, lacking: &mut Lacking) {
    let (to, runtime) = (NodeId(113), fixture.runtime());
    let (mut link, _inbox) = open(fixture, FROM, to).await;
    let early = lacking.defaults.probe(|| link.poll_closed(&mut Context::from_waker(Waker::noop())));
    assert!(early.is_pending(), "`poll_closed` is pending while the peer runs");
    if !lacking.defaults.names().contains(Method::PollClosed.name()) {
        // With a waker of its own, the link is polled again only if it wakes its task.
        let mut closed = FuturesUnordered::from_iter([poll_fn(|task| link.poll_closed(task))]);
        assert!(closed.next().now_or_never().is_none(), "`poll_closed` is pending while the peer runs");
        fixture.stop(to).await;
        let error = timeout(&*runtime, TIMEOUT, closed.next()).await;
        assert!(error.is_some(), "`poll_closed` wakes its task, and is ready when the peer has stopped");
    }
}
