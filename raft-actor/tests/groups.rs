//! Tests processes with several Raft groups, in virtual time.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{
    FutureExt,
    future::{join, join_all},
};
use raft_actor::{
    Config, GroupId, Groups, Node, NodeBuilder, StartError, StateMachine, WriteError,
    message::Envelope,
    node::ShutdownOutcome,
    runtime::{Runtime, sleep, timeout},
    status::Evidence,
    transport::{PeerLink, Transport, TransportError},
    types::{NodeId, Role, Unsupported},
};
use raft_actor_testkit::{
    MemoryLog, MemorySnapshots, Network, SimNode, SimRuntime, network::NetworkTransport,
};

use crate::support::{Sum, simulate};

mod random;

const ALL: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A process with several groups, on its own machine.
struct Process {
    machine: SimNode,
    groups: Groups,
    nodes: BTreeMap<GroupId, Node<Sum>>,
}

/// Three processes that run the same groups.
struct Processes {
    simulator: Arc<SimRuntime>,
    network: Network,
    logs: BTreeMap<(NodeId, GroupId), (MemoryLog, MemorySnapshots)>,
    running: BTreeMap<NodeId, Process>,
    config: Config,
}

impl Processes {
    fn new(simulator: &Arc<SimRuntime>) -> Processes {
        let network = Network::new(Arc::new(simulator.node("network")), simulator.seed());
        Processes {
            simulator: simulator.clone(),
            network,
            logs: BTreeMap::new(),
            running: BTreeMap::new(),
            config: Config::default(),
        }
    }

    async fn start_all(simulator: &Arc<SimRuntime>, groups: u32) -> Processes {
        let mut processes = Processes::new(simulator);
        for node in ALL {
            processes.start(node, groups).await;
        }
        processes
    }

    async fn start(&mut self, id: NodeId, count: u32) {
        let machine = self.simulator.node(&format!("machine {id}"));
        let addresses = ALL.map(|node| (node, Network::address(node)));
        let groups = Groups::new(id, addresses, self.network.transport(id), machine.clone());
        self.network.attach(id, groups.inbox());
        let mut nodes = BTreeMap::new();
        for group in (1..=count).map(GroupId) {
            let (log, snapshots) = self.logs.entry((id, group)).or_default().clone();
            let node = groups.node(group, Sum::default()).storage(log).snapshots(snapshots);
            nodes.insert(group, node.config(self.config.clone()).start().await.expect("the group starts"));
        }
        self.running.insert(id, Process { machine, groups, nodes });
    }

    fn crash(&mut self, id: NodeId) {
        self.network.detach(id);
        self.running.remove(&id).expect("the process runs").machine.crash();
    }

    /// Returns the leader of each group, once all running processes agree on it.
    async fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        loop {
            let mut leaders = BTreeMap::new();
            let mut is_complete = true;
            for process in self.running.values() {
                for (group, status) in process.groups.status().await {
                    let leader = status.leader.filter(|leader| self.running.contains_key(leader));
                    let known = leader.map(|leader| *leaders.entry(group).or_insert(leader));
                    is_complete &= leader.is_some() && known == leader;
                    is_complete &= leader != Some(status.id) || status.role == Role::Leader;
                }
            }
            if is_complete {
                return leaders;
            }
            sleep(&*self.simulator, Duration::from_millis(5)).await;
        }
    }

    fn node(&self, node: u64, group: u32) -> &Node<Sum> {
        &self.running[&NodeId(node)].nodes[&GroupId(group)]
    }
}

/// Returns how many groups each node leads.
fn led(leaders: &BTreeMap<GroupId, NodeId>) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    leaders.values().for_each(|leader| *counts.entry(*leader).or_default() += 1);
    counts
}

#[test]
fn each_group_has_its_own_state() {
    simulate(1, async |simulator| {
        let processes = Processes::start_all(&simulator, 3).await;
        for group in 1..=3 {
            for node in 1..=3 {
                processes.node(node, group).write(u64::from(group)).await.expect("the write succeeds");
            }
        }
        for group in 1..=3 {
            let sum = processes.node(1, group).read(|sum| sum.0).await;
            assert_eq!(sum, Ok(3 * u64::from(group)));
        }
        for process in processes.running.values() {
            assert_eq!(process.groups.shutdown().await, ShutdownOutcome::Clean);
        }
    });
}

