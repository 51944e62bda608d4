//! Conformance suite for [`Transport`].
//!
//! Implement [`TransportFixture`] for your transport, and call [`check_strict`] in a test. If the transport
//! violates the contract, the suite panics with a message that names the broken rule.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::Shared, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    optional::allow_only,
    samples::{self, assert_same},
};
use raft_actor::{
    entry::{Entry, Payload, SnapshotMeta},
    error::WriteError,
    internal::missing::{Method, MissingMethods},
    membership::{ChangeError, Membership, MembershipChange},
    message::{
        AnnounceAddress, AppendEntries, AppendEntriesReply, AppendOutcome, Envelope, ForwardMembershipChange,
        ForwardMembershipChangeReply, ForwardWrites, ForwardWritesReply, IdentityMismatch, InstallSnapshot,
        InstallSnapshotReply, Message, ReadId, ReadIndex, ReadIndexReply, Readiness, ReplicatedIndex,
        RequestVote, RequestVoteReply, ShardMessage, TimeoutNow,
    },
    runtime::{SharedRuntime, sleep, timeout},
    status::Evidence,
    transport::{Inbox, PeerLink, Transport, TransportError},
    types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, SenderIdentity, Term},
};

/// How long the suite waits for something that should happen immediately.
const TIMEOUT: Duration = Duration::from_secs(20);

const FROM: NodeId = NodeId(1);
const DISK: Option<(GroupId, u64)> = Some((GroupId(7), u64::MAX));

/// Gives the suite access to the transport under test.
#[async_trait]
pub trait TransportFixture: Send {
    /// Returns the runtime on which the suite runs its timers.
    fn runtime(&self) -> SharedRuntime;

    /// Returns the transport with which `node` sends.
    fn transport(&self, node: NodeId) -> Box<dyn Transport>;

    /// Makes `node` reachable and returns its address. Messages to this node go to `inbox`.
    async fn listen(&mut self, node: NodeId, inbox: Arc<dyn Inbox>) -> String;

    /// Makes `node` unreachable, as if its process had ended.
    async fn stop(&mut self, node: NodeId);

    /// Stops `node` from reading, as if its process were suspended. The suite calls this at most once per
    /// node, and afterwards only stops the node.
    async fn freeze(&mut self, node: NodeId);

    /// Returns an address on which no node listens.
    fn nowhere(&self) -> String;

    /// Returns the maximum time until a failing `connect` returns an error.
    fn connect_deadline(&self) -> Duration;
}

/// An inbox that stores its messages, so that a test can wait for them.
#[derive(Default)]
pub struct Collector(Mutex<Collected>);

#[derive(Default)]
struct Collected {
    envelopes: Vec<Envelope>,
    reader: Option<Waker>,
}

impl Collector {
    /// Creates an empty collector.
    pub fn new() -> Arc<Collector> {
        Arc::default()
    }

    /// Returns the number of envelopes that have arrived and were not taken yet.
    pub fn len(&self) -> usize {
        self.0.lock().envelopes.len()
    }

