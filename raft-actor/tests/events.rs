//! Tests the event stream of nodes. It must report everything that happens, in order.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use raft_actor::{
    config::Config,
    core::Raft,
    entry::LogWrite,
    events::{Event, EventKind, Events},
    membership::MembershipChange,
    node::Node,
    observer::{Observer, Step},
    runtime::timeout,
    status::Status,
    storage::LogStorage,
    types::{HardState, LogId, LogIndex, NodeId, Role, Term, Time},
};
use raft_actor_testkit::{Network, SimRuntime, internal::site::Site, seeds};

use crate::support::{Sum, TestCluster, simulate, simulate_on_one_machine, single_node};

/// Records the state of the core after each step, without repetitions. The tests compare the events with
/// it.
#[derive(Clone, Default)]
struct Record(Arc<Mutex<States>>);

#[derive(Default)]
struct States {
    roles: Vec<(Role, Term, Option<NodeId>)>,
    votes: Vec<(Term, NodeId)>,
    members: Vec<LogId>,
}

impl Record {
    fn note(&self, raft: &Raft) {
        fn add<T: PartialEq>(list: &mut Vec<T>, item: T) {
            if list.last() != Some(&item) {
                list.push(item);
            }
        }
        let mut states = self.0.lock().expect("no thread panics while it holds the lock");
        add(&mut states.roles, (raft.role(), raft.term(), raft.leader()));
        add(&mut states.members, raft.membership_log_id());
        if let Some(candidate) = raft.voted_for() {
            add(&mut states.votes, (raft.term(), candidate));
        }
    }
}

impl Observer for Record {
    fn started(&self, _: Time, raft: &Raft) {
        self.note(raft);
    }

    fn stepped(&self, step: Step<'_>) {
        self.note(step.raft);
    }
}

/// Reads the event stream of one node, and derives the node's state from the events.
struct Reader {
    events: Events,
    received: Vec<Event>,
    status: Option<Status>,
    states: States,
}

impl Reader {
    fn of(node: &Node<Sum>) -> Reader {
        Reader { events: node.events(10_000), received: Vec::new(), status: None, states: States::default() }
    }

    /// Reads all available events, and checks that they follow the previous ones without a gap.
    fn read(&mut self) {
        while let Some(event) = self.events.try_next() {
            if let Some(last) = self.received.last() {
                assert_eq!(event.sequence, last.sequence + 1, "{event:?} after {last:?}");
                assert!(event.time >= last.time && event.node == last.node);
            }
            self.follow(&event);
            self.received.push(event);
        }
    }

    fn follow(&mut self, event: &Event) {
        if let EventKind::Current { status, .. } = &event.change {
            assert!(self.received.is_empty(), "only the first event contains the current state");
            self.states.roles.push((status.role, status.term, status.leader));
            self.states.members.push(status.membership_log_id);
            self.states.votes.extend(status.voted_for.map(|candidate| (status.term, candidate)));
            self.status = Some((**status).clone());
            return;
        }
        let status = self.status.as_mut().expect("the current state comes first");
        match &event.change {
            EventKind::RoleChanged { role, term, leader } => {
                if *term > status.term {
                    status.voted_for = None;
                }
                (status.role, status.term, status.leader) = (*role, *term, *leader);
                self.states.roles.push((*role, *term, *leader));
            }
            EventKind::ElectionStarted { term } => {
                assert_eq!((status.role, status.term), (Role::Candidate, *term));
                status.voted_for = Some(status.id);
                self.states.votes.push((*term, status.id));
            }
            EventKind::VoteGranted { term, candidate } => {
                assert_eq!((status.role, status.term), (Role::Follower, *term));
                status.voted_for = Some(*candidate);
                self.states.votes.push((*term, *candidate));
            }
            EventKind::MembershipChanged { log_id, membership, is_joint } => {
                assert_eq!(*is_joint, membership.is_joint());
                status.membership.clone_from(membership);
                status.membership_log_id = *log_id;
                self.states.members.push(*log_id);
            }
            EventKind::Committed { commit_index } => {
                assert!(*commit_index > status.commit_index);
                status.commit_index = *commit_index;
            }
            EventKind::SnapshotTaken { snapshot } | EventKind::SnapshotReceiveStarted { snapshot } => {
                status.snapshot = Some(snapshot.clone());
            }
            EventKind::SnapshotReceived { id } | EventKind::SnapshotRestored { id } => {
                assert_eq!(status.snapshot.as_ref().map(|snapshot| snapshot.id), Some(*id));
            }
            _ => {}
        }
    }