#[test]
fn when_a_node_is_lost_all_of_64_groups_soon_have_leaders_on_both_other_nodes() {
    for seed in 1..=3 {
        simulate(seed, async |simulator| {
            let mut processes = Processes::start_all(&simulator, 64).await;
            let before = processes.leaders().await;
            let lost = *led(&before).iter().max_by_key(|(_, count)| **count).expect("there are leaders").0;
            let orphans: Vec<GroupId> =
                before.iter().filter(|(_, leader)| **leader == lost).map(|(group, _)| *group).collect();
            assert!(orphans.len() > 20, "{:?}", led(&before));

            processes.crash(lost);
            let limit = Config::default().election_timeout_max * 2;
            let after = timeout(&*simulator, limit, processes.leaders()).await;
            let after = after.expect("every group has a leader within two election timeouts");
            let successors = led(&orphans.iter().map(|group| (*group, after[group])).collect());
            let fewest = successors.values().min().copied().unwrap_or_default();
            assert!(successors.len() == 2 && fewest * 4 > orphans.len(), "{successors:?}");
            assert!(before.iter().all(|(group, leader)| *leader == lost || after[group] == *leader));
        });
    }
}

#[test]
fn a_clean_shutdown_spreads_the_leaders_over_the_other_nodes() {
    simulate(5, async |simulator| {
        let mut processes = Processes::start_all(&simulator, 30).await;
        processes.leaders().await;
        let stopped = processes.running.remove(&NodeId(1)).expect("the process runs");
        // Node 1 leads all groups before it stops.
        for (group, node) in &stopped.nodes {
            while node.status().await.role != Role::Leader {
                let leader = node.status().await.leader.and_then(|leader| processes.running.get(&leader));
                if let Some(leader) = leader {
                    let _ = leader.nodes[group].transfer_leadership(Some(NodeId(1))).await;
                }
                sleep(&*simulator, Duration::from_millis(10)).await;
            }
        }
        assert_eq!(stopped.groups.shutdown().await, ShutdownOutcome::Clean);
        let led = led(&processes.leaders().await);
        assert!(led.values().all(|count| *count >= 10), "{led:?}");
    });
}

#[test]
fn leaders_can_be_spread_after_the_nodes_have_started_one_by_one() {
    simulate(6, async |simulator| {
        let mut processes = Processes::new(&simulator);
        processes.start(NodeId(1), 30).await;
        processes.start(NodeId(2), 30).await;
        processes.leaders().await;
        processes.start(NodeId(3), 30).await;
        sleep(&*simulator, Duration::from_secs(1)).await;
        assert_eq!(led(&processes.leaders().await).get(&NodeId(3)), None);

        for process in processes.running.values() {
            process.groups.spread_leaders().await;
        }
        let leaders = processes.leaders().await;
        assert!(led(&leaders).values().eq(&[10, 10, 10]), "{leaders:?}");
        for process in processes.running.values() {
            assert_eq!(process.groups.spread_leaders().await, 0);
        }
    });
}

#[test]
fn leaders_can_be_spread_at_any_time_between_two_slow_heartbeats() {
    for pause in [0, 300, 600] {
        simulate(6, async |simulator| {
            let mut processes = Processes::new(&simulator);
            processes.config.election_timeout_min = Duration::from_secs(3);
            processes.config.election_timeout_max = Duration::from_secs(6);
            processes.config.request_timeout = Duration::from_secs(10);
            processes.start(NodeId(1), 2).await;
            processes.start(NodeId(2), 2).await;
            processes.leaders().await;
            processes.start(NodeId(3), 2).await;
            sleep(&*simulator, Duration::from_millis(10_000 + pause)).await;
            for process in processes.running.values() {
                process.groups.spread_leaders().await;
            }
            assert_eq!(processes.leaders().await[&GroupId(2)], NodeId(3));
        });
    }
}

#[test]
fn all_groups_of_a_restarted_process_catch_up() {
    simulate(7, async |simulator| {
        let mut processes = Processes::start_all(&simulator, 8).await;
        processes.leaders().await;
        processes.crash(NodeId(2));
        processes.leaders().await;
        for group in 1..=8 {
            processes.node(1, group).write(5).await.expect("two nodes are enough");
        }
        processes.start(NodeId(2), 8).await;
        for group in 1..=8 {
            let sum = processes.node(2, group).wait_for(|sum| (sum.0 == 5).then_some(sum.0)).await;
            assert_eq!(sum, Ok(5));
        }
    });
}