    /// Returns true if no envelopes are waiting.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits for at least `count` envelopes, and takes all that have arrived.
    pub async fn take(&self, count: usize) -> Vec<Envelope> {
        poll_fn(|context| {
            let mut collected = self.0.lock();
            if collected.envelopes.len() >= count {
                return Poll::Ready(std::mem::take(&mut collected.envelopes));
            }
            collected.reader = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl Inbox for Collector {
    fn deliver(&self, batch: Vec<Envelope>) {
        let reader = {
            let mut collected = self.0.lock();
            collected.envelopes.extend(batch);
            collected.reader.take()
        };
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

/// Checks the contract, every field and every optional method that is not [`omitted`](crate::suite).
/// Panics if a check fails.
///
/// `stranger` is the transport of a node of another cluster, which must not be able to connect. If your
/// server ignores [`Inbox::closed`] on purpose, omit `"Inbox::closed"`.
pub async fn check_strict(fixture: &mut impl TransportFixture, stranger: &dyn Transport, omitted: &[&str]) {
    let lacking = MissingMethods::default();
    every_field_arrives(fixture).await;
    only_the_right_node_of_the_cluster_responds(fixture, stranger).await;
    the_inbox_is_forwarded(fixture, &lacking, omitted).await;
    if !omitted.contains(&Method::PollClosed.name()) {
        a_link_reports_its_end(fixture, &lacking).await;
    }
    every_kind_of_message_arrives_unchanged(fixture).await;
    messages_arrive_in_order_and_once(fixture).await;
    a_large_batch_arrives_in_order(fixture).await;
    large_messages_arrive_unchanged(fixture).await;
    messages_of_two_senders_arrive_in_order(fixture).await;
    a_node_can_open_a_second_connection_for_elections(fixture).await;
    a_connection_to_the_wrong_node_is_rejected(fixture).await;
    connecting_to_an_unused_address_fails_in_time(fixture).await;
    a_broken_connection_returns_errors_and_a_new_one_works(fixture).await;
    a_connection_to_a_frozen_peer_breaks(fixture).await;
    allow_only(&lacking, omitted);
}

/// Checks that every kind of message arrives unchanged, for several groups.
async fn every_kind_of_message_arrives_unchanged(fixture: &mut impl TransportFixture) {
    let (from, to) = (NodeId(1), NodeId(101));
    let (mut link, inbox) = open(fixture, from, to).await;
    let sent: Vec<Envelope> = samples()
        .into_iter()
        .enumerate()
        .map(|(number, message)| Envelope {
            group: GroupId(number as u32 % 3),
            from,
            to,
            identity: SenderIdentity::default(),
            message,
        })
        .collect();
    let mut batch = sent.clone();
    link.send(&mut batch).await.expect("a new connection accepts a batch");
    assert!(batch.is_empty(), "send leaves the batch empty");
    link.send(&mut batch).await.expect("an empty batch can be sent");
    assert_eq!(received(fixture, &inbox, sent.len()).await, sent, "the messages are unchanged");
}

/// Sends many small batches on one link as fast as possible.
async fn messages_arrive_in_order_and_once(fixture: &mut impl TransportFixture) {
    let (from, to) = (NodeId(1), NodeId(102));
    let (mut link, inbox) = open(fixture, from, to).await;
    let mut batch = Vec::new();
    let mut next = 0;
    for size in (1..=20).cycle().take(500) {
        batch.extend((next..next + size).map(|number| numbered(from, to, number)));
        next += size;
        link.send(&mut batch).await.expect("the connection works");
    }
    check_numbers(&received(fixture, &inbox, next as usize).await, next);
    sleep(&*fixture.runtime(), Duration::from_millis(50)).await;
    assert!(inbox.is_empty(), "no message arrives twice");
}

/// Sends one batch with more messages than fit into any frame.
async fn a_large_batch_arrives_in_order(fixture: &mut impl TransportFixture) {
    let (from, to) = (NodeId(1), NodeId(103));
    let (mut link, inbox) = open(fixture, from, to).await;
    let mut batch: Vec<Envelope> = (0..70_000).map(|number| numbered(from, to, number)).collect();
    link.send(&mut batch).await.expect("a connection carries batches of any size");
    check_numbers(&received(fixture, &inbox, 70_000).await, 70_000);
}

/// Sends a command of 8 MiB, and an AppendEntries message with 4,096 entries of 1 KiB each.
async fn large_messages_arrive_unchanged(fixture: &mut impl TransportFixture) {
    let (from, to) = (NodeId(1), NodeId(104));
    let (mut link, inbox) = open(fixture, from, to).await;
    let noise = |bytes: usize, seed: u64| {
        let mut data = vec![0; bytes];
        fastrand::Rng::with_seed(seed).fill(&mut data);
        Bytes::from(data)
    };
    let large = append(vec![noise(8 << 20, 1)]);
    let many = append((0..4096).map(|number| noise(1024, number)).collect());
    let envelope =
        |message| Envelope { group: GroupId(0), from, to, identity: SenderIdentity::default(), message };
    let sent = vec![envelope(large), numbered(from, to, 7), envelope(many)];
    link.send(&mut sent.clone()).await.expect("a connection carries messages of any size");
    // `assert_eq` would print megabytes.
    assert!(received(fixture, &inbox, sent.len()).await == sent, "large messages arrive unchanged");
}

/// Checks that the messages of each link arrive in order when two nodes send to the same receiver.
async fn messages_of_two_senders_arrive_in_order(fixture: &mut impl TransportFixture) {
    let to = NodeId(105);
    let (mut first, inbox) = open(fixture, NodeId(1), to).await;
    let address = fixture.listen(to, inbox.clone()).await;
    drop(first);
    first = connect(fixture, NodeId(1), to, &address).await;
    let mut second = connect(fixture, NodeId(2), to, &address).await;
    for number in 0..200 {
        first.send(&mut vec![numbered(NodeId(1), to, number)]).await.expect("the first connection works");
        second.send(&mut vec![numbered(NodeId(2), to, number)]).await.expect("the second connection works");
    }
    let (of_first, of_second): (Vec<_>, Vec<_>) =
        received(fixture, &inbox, 400).await.into_iter().partition(|envelope| envelope.from == NodeId(1));
    check_numbers(&of_first, 200);
    check_numbers(&of_second, 200);
}

/// Checks that the connection for elections and the other one work at the same time.
async fn a_node_can_open_a_second_connection_for_elections(fixture: &mut impl TransportFixture) {
    let (from, to) = (NodeId(1), NodeId(110));
    let inbox = Collector::new();
    let address = fixture.listen(to, inbox.clone()).await;
    let transport = fixture.transport(from);
    let first = within(fixture, TIMEOUT, transport.connect(to, &address)).await;
    let mut first = first.expect("it is possible to connect to a running node");
    let second = within(fixture, TIMEOUT, transport.connect_for_elections(to, &address)).await;
    let mut second = second.expect("a node can open a connection for elections");
    for number in 0..20 {
        let link = if number % 2 == 0 { &mut first } else { &mut second };
        link.send(&mut vec![numbered(from, to, number)]).await.expect("both connections work");
        assert_eq!(received(fixture, &inbox, 1).await, [numbered(from, to, number)]);
    }
}

/// Checks that a node rejects a link that was meant for a different node. This happens if an address was
/// reassigned.
async fn a_connection_to_the_wrong_node_is_rejected(fixture: &mut impl TransportFixture) {
    let inbox = Collector::new();
    let address = fixture.listen(NodeId(106), inbox.clone()).await;
    let transport = fixture.transport(NodeId(1));
    let outcome = within(fixture, TIMEOUT, transport.connect(NodeId(999), &address)).await;
    assert!(outcome.is_err(), "a connection fails if the other side is not the requested node");
    assert!(inbox.is_empty());
}

/// Checks that connecting to an address without a node fails within the deadline.
async fn connecting_to_an_unused_address_fails_in_time(fixture: &mut impl TransportFixture) {
    let transport = fixture.transport(NodeId(1));
    let address = fixture.nowhere();
    let limit = fixture.connect_deadline() + Duration::from_secs(1);
    let outcome = within(fixture, limit, transport.connect(NodeId(107), &address)).await;
    match outcome.map(|_| ()) {
        Err(TransportError::Unreachable { peer, .. } | TransportError::NotListening { peer, .. }) => {
            assert_eq!(peer, NodeId(107), "the error contains the id of the wanted node");
        }
        other => panic!("no node listens at {address}, but the result was {other:?}"),
    }
}

/// Checks a link while the process of its peer stops and starts again.
async fn a_broken_connection_returns_errors_and_a_new_one_works(fixture: &mut impl TransportFixture) {
    let (from, to) = (NodeId(1), NodeId(108));
    let (mut link, inbox) = open(fixture, from, to).await;
    link.send(&mut vec![numbered(from, to, 0)]).await.expect("the connection works");
    check_numbers(&received(fixture, &inbox, 1).await, 1);

    fixture.stop(to).await;
    let runtime = fixture.runtime();
    let noticed = timeout(&*runtime, TIMEOUT, async {
        // Messages that are sent before the link notices the stop are lost.
        while link.send(&mut vec![numbered(from, to, 1)]).await.is_ok() {
            sleep(&*runtime, Duration::from_millis(10)).await;
        }
    });
    noticed.await.expect("a sender must notice that its peer has stopped");
    let mut batch = vec![numbered(from, to, 2)];
    assert!(link.send(&mut batch).await.is_err(), "a broken connection stays broken");
    assert_eq!(batch, [numbered(from, to, 2)], "a failed send does not change the batch");
    // The node may have stopped shortly after `stop` returned. The sender has noticed the stop, so no more
    // messages can arrive.
    let last_messages = inbox.take(0).await;
    assert!(last_messages.iter().all(|envelope| *envelope == numbered(from, to, 1)), "{last_messages:?}");

    let restarted = Collector::new();
    let address = fixture.listen(to, restarted.clone()).await;
    assert!(link.send(&mut vec![numbered(from, to, 3)]).await.is_err(), "a broken connection stays broken");
    let mut link = connect(fixture, from, to, &address).await;
    link.send(&mut vec![numbered(from, to, 0)]).await.expect("the new connection works");
    check_numbers(&received(fixture, &restarted, 1).await, 1);
    assert!(inbox.is_empty(), "a stopped node receives nothing");
}

/// Checks that a link breaks if its peer stops reading, usually in the middle of a message.
async fn a_connection_to_a_frozen_peer_breaks(fixture: &mut impl TransportFixture) {
    let (from, to) = (NodeId(1), NodeId(109));
    let (mut link, inbox) = open(fixture, from, to).await;
    link.send(&mut vec![numbered(from, to, 0)]).await.expect("the connection works");
    check_numbers(&received(fixture, &inbox, 1).await, 1);

    fixture.freeze(to).await;
    // This is more than the buffers between the two nodes can hold.
    let large = append(vec![Bytes::from(vec![7; 16 << 20])]);
    let large = Envelope { message: large, ..numbered(from, to, 0) };
    let sent = vec![numbered(from, to, 1), large, numbered(from, to, 2)];
    let mut batch = Vec::new();
    let sending = async {
        while batch.is_empty() {
            batch.clone_from(&sent);
            if link.send(&mut batch).await.is_err() {
                break;
            }
        }
    };
    within(fixture, TIMEOUT, sending).await;
    // `assert_eq` would print megabytes.
    assert!(batch == sent, "a failed send does not change the batch");
    assert!(link.send(&mut vec![numbered(from, to, 3)]).await.is_err(), "a link that was given up is broken");
    fixture.stop(to).await;
}

/// Returns messages of every kind, with every kind of entry, outcome and result, and with the smallest and
/// largest numbers.
pub fn samples() -> Vec<Message> {
    let id = |term, index| LogId::new(Term(term), LogIndex(index));
    let members = Membership::new([(NodeId(1), "a:1".to_owned()), (NodeId(2), "b:2".to_owned())])
        .expect("a membership can have two nodes")
        .with_learner(NodeId(3), "c:3".to_owned());
    let entries = vec![
        Entry::new(id(3, 8), Payload::Noop),
        Entry::new(id(3, 9), Payload::Command(Bytes::from_static(b"a command"))),
        Entry::new(id(4, 10), Payload::Command(Bytes::new())).with_time(ClusterTime::MAX),
        Entry::new(id(u64::MAX, 11), Payload::Membership(Box::new(members.clone()))),
    ];
    let reply = |outcome| {
        let readiness = Readiness { version: 3, needs_snapshot: Some(LogIndex(5)) };
        let (term, round, fenced) = (Term(4), 17, true);
        Message::AppendEntriesReply(AppendEntriesReply { term, round, fenced, readiness, outcome })
    };
    let read =
        |read_index| Message::ReadIndexReply(ReadIndexReply { term: Term(4), id: ReadId(5), read_index });
    let mut samples = vec![
        Message::RequestVote(RequestVote {
            term: Term(u64::MAX),
            last_log_id: id(3, 7),
            pre_vote: true,
            leadership_transfer: false,
        }),
        Message::RequestVoteReply(RequestVoteReply { term: Term(1), vote_granted: true, pre_vote: false }),
        Message::AppendEntries(AppendEntries {
            term: Term(4),
            prev_log_id: id(2, 7),
            entries: entries.into(),
            leader_commit: LogIndex(6),
            round: u64::MAX,
            match_index: LogIndex(5),
        }),
        Message::AppendEntries(AppendEntries {
            term: Term(4),
            prev_log_id: LogId::ZERO,
            entries: Vec::new().into(),
            leader_commit: LogIndex(0),
            round: 0,
            match_index: LogIndex(0),
        }),
        reply(AppendOutcome::Matched { match_index: LogIndex(u64::MAX) }),
        reply(AppendOutcome::Conflict { rejected: id(2, 7), hint: id(1, 5) }),
        reply(AppendOutcome::StaleTerm),
        Message::ReplicatedIndex(ReplicatedIndex { term: Term(4), index: LogIndex(9) }),
        Message::TimeoutNow(TimeoutNow { term: Term(4) }),
        Message::ReadIndex(ReadIndex { term: Term(4), id: ReadId(5) }),
        read(Some(LogIndex(11))),
        read(None),
        Message::ForwardWrites(ForwardWrites {
            id: 1,
            commands: vec![Bytes::from_static(b"first"), Bytes::new()],
        }),
        Message::ForwardWritesReply(ForwardWritesReply { id: 1, results: result_samples(id(4, 12)) }),
    ];
    samples.extend(snapshot_samples(members));
    samples.extend(samples_of_members_and_shards());
    samples
}

fn result_samples(id: LogId) -> Vec<Result<(LogId, Bytes), WriteError>> {
    vec![
        Ok((id, Bytes::from_static(b"output"))),
        Err(WriteError::NotLeader { leader: None }),
        Err(WriteError::NotLeader { leader: Some(NodeId(2)) }),
        Err(WriteError::Overloaded),
        Err(WriteError::TooLarge { bytes: 3, bytes_max: 2 }),
        Err(WriteError::Unknown),
        Err(WriteError::Stopped),
        Err(WriteError::NotYet { version: 3, in_force: 2 }),
        Err(WriteError::Rejected { reason: "a duplicate".to_owned() }),
        Err(WriteError::Unreachable { reason: "a full outbox".to_owned() }),
    ]
}

fn snapshot_samples(members: Membership) -> [Message; 2] {
    let id = |term, index| LogId::new(Term(term), LogIndex(index));
    [
        Message::InstallSnapshot(InstallSnapshot {
            term: Term(4),
            snapshot: SnapshotMeta {
                id: u64::MAX,
                last: id(3, 9),
                time: ClusterTime(77),
                membership: Box::new(members),
                membership_log_id: id(1, 1),
                size_bytes: 1_000_000,
                without_state: true,
            },
            offset: 999_991,
            data: Bytes::from_static(b"the end."),
            done: true,
        }),
        Message::InstallSnapshotReply(InstallSnapshotReply {
            term: Term(4),
            snapshot_id: u64::MAX,
            next_offset: 1_000_000,
            installed: false,
        }),
    ]
}

fn samples_of_members_and_shards() -> Vec<Message> {
    let change = MembershipChange::new().add_learner(NodeId(4), "d:4").promote(NodeId(3)).remove(NodeId(1));
    let log_id = LogId::new(Term(4), LogIndex(13));
    vec![
        Message::AnnounceAddress(AnnounceAddress { address: "d:4".to_owned() }),
        Message::ForwardMembershipChange(ForwardMembershipChange { id: 1, change }),
        Message::ForwardMembershipChangeReply(ForwardMembershipChangeReply { id: 1, result: Ok(log_id) }),
        Message::ForwardMembershipChangeReply(ForwardMembershipChangeReply {
            id: 2,
            result: Err(ChangeError::InProgress),
        }),
        Message::IdentityMismatch(IdentityMismatch::ReplacedDisk { node: NodeId(3) }),
        Message::IdentityMismatch(IdentityMismatch::DifferentCluster {
            node: NodeId(3),
            refused_by: NodeId(1),
        }),
        Message::ShardRequest(ShardMessage { id: 5, body: Bytes::from_static(b"request") }),
        Message::ShardReply(ShardMessage { id: 5, body: Bytes::from_static(b"reply") }),
    ]
}

fn append(commands: Vec<Bytes>) -> Message {
    let entry = |(number, command)| {
        Entry::new(LogId::new(Term(1), LogIndex(number as u64 + 1)), Payload::Command(command))
    };
    Message::AppendEntries(AppendEntries {
        term: Term(1),
        prev_log_id: LogId::ZERO,
        entries: commands.into_iter().enumerate().map(entry).collect::<Vec<_>>().into(),
        leader_commit: LogIndex(0),
        round: 0,
        match_index: LogIndex(0),
    })
}

fn numbered(from: NodeId, to: NodeId, number: u64) -> Envelope {
    let message = Message::ReadIndex(ReadIndex { term: Term(1), id: ReadId(number) });
    Envelope { group: GroupId(0), from, to, identity: SenderIdentity::default(), message }
}

fn check_numbers(envelopes: &[Envelope], count: u64) {
    let number = |envelope: &Envelope| match envelope.message {
        Message::ReadIndex(ReadIndex { id, .. }) => id.0,
        ref other => panic!("only messages that were sent arrive, but {other:?} was not"),
    };
    let arrived: Vec<u64> = envelopes.iter().map(number).collect();
    assert_eq!(arrived.len() as u64, count, "each message arrives once");
    assert!(arrived.iter().copied().eq(0..count), "messages arrive in the order sent");
}

async fn open(
    fixture: &mut impl TransportFixture,
    from: NodeId,
    to: NodeId,
) -> (Box<dyn PeerLink>, Arc<Collector>) {
    let inbox = Collector::new();
    let address = fixture.listen(to, inbox.clone()).await;
    (connect(fixture, from, to, &address).await, inbox)
}

async fn connect(
    fixture: &mut impl TransportFixture,
    from: NodeId,
    to: NodeId,
    address: &str,
) -> Box<dyn PeerLink> {
    let transport = fixture.transport(from);
    let link = within(fixture, TIMEOUT, transport.connect(to, address)).await;
    link.unwrap_or_else(|error| panic!("it is possible to connect to a running node: {error}"))
}

/// Waits for `count` envelopes.
async fn received(fixture: &impl TransportFixture, inbox: &Collector, count: usize) -> Vec<Envelope> {
    let envelopes = timeout(&*fixture.runtime(), TIMEOUT, inbox.take(count)).await;
    envelopes.unwrap_or_else(|| panic!("all messages arrive: {} of {count} have arrived", inbox.len()))
}

async fn within<T>(fixture: &impl TransportFixture, limit: Duration, work: impl Future<Output = T>) -> T {
    let outcome = timeout(&*fixture.runtime(), limit, work).await;
    outcome.unwrap_or_else(|| {
        panic!("a transport must return an error within {limit:?}, whatever the peer does")
    })
}

async fn every_field_arrives(fixture: &mut impl TransportFixture) {
    let to = NodeId(114);
    let (mut link, inbox) = open(fixture, FROM, to).await;
    // The groups of one batch have different identities.
    let envelope = |(number, message): (u32, _)| {
        let identity = SenderIdentity { incarnation: !u64::from(number), genesis: u64::from(number) << 58 };
        Envelope { group: GroupId(number << 26), from: FROM, to, identity, message }
    };
    let messages = samples().into_iter().chain(samples::messages());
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
        self.evidence.lock().clone()
    }

    fn disk(&self) -> Option<(GroupId, u64)> {
        DISK
    }
}

async fn the_inbox_is_forwarded(
    fixture: &mut impl TransportFixture,
    lacking: &MissingMethods,
    omitted: &[&str],
) {
    let (to, (close, closed)) = (NodeId(112), oneshot::channel());
    let inbox = Arc::new(FullInbox { evidence: Mutex::default(), closed: closed.shared() });
    let address = fixture.listen(to, inbox.clone()).await;
    let (transport, runtime) = (fixture.transport(FROM), fixture.runtime());
    let mut link = connect(fixture, FROM, to, &address).await;
    let disk = link.disk().unwrap_or(None);
    assert!([DISK, None].contains(&disk), "`PeerLink::disk` returns `Inbox::disk` of the peer");
    lacking.add_if(disk.is_none(), Method::Disk);
    if let Some(reached) = link.address().map(str::to_owned) {
        let again = within(fixture, TIMEOUT, transport.connect(to, &reached)).await;
        link = again.expect("`PeerLink::address` returns an address of the peer");
    }
    for sample in [samples::evidence(), Evidence::default()] {
        *inbox.evidence.lock() = sample.clone();
        let found = within(fixture, TIMEOUT, transport.evidence(to, &address)).await;
        lacking.add_if(matches!(found, Err(TransportError::Unsupported)), Method::Evidence);
        if !omitted.contains(&Method::Evidence.name()) && !lacking.contains(Method::Evidence) {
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

async fn a_link_reports_its_end(fixture: &mut impl TransportFixture, lacking: &MissingMethods) {
    let (to, runtime) = (NodeId(113), fixture.runtime());
    let (mut link, _inbox) = open(fixture, FROM, to).await;
    let early = link.poll_closed(&mut Context::from_waker(Waker::noop()));
    lacking.add_if(matches!(early, Poll::Ready(TransportError::Unsupported)), Method::PollClosed);
    if !lacking.contains(Method::PollClosed) {
        assert!(early.is_pending(), "`poll_closed` is pending while the peer runs");
        // With a waker of its own, the link is polled again only if it wakes its task.
        let mut closed = FuturesUnordered::from_iter([poll_fn(|task| link.poll_closed(task))]);
        assert!(closed.next().now_or_never().is_none(), "`poll_closed` is pending while the peer runs");
        fixture.stop(to).await;
        let error = timeout(&*runtime, TIMEOUT, closed.next()).await;
        assert!(error.is_some(), "`poll_closed` wakes its task, and is ready when the peer has stopped");
    }
}