    fn changes(&self) -> impl Iterator<Item = &EventKind> {
        self.received.iter().map(|event| &event.change)
    }

    fn count(&self, is_wanted: impl Fn(&EventKind) -> bool) -> usize {
        self.changes().filter(|change| is_wanted(change)).count()
    }

    /// Checks that the state derived from the events equals the node's status, and that the events contain
    /// every state that the core had after a step.
    async fn assert_matches(&mut self, node: &Node<Sum>, record: &Record) {
        self.read();
        let (actual, derived) =
            (node.status().await, self.status.clone().expect("the current state comes first"));
        assert_eq!((derived.role, derived.term, derived.leader), (actual.role, actual.term, actual.leader));
        assert_eq!(derived.voted_for, actual.voted_for);
        assert_eq!(derived.membership, actual.membership);
        assert_eq!(derived.membership_log_id, actual.membership_log_id);
        assert_eq!(derived.commit_index, actual.commit_index);
        assert_eq!(derived.snapshot.map(|it| it.last), actual.snapshot.map(|it| it.last));
        let states = record.0.lock().expect("no thread panics while it holds the lock");
        assert_contains(&states.roles, &self.states.roles);
        assert_contains(&states.members, &self.states.members);
        assert_eq!(states.votes, self.states.votes, "the events contain exactly the votes of the node");
    }
}

/// Checks that `all` contains the items of `some` in the same order. It can contain more items, because a
/// core can pass through several states within one step.
#[track_caller]
fn assert_contains<T: PartialEq + std::fmt::Debug>(some: &[T], all: &[T]) {
    let mut rest = all.iter();
    for item in some {
        assert!(
            rest.any(|other| other == item),
            "{all:?} contains {some:?} in this order, but {item:?} is missing"
        );
    }
}

/// The records of the three initial members, and of node 4.
#[derive(Clone, Default)]
struct Records([Record; 4]);

impl Records {
    fn of(&self, id: NodeId) -> &Record {
        &self.0[id.0 as usize - 1]
    }

    /// Returns a reader for a node's events, and clears the node's record, so that both begin now.
    fn reader(&self, node: &Node<Sum>) -> Reader {
        *self.of(node.id()).0.lock().expect("no thread panics while it holds the lock") = States::default();
        Reader::of(node)
    }

    fn readers(&self, test: &TestCluster) -> Vec<Reader> {
        test.cluster.nodes().values().map(|node| self.reader(node)).collect()
    }

    async fn assert_all_match(&self, test: &TestCluster, readers: &mut [Reader]) {
        // A node may report a commit late, but not later than this.
        test.cluster.sleep(Duration::from_millis(500)).await;
        for (id, reader) in (1..).map(NodeId).zip(readers) {
            reader.assert_matches(test.cluster.node(id), self.of(id)).await;
        }
    }
}

/// Starts three nodes with records. Returns before their first election.
async fn recorded(simulator: &Arc<SimRuntime>, config: Config) -> (TestCluster, Records) {
    let (mut test, records) = (TestCluster::with(simulator, config, Sum::default), Records::default());
    let observers = records.clone();
    test.cluster.observe(move |id| Arc::new(observers.of(id).clone()));
    for node in 1..=3 {
        test.start(node).await;
    }
    (test, records)
}