#[test]
fn a_message_never_starts_a_group_and_a_group_runs_only_once() {
    simulate(9, async |simulator| {
        let mut processes = Processes::new(&simulator);
        processes.start(NodeId(1), 2).await;
        processes.start(NodeId(2), 2).await;
        // Node 3 does not run group 2.
        processes.start(NodeId(3), 1).await;
        processes.leaders().await;
        sleep(&*simulator, Duration::from_secs(2)).await;
        let groups = processes.running[&NodeId(3)].groups.clone();
        assert_eq!(groups.status().await.len(), 1);

        let start = async |log| groups.node(GroupId(1), Sum::default()).storage(log).start().await;
        let error = start(MemoryLog::new()).await.expect_err("group 1 is running");
        assert!(matches!(error, StartError::GroupIsRunning { group: GroupId(1) }), "{error}");
        processes.node(3, 1).shutdown().await;
        let (log, _) = processes.logs[&(NodeId(3), GroupId(1))].clone();
        let node = start(log).await.expect("a stopped group can start again");
        assert_eq!(node.write(1).await, Ok(1));
    });
}

#[test]
fn a_node_can_move_to_another_address() {
    simulate(11, async |simulator| {
        let mut processes = Processes::new(&simulator);
        for node in ALL {
            processes.start(node, 0).await;
            let groups = &processes.running[&node].groups;
            // The network rejects the address of another node.
            groups.set_address(NodeId(3), "memory:4");
            groups.node(GroupId(1), Sum::default()).storage(MemoryLog::new()).start().await.unwrap();
        }
        let is_isolated = timeout(&*simulator, Duration::from_secs(5), processes.leaders()).await.is_none();
        assert!(is_isolated, "node 3 gets no messages");
        for process in processes.running.values() {
            process.groups.set_address(NodeId(3), Network::address(NodeId(3)));
        }
        processes.leaders().await;
    });
}

#[test]
fn a_membership_change_can_give_a_known_node_another_address() {
    simulate(12, async |simulator| {
        let mut processes = Processes::new(&simulator);
        processes.start(NodeId(1), 0).await;
        processes.start(NodeId(2), 0).await;
        let [first, second] = [1, 2].map(|node| &processes.running[&NodeId(node)].groups);
        first.set_address(NodeId(2), "memory:4");
        let node = alone(first, 1, Sum::default()).start().await.unwrap();
        second.node(GroupId(1), Sum::default()).storage(MemoryLog::new()).join().start().await.unwrap();

        let added = node.add_voter(NodeId(2), Network::address(NodeId(2)));
        timeout(&*simulator, Duration::from_secs(60), added).await.expect("node 2 is reachable").unwrap();
        assert_eq!(first.addresses()[&NodeId(2)], Network::address(NodeId(2)));
    });
}

#[test]
fn followers_notice_that_a_node_is_back_at_a_new_address() {
    simulate(12, async |simulator| {
        let mut processes = Processes::start_all(&simulator, 1).await;
        let moved = processes.leaders().await[&GroupId(1)];
        sleep(&*simulator, Duration::from_secs(1)).await;
        processes.crash(moved);
        let leader = processes.leaders().await[&GroupId(1)];
        sleep(&*simulator, Duration::from_secs(1)).await;
        processes.node(leader.0, 1).set_address(moved, "elsewhere").await.unwrap();
        processes.start(moved, 1).await;
        sleep(&*simulator, Duration::from_secs(5)).await;
        for node in 1..=3 {
            assert!(processes.node(node, 1).meters().await.unwrap().unreachable.is_empty(), "node {node}");
        }
    });
}

/// Starts a process without groups.
async fn empty_process(simulator: &Arc<SimRuntime>) -> Groups {
    Processes::start_all(simulator, 0).await.running[&NodeId(1)].groups.clone()
}

/// Returns a builder for a group whose only member is this node.
fn alone<S: StateMachine>(groups: &Groups, group: u32, state: S) -> NodeBuilder<S> {
    let members = [(groups.id(), Network::address(groups.id()))];
    groups.node(GroupId(group), state).members(members).storage(MemoryLog::new())
}