#[test]
fn events_report_every_change_during_elections_and_transfers() {
    for seed in 0..seeds(2) {
        simulate(seed, async |simulator| {
            let (test, records) = recorded(&simulator, Config::default()).await;
            let mut readers = records.readers(&test);
            for round in 0..6 {
                let leader = test.cluster.leader().await;
                let other = NodeId(leader.0 % 3 + 1);
                test.node(other.0).write(1).await.expect("the write succeeds");
                if round % 2 == 0 {
                    test.node(leader.0)
                        .transfer_leadership(Some(other))
                        .await
                        .expect("the transfer succeeds");
                } else {
                    test.isolate(leader.0);
                    test.cluster.sleep(Duration::from_secs(2)).await;
                    test.cluster.network().heal();
                    // Wait until the other nodes receive its messages again.
                    test.cluster.sleep(Duration::from_secs(1)).await;
                }
                test.cluster.leader().await;
                records.assert_all_match(&test, &mut readers).await;
            }
            let count = |is_wanted: fn(&EventKind) -> bool| -> usize {
                readers.iter().map(|reader| reader.count(is_wanted)).sum()
            };
            assert!(count(|change| matches!(change, EventKind::ElectionStarted { .. })) >= 7);
            assert!(count(|change| matches!(change, EventKind::VoteGranted { .. })) >= 7);
            assert!(count(|change| matches!(change, EventKind::PeerUnresponsive { .. })) >= 3);
            assert!(count(|change| matches!(change, EventKind::PeerResponsive { .. })) >= 3);
            assert_eq!(count(|change| matches!(change, EventKind::Dropped { .. })), 0);
            test.cluster.shutdown().await;
            for reader in &mut readers {
                reader.read();
                let end = reader.events.next().await.expect("the stream reports the end");
                assert_eq!(end.change, EventKind::Stopped { failure: None });
                assert_eq!(end.sequence, reader.received.last().expect("there are events").sequence + 1);
                assert_eq!(reader.events.next().await, None);
            }
        });
    }
}

#[test]
fn events_report_membership_changes() {
    simulate(3, async |simulator| {
        let (mut test, records) = recorded(&simulator, Config::default()).await;
        test.cluster.leader().await;
        let mut readers = records.readers(&test);
        test.start(4).await;
        readers.push(records.reader(test.node(4)));
        test.node(1).add_voter(NodeId(4), Network::address(NodeId(4))).await.expect("the node joins");
        let change = MembershipChange::new().demote(NodeId(1)).remove(NodeId(4));
        test.node(2).change_membership(change).await.expect("the change succeeds");
        records.assert_all_match(&test, &mut readers).await;
        let leader = test.cluster.leader().await;
        let joint =
            |change: &EventKind| matches!(change, EventKind::MembershipChanged { is_joint: true, .. });
        assert!(
            readers[leader.0 as usize - 1].count(joint) >= 1,
            "the events contain the joint configuration"
        );
        test.cluster.shutdown().await;
    });
}

#[test]
fn events_report_truncated_entries_and_memberships() {
    simulate(5, async |simulator| {
        let (test, records) = recorded(&simulator, Config::default()).await;
        let old = test.cluster.leader().await;
        test.node(old.0).write(1).await.expect("the write succeeds");
        let mut readers = records.readers(&test);
        test.isolate(old.0);
        let last = test.node(old.0).status().await.last_log_id.index;
        let node = test.node(old.0).clone();
        let writes: Vec<_> = (0..3).map(|_| node.write(7)).collect();
        let learner = test.node(old.0).add_learner(NodeId(9), Network::address(NodeId(9)));
        let both = futures_util::future::join(futures_util::future::join_all(writes), learner);
        // No other node receives these entries. The callers give up before the new leader removes the
        // entries.
        let _ = timeout(&*simulator, Duration::from_secs(1), both).await;
        let before = test.node(old.0).status().await;
        assert!(before.last_log_id.index > last && before.membership.contains(NodeId(9)));
        test.cluster.network().heal();
        test.cluster.leader().await;
        records.assert_all_match(&test, &mut readers).await;
        let reader = &readers[old.0 as usize - 1];
        let truncated: Vec<_> =
            reader.changes().filter(|it| matches!(it, EventKind::Truncated { .. })).collect();
        assert_eq!(
            truncated,
            [&EventKind::Truncated { from: last.next(), through: before.last_log_id.index }]
        );
        let members: Vec<_> = reader
            .changes()
            .filter_map(|change| match change {
                EventKind::MembershipChanged { membership, .. } => Some(membership.contains(NodeId(9))),
                _ => None,
            })
            .collect();
        assert_eq!(members, [true, false], "the learner was added and removed again");
        test.cluster.shutdown().await;
    });
}