#[test]
fn a_node_accepts_the_nodes_in_its_addresses_even_without_a_common_group() {
    simulate(1, async |simulator| {
        let groups = empty_process(&simulator).await;
        alone(&groups, 1, Sum::default()).start().await.unwrap().write(1).await.unwrap();
        assert!(groups.accepts_peer(NodeId(2)) && !groups.accepts_peer(NodeId(4)));
    });
}

#[test]
fn all_groups_share_the_limit_for_writes_in_progress() {
    simulate(1, async |simulator| {
        let groups = empty_process(&simulator).await;
        let mut config = Config::default();
        config.pending_writes_max = 1;
        let first = alone(&groups, 1, Sum::default()).config(config.clone()).start().await.unwrap();
        let second = alone(&groups, 2, Sum::default()).config(config).start().await.unwrap();
        assert_eq!(join(first.write(1), second.write(1)).await, (Ok(1), Err(WriteError::Overloaded)));
        assert_eq!(second.write(1).await, Ok(1));
    });
}

#[test]
fn busy_groups_leave_each_other_group_a_share_of_the_limit() {
    simulate(1, async |simulator| {
        let groups = empty_process(&simulator).await;
        let mut config = Config::default();
        config.pending_writes_max = 80;
        let mut nodes = Vec::new();
        for group in 1..=4 {
            nodes.push(alone(&groups, group, Sum::default()).config(config.clone()).start().await.unwrap());
        }
        let writes = nodes.iter().flat_map(|node| (0..100).map(|_| node.write(1)));
        let mut writes: Vec<_> = writes.map(Box::pin).collect();
        let refused: Vec<bool> = writes.iter_mut().map(|write| write.now_or_never().is_some()).collect();
        let accepted = refused.chunks(100).map(|group| group.iter().filter(|it| !**it).count());
        assert_eq!(Vec::from_iter(accepted), [90, 10, 10, 10]);
        assert_eq!(nodes[3].meters().await.unwrap().writes_refused, 280);
    });
}

#[test]
fn the_share_of_a_removed_group_returns_to_the_others() {
    simulate(1, async |simulator| {
        let groups = empty_process(&simulator).await;
        let mut config = Config::default();
        config.pending_writes_max = 80;
        let kept = alone(&groups, 1, Sum::default()).config(config.clone()).start().await.unwrap();
        let _handle = alone(&groups, 2, Sum::default()).config(config).start().await.unwrap();
        groups.remove(GroupId(2)).await.unwrap();
        let results = join_all((0..200).map(|_| kept.write(1))).await;
        assert_eq!(results.iter().flatten().count(), 120);
    });
}

#[test]
fn a_busy_group_leaves_the_others_room_for_their_largest_command() {
    simulate(1, async |simulator| {
        let groups = empty_process(&simulator).await;
        let mut config = Config::default();
        (config.command_bytes_max, config.pending_write_bytes_max) = (10, 10);
        let busy = alone(&groups, 1, Sum::default()).config(config.clone()).start().await.unwrap();
        let other = alone(&groups, 2, Sum::default()).config(config).start().await.unwrap();
        let (small, large) = join(join_all((0..25).map(|_| busy.write(1))), other.write(1 << 60)).await;
        assert!(small.contains(&Err(WriteError::Overloaded)));
        assert_eq!(large, Ok(1 << 60));
    });
}

#[test]
fn a_process_keeps_running_before_its_first_group_and_after_its_last_one_is_removed() {
    simulate(1, async |simulator| {
        let groups = empty_process(&simulator).await;
        let mut stopped = std::pin::pin!(groups.stopped());
        let minute = Duration::from_secs(60);
        assert_eq!(timeout(&*simulator, minute, &mut stopped).await, None);
        let node = alone(&groups, 1, Sum::default()).start().await.unwrap();
        assert_eq!(timeout(&*simulator, minute, &mut stopped).await, None);

        assert_eq!(groups.remove(GroupId(1)).await, Some(ShutdownOutcome::Clean));
        assert_eq!(groups.remove(GroupId(1)).await, None);
        assert_eq!(node.write(1).await, Err(WriteError::Stopped));
        assert_eq!(timeout(&*simulator, minute, &mut stopped).await, None);
        groups.shutdown().await;
        assert_eq!(stopped.await, None);
    });
}