#[test]
fn events_report_snapshots_on_sender_and_receiver() {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries, config.snapshot_chunk_bytes) = (20, 5, 3);
    simulate(8, async |simulator| {
        let (test, records) = recorded(&simulator, config).await;
        let leader = test.cluster.leader().await;
        let away = NodeId(leader.0 % 3 + 1);
        let mut readers = records.readers(&test);
        test.isolate(away.0);
        for value in 0..60 {
            test.node(leader.0).write(value).await.expect("the write succeeds");
        }
        test.cluster.network().heal();
        test.cluster.sleep(Duration::from_secs(2)).await;
        records.assert_all_match(&test, &mut readers).await;
        let [sender, receiver] = [leader, away].map(|id| &readers[id.0 as usize - 1]);
        let name = |change: &EventKind| match change {
            EventKind::SnapshotTaken { .. } => Some("taken"),
            EventKind::SnapshotSendStarted { peer, .. } if *peer == away => Some("sending"),
            EventKind::SnapshotSent { peer, .. } if *peer == away => Some("sent"),
            EventKind::SnapshotReceiveStarted { .. } => Some("receiving"),
            EventKind::SnapshotReceived { .. } => Some("received"),
            EventKind::SnapshotRestored { .. } => Some("restored"),
            _ => None,
        };
        // While the node was away, newer snapshots replaced the snapshot that it would have received.
        let mut sent: Vec<_> = sender.changes().filter_map(name).filter(|name| *name != "taken").collect();
        sent.dedup();
        assert_eq!(sent, ["sending", "sent"]);
        let received: Vec<_> = receiver.changes().filter_map(name).collect();
        assert_eq!(received, ["receiving", "received", "restored"]);
        test.cluster.shutdown().await;
    });
}

#[test]
fn commits_are_reported_at_most_ten_times_per_second_and_the_last_one_always() {
    simulate(2, async |simulator| {
        let mut test = TestCluster::new(&simulator);
        let leader = test.start_all().await;
        let mut reader = Reader::of(test.node(leader.0));
        let began = test.node(leader.0).status().await.commit_index;
        for value in 0..500 {
            test.node(leader.0).write(value).await.expect("the write succeeds");
            test.cluster.sleep(Duration::from_millis(2)).await;
        }
        test.cluster.sleep(Duration::from_secs(10)).await;
        reader.read();
        let commits: Vec<&Event> = reader
            .received
            .iter()
            .filter(|event| matches!(event.change, EventKind::Committed { .. }))
            .collect();
        for pair in commits.windows(2) {
            assert!(pair[1].time >= pair[0].time.after(Duration::from_millis(100)));
        }
        assert!(commits.len() >= 10, "{}", commits.len());
        let commit_index = LogIndex(began.0 + 500);
        assert_eq!(commits.last().expect("there are commits").change, EventKind::Committed { commit_index });
        test.cluster.shutdown().await;
    });
}

#[test]
fn a_slow_reader_learns_how_many_events_it_has_missed() {
    simulate(4, async |simulator| {
        let test = TestCluster::running(&simulator).await;
        let node = test.node(1);
        let (mut slow, mut all) = (node.events(3), node.events(1000));
        for round in 0..3 {
            for value in 0..10 {
                node.write(value).await.expect("the write succeeds");
                test.cluster.sleep(Duration::from_millis(150)).await;
            }
            let received: Vec<Event> = std::iter::from_fn(|| slow.try_next()).collect();
            let all_events: Vec<Event> = std::iter::from_fn(|| all.try_next()).collect();
            assert_eq!(
                received.len(),
                4,
                "the stream contains three events and the number of missed ones: {received:?}"
            );
            assert_eq!(received[..3], all_events[..3], "round {round}: the stream keeps the oldest events");
            let missed = all_events.len() as u64 - 3;
            let expected = EventKind::Dropped { count: missed };
            assert_eq!((&received[3].change, received[3].sequence), (&expected, all_events[3].sequence));
        }
        // The reader has room for two more events. The next event comes after the gap, as its sequence
        // number shows.
        node.write(1).await.expect("the write succeeds");
        test.cluster.sleep(Duration::from_millis(150)).await;
        assert_eq!(slow.try_next(), all.try_next());
        test.cluster.shutdown().await;
    });
}