#[test]
fn a_node_can_be_a_witness_in_one_group_and_a_full_member_in_another() {
    simulate(1, async |simulator| {
        let processes = Processes::start_all(&simulator, 1).await;
        let [first, third] = [1, 3].map(|node| &processes.running[&NodeId(node)].groups);
        let full = first.node(GroupId(2), Sum::default()).witnesses([NodeId(3)]).storage(MemoryLog::new());
        third.witness(GroupId(2)).witnesses([NodeId(3)]).storage(MemoryLog::new()).start().await.unwrap();
        assert_eq!(full.start().await.unwrap().write(1).await, Ok(1));
        assert_eq!(processes.node(3, 1).write(2).await, Ok(2));
    });
}

#[test]
fn after_one_group_has_failed_the_others_continue_and_a_shutdown_waits_for_them() {
    simulate(1, async |simulator| {
        let processes = Processes::start_all(&simulator, 4).await;
        let leader = processes.leaders().await[&GroupId(1)];
        let groups = &processes.running[&leader].groups;
        let failing = alone(groups, 0, Sum::default()).start().await.unwrap();
        assert!(failing.write(Sum::PANIC).await.is_err() && failing.stopped().await.is_some());
        assert_eq!(processes.node(leader.0, 1).write(1).await, Ok(1));

        let outcome = groups.shutdown().await;
        assert!(groups.nodes().values().all(|node| node.has_stopped()));
        assert!(matches!(&outcome, ShutdownOutcome::Failed { reason } if reason.starts_with("group 0: ")));
    });
}

/// Counts the batches and the messages that a node sends.
#[derive(Clone)]
struct Counting {
    transport: NetworkTransport,
    sent: Arc<[AtomicUsize; 2]>,
}

struct CountingLink(Box<dyn PeerLink>, Arc<[AtomicUsize; 2]>);

#[async_trait]
impl Transport for Counting {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        let link = self.transport.connect(peer, address).await?;
        Ok(Box::new(CountingLink(link, self.sent.clone())))
    }

    async fn evidence(&self, _: NodeId, _: &str) -> Result<Evidence, TransportError> {
        Err(TransportError::Unsupported)
    }
}

#[async_trait]
impl PeerLink for CountingLink {
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError> {
        self.1[0].fetch_add(1, Ordering::Relaxed);
        self.1[1].fetch_add(batch.len(), Ordering::Relaxed);
        self.0.send(batch).await
    }

    fn poll_closed(&mut self, _: &mut Context<'_>) -> Poll<TransportError> {
        Poll::Ready(TransportError::Unsupported)
    }

    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Err(Unsupported)
    }
}

#[test]
fn the_heartbeats_of_all_groups_travel_together() {
    simulate(15, async |simulator| {
        let network = Network::new(Arc::new(simulator.node("network")), 15);
        let sent = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
        let mut all = Vec::new();
        for node in ALL {
            let transport = Counting { transport: network.transport(node), sent: sent.clone() };
            let machine = simulator.node(&format!("machine {node}"));
            let addresses = ALL.map(|node| (node, Network::address(node)));
            let groups = Groups::new(node, addresses, transport, machine);
            network.attach(node, groups.inbox());
            for group in (0..50).map(GroupId) {
                let node = groups.node(group, Sum::default()).storage(MemoryLog::new()).start().await;
                node.expect("the group starts");
                // The leaders get elected at different times.
                sleep(&*simulator, Duration::from_millis(7)).await;
            }
            all.push(groups);
        }
        sleep(&*simulator, Duration::from_secs(5)).await;
        let count = || [0, 1].map(|index: usize| sent[index].load(Ordering::Relaxed));
        let before = count();
        sleep(&*simulator, Duration::from_secs(10)).await;
        let [batches, messages] = [0, 1].map(|index| count()[index] - before[index]);
        // An idle leader sends ten heartbeats per second to each of two followers, which reply.
        assert!(messages >= 50 * 2 * 2 * 95, "{messages}");
        // With tasks in a random order, a batch has 4.7 to 5.1 messages, depending on the seed.
        assert!(messages > batches * 4, "{batches} batches with {messages} messages");
    });
}

#[test]
fn all_tasks_end_after_a_shutdown() {
    simulate(13, async |simulator| {
        let mut processes = Processes::start_all(&simulator, 4).await;
        processes.leaders().await;
        for (_, process) in std::mem::take(&mut processes.running) {
            let _ = process.groups.shutdown().await;
        }
        sleep(&*simulator, Duration::from_secs(10)).await;
        assert_eq!(simulator.tasks(), 0, "the connections are closed");
        assert!(simulator.now().0 > 0);
    });
}