#[test]
fn missed_events_are_reported_in_order() {
    simulate(4, async |simulator| {
        let test = TestCluster::running(&simulator).await;
        let node = test.node(1);
        let (mut slow, mut all) = (node.events(2), node.events(1000));
        let write = async |count: u64| {
            for value in 0..count {
                node.write(value).await.expect("the write succeeds");
                test.cluster.sleep(Duration::from_millis(150)).await;
            }
        };
        write(5).await;
        let first = slow.try_next().expect("there is an event");
        write(1).await;
        let received: Vec<Event> =
            [first].into_iter().chain(std::iter::from_fn(|| slow.try_next())).collect();
        let all_events: Vec<Event> = std::iter::from_fn(|| all.try_next()).collect();
        assert_eq!(received.len(), 4);
        assert_eq!(received[..2], all_events[..2]);
        assert_eq!(received[2].change, EventKind::Dropped { count: all_events.len() as u64 - 3 });
        assert_eq!(received[3], all_events[all_events.len() - 1]);
        assert_eq!(received[3].sequence, received[2].sequence + all_events.len() as u64 - 3);
        test.cluster.shutdown().await;
    });
}

#[test]
fn events_report_when_a_repaired_node_votes_again() {
    simulate(8, async |simulator| {
        let cluster: Site = Site::new(&simulator, 3, Config::default());
        let hard_state = HardState { term: Term(2), voted_for: None, fence: Some(Term(1)) };
        let write = LogWrite { hard_state: Some(hard_state), ..LogWrite::default() };
        cluster.volume(3).log().write(&[write]).await.expect("the write succeeds");
        let mut nodes = Vec::new();
        for node in 1..=3 {
            nodes.push(cluster.start(node, Sum::default()).await);
        }
        let mut events = nodes[2].events(1000);
        nodes[2].write(1).await.expect("the write succeeds");
        let fence = timeout(&*simulator, Duration::from_secs(10), async {
            loop {
                if let EventKind::FenceLifted { fence } = events.next().await.expect("the node runs").change {
                    return fence;
                }
            }
        });
        assert_eq!(fence.await, Some(Term(1)));
        assert_eq!(nodes[2].status().await.fence, None);
    });
}

#[test]
fn the_last_event_of_a_failed_node_contains_the_reason() {
    simulate_on_one_machine(6, async |runtime| {
        let node = single_node(&runtime, Sum::default()).start().await.expect("the node starts");
        let mut events = node.events(100);
        node.write(1).await.expect("the write succeeds");
        assert!(node.write(Sum::PANIC).await.is_err());
        let mut received = Vec::new();
        while let Some(event) = events.next().await {
            received.push(event.change);
        }
        let failure = node.stopped().await;
        assert!(failure.as_ref().is_some_and(|reason| reason.contains("has a bug")));
        assert_eq!(received.last(), Some(&EventKind::Stopped { failure: failure.clone() }));
        let mut late = node.events(100);
        assert_eq!(late.next().await.map(|event| event.change), Some(EventKind::Stopped { failure }));
        assert_eq!(late.next().await, None);
    });
}

#[test]
fn events_report_broken_and_new_connections() {
    simulate(7, async |simulator| {
        let mut test = TestCluster::new(&simulator);
        let leader = test.start_all().await;
        let mut reader = Reader::of(test.node(leader.0));
        let peer = NodeId(leader.0 % 3 + 1);
        test.crash(peer.0);
        test.cluster.sleep(Duration::from_secs(2)).await;
        let mut late = Reader::of(test.node(leader.0));
        test.start(peer.0).await;
        test.cluster.sleep(Duration::from_secs(2)).await;
        reader.read();
        let changes: Vec<&EventKind> = reader
            .changes()
            .filter(|change| !matches!(change, EventKind::Current { .. } | EventKind::Committed { .. }))
            .collect();
        let expected = [
            EventKind::PeerDisconnected { peer },
            EventKind::PeerUnresponsive { peer },
            EventKind::PeerConnected { peer },
            EventKind::PeerResponsive { peer },
        ];
        assert_eq!(changes, expected.iter().collect::<Vec<_>>());
        late.read();
        let Some(EventKind::Current { unreachable, .. }) = late.changes().next() else {
            panic!("the current state comes first")
        };
        assert_eq!(
            unreachable.iter().collect::<Vec<_>>(),
            [&peer],
            "the current state contains broken connections"
        );
        test.cluster.shutdown().await;
    });
}
