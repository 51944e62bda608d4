//! Tests two full nodes and a witness, in virtual time. Any one of them can fail without the loss of
//! acknowledged writes. A node whose kind differs from the one in the membership must stop.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_actor::{
    core::{Effect, Raft},
    error::{StartError, WriteError},
    membership::{ChangeError, MembershipError},
    node::{Node, recovery::ClusterRecovery},
    observer::{Observer, Step},
    runtime::{sleep, timeout},
    state_machine::Witness,
    types::{LogIndex, NodeId, Role, Time},
};
use raft_actor_testkit::{MemoryLog, Network, SimRuntime, internal::site::Site, seeds};

use crate::support::{Journal, frequent_compaction, simulate};

const WITNESS: NodeId = NodeId(3);

/// Counts how often a node was elected.
#[derive(Clone, Default)]
struct Elections(Arc<AtomicU64>);

impl Observer for Elections {
    fn started(&self, _: Time, _: &Raft) {}

    fn stepped(&self, step: Step<'_>) {
        let elected = |effect: &&Effect| matches!(effect, Effect::RoleChanged { role: Role::Leader, .. });
        self.0.fetch_add(step.effects.iter().filter(elected).count() as u64, Ordering::Relaxed);
    }
}

/// A cluster with the full nodes 1 and 2, and the witness 3.
struct Nodes {
    cluster: Site,
    full: BTreeMap<NodeId, Node<Journal>>,
    witness: Option<Node<Witness>>,
    elections: Elections,
}

impl Nodes {
    async fn new(simulator: &Arc<SimRuntime>) -> Nodes {
        let cluster: Site = Site::new(simulator, 3, frequent_compaction());
        cluster.set_witness(WITNESS.0);
        let mut test =
            Nodes { cluster, full: BTreeMap::new(), witness: None, elections: Elections::default() };
        for node in 1..=3 {
            test.start(NodeId(node)).await;
        }
        test
    }

    async fn start(&mut self, id: NodeId) {
        if id == WITNESS {
            self.start_witness(id).await.expect("the node starts");
        } else {
            self.start_full(id).await.expect("the node starts");
        }
    }

    async fn start_full(&mut self, id: NodeId) -> Result<(), StartError> {
        let node = self.cluster.try_start(id.0, Journal::default(), |it| it).await?;
        self.full.insert(id, node);
        Ok(())
    }

    async fn start_witness(&mut self, id: NodeId) -> Result<(), StartError> {
        self.witness =
            Some(self.cluster.start_witness(id.0, |it| it.observer(self.elections.clone())).await?);
        Ok(())
    }

    fn crash(&mut self, id: NodeId) {
        self.cluster.crash(id.0);
        self.full.remove(&id);
        if id == WITNESS {
            self.witness = None;
        }
    }

    /// Writes through the full nodes until 16 writes are acknowledged. Panics if that takes too many
    /// attempts.
    async fn write_some(&self, history: &mut History) {
        let before = history.acknowledged.len();
        for _ in 0..200 {
            history.last += 1;
            let nodes: Vec<&Node<Journal>> = self.full.values().collect();
            let node = nodes[history.last as usize % nodes.len()];
            match node.write(history.last).await {
                Ok(place) => drop(history.acknowledged.insert(history.last, place)),
                Err(WriteError::Unknown) => {}
                Err(_) => drop(history.rejected.insert(history.last)),
            }
            if history.acknowledged.len() > before + 15 {
                return;
            }
            sleep(&*self.cluster.runtime, Duration::from_millis(self.cluster.runtime.random() % 20)).await;
        }
        panic!("writes succeed with {} full nodes", self.full.len());
    }

    async fn journal_of(&self, id: NodeId) -> Vec<u64> {
        loop {
            match self.full[&id].read(|journal| journal.values.clone()).await {
                Ok(values) => return values,
                Err(_) => sleep(&*self.cluster.runtime, Duration::from_millis(50)).await,
            }
        }
    }
}

#[derive(Default)]
struct History {
    last: u64,
    acknowledged: BTreeMap<u64, u64>,
    rejected: BTreeSet<u64>,
}

/// Checks that all journals are equal, that they contain each acknowledged value once, at the position that
/// the client received, and that they contain no rejected value.
fn assert_exactly_once(journals: &[Vec<u64>], acknowledged: &BTreeMap<u64, u64>, rejected: &BTreeSet<u64>) {
    for journal in journals {
        assert_eq!(journal, &journals[0], "all nodes applied the same values in the same order");
    }
    let positions: BTreeMap<u64, u64> =
        journals[0].iter().zip(1..).map(|(value, position)| (*value, position)).collect();
    assert_eq!(positions.len(), journals[0].len(), "no value is applied twice");
    for (value, position) in acknowledged {
        assert_eq!(
            positions.get(value),
            Some(position),
            "the acknowledged value {value} is applied at its position"
        );
    }
    for value in rejected {
        assert!(!positions.contains_key(value), "the rejected value {value} is not applied");
    }
}

/// Crashes one node after another, often the current leader. Each crash follows soon after the previous
/// node has restarted, even if that node has not caught up.
async fn crash_one_after_the_other(simulator: Arc<SimRuntime>, seed: u64, elected: &AtomicU64) {
    let mut test = Nodes::new(&simulator).await;
    let mut history = History::default();
    let mut chance = fastrand::Rng::with_seed(seed);
    test.write_some(&mut history).await;
    for _ in 0..12 {
        let mut lost = NodeId(chance.u64(1..=3));
        if chance.bool() {
            for (id, node) in &test.full {
                lost = if node.status().await.role == Role::Leader { *id } else { lost };
            }
        }
        test.crash(lost);
        test.write_some(&mut history).await;
        test.write_some(&mut history).await;
        test.start(lost).await;
        sleep(&*test.cluster.runtime, Duration::from_millis(chance.u64(0..80))).await;
    }
    let journals = [test.journal_of(NodeId(1)).await, test.journal_of(NodeId(2)).await];
    assert_exactly_once(&journals, &history.acknowledged, &history.rejected);
    assert!(history.acknowledged.len() > 300);
    test.cluster.sleep(2000).await;
    let status = test.witness.as_ref().expect("the witness runs").status().await;
    assert_ne!(status.role, Role::Leader, "the witness leads only for a short time");
    let compacted = status.commit_index.0.saturating_sub(status.first_index.0);
    assert!(compacted < 100, "the witness compacts its log: {status:?}");
    let empty = test.cluster.volume(WITNESS.0).snapshots().all();
    assert!(!empty.is_empty() && empty.iter().all(|it| it.size_bytes == 0 && it.without_state), "{empty:?}");
    elected.fetch_add(test.elections.0.load(Ordering::Relaxed), Ordering::Relaxed);
}

#[test]
fn two_full_nodes_and_a_witness_lose_no_write_when_any_one_node_crashes() {
    let elected = AtomicU64::new(0);
    let seeds = seeds(2);
    for seed in 1..=seeds {
        simulate(seed, |simulator| crash_one_after_the_other(simulator, seed, &elected));
    }
    let elected = elected.into_inner();
    assert!(elected > 0, "the witness is elected in some run");
}

/// Node 2 is down for a long time. Node 1 crashes before node 2 has caught up.
#[test]
fn a_full_node_can_catch_up_from_the_witness() {
    simulate(3, async |simulator| {
        let mut test = Nodes::new(&simulator).await;
        let mut history = History::default();
        test.write_some(&mut history).await;
        // This fails if node 1 already leads, which is fine.
        let _ = test.full[&NodeId(2)].transfer_leadership(Some(NodeId(1))).await;
        test.crash(NodeId(2));
        for _ in 0..10 {
            test.write_some(&mut history).await;
        }
        let first = test.full[&NodeId(1)].status().await.first_index;
        assert!(first > LogIndex(100), "node 1 has deleted entries that node 2 lacks: {first}");
        test.crash(NodeId(1));
        test.start(NodeId(2)).await;
        test.write_some(&mut history).await;
        let journals = [test.journal_of(NodeId(2)).await];
        assert_exactly_once(&journals, &history.acknowledged, &history.rejected);
        assert!(test.cluster.volume(2).snapshots().received() == 0, "node 2 received no snapshot");
    });
}

#[test]
fn a_witness_receives_snapshots_without_their_data() {
    simulate(5, async |simulator| {
        let mut test = Nodes::new(&simulator).await;
        let mut history = History::default();
        test.crash(WITNESS);
        for _ in 0..10 {
            test.write_some(&mut history).await;
        }
        test.start(WITNESS).await;
        test.cluster.sleep(2000).await;
        let snapshots = test.cluster.volume(WITNESS.0).snapshots();
        assert_eq!(snapshots.received(), 1);
        assert!(snapshots.all().iter().all(|it| it.size_bytes == 0 && it.without_state));
        let status = test.witness.as_ref().expect("the witness runs").status().await;
        assert_eq!(status.applied_index, status.commit_index);
        test.crash(NodeId(1));
        test.write_some(&mut history).await;
    });
}

fn is_role_mismatch(result: Result<(), StartError>) -> bool {
    matches!(result, Err(StartError::Membership(MembershipError::RoleMismatch { .. })))
}

#[test]
fn a_node_does_not_start_if_its_role_differs_from_the_initial_members() {
    simulate(1, async |simulator| {
        let mut test = Nodes::new(&simulator).await;
        // This applies to existing data as well as to an empty disk.
        for _ in 0..2 {
            test.crash(NodeId(3));
            test.crash(NodeId(1));
            assert!(is_role_mismatch(test.start_full(NodeId(3)).await), "node 3 must be a witness");
            assert!(is_role_mismatch(test.start_witness(NodeId(1)).await), "node 1 must be a full node");
            [1, 3].into_iter().for_each(|node| test.cluster.volume(node).replace_log(MemoryLog::new()));
            test.start(NodeId(3)).await;
            test.start(NodeId(1)).await;
        }
    });
}

#[test]
fn a_node_stops_if_it_is_added_with_the_wrong_role() {
    simulate(1, async |simulator| {
        let mut test = Nodes::new(&simulator).await;
        let mut history = History::default();
        for _ in 0..4 {
            test.write_some(&mut history).await;
        }
        let stops = async |test: &Nodes, reason: Option<String>| {
            let reason = reason.expect("the node has failed");
            assert!(
                reason.contains("remove it and add it again") || reason.contains("was started as"),
                "{reason}"
            );
            test.full[&NodeId(1)].write(0).await.expect("the write succeeds");
        };
        test.start_full(NodeId(4)).await.expect("the node starts");
        let address = Network::address(NodeId(4));
        test.full[&NodeId(1)].add_witness(NodeId(4), address.clone()).await.expect("the node is added");
        let reason =
            timeout(&*test.cluster.runtime, Duration::from_secs(9), test.full[&NodeId(4)].stopped()).await;
        stops(&test, reason.expect("the node stops in time")).await;
        assert_eq!(
            test.cluster.volume(4).snapshots().received(),
            0,
            "the node kept no snapshot without state"
        );
        test.full[&NodeId(1)].remove_member(NodeId(4)).await.expect("the member is removed");
        test.crash(NodeId(4));
        test.cluster.volume(4).replace_log(MemoryLog::new());

        test.start_witness(NodeId(4)).await.expect("the node starts");
        test.full[&NodeId(1)].add_learner(NodeId(4), address).await.expect("the node is added");
        let witness = test.witness.clone().expect("the witness runs");
        let reason = timeout(&*test.cluster.runtime, Duration::from_secs(9), witness.stopped()).await;
        stops(&test, reason.expect("the node stops in time")).await;
    });
}

/// The witness's snapshots represent a state that it has never had.
#[test]
fn the_disk_of_a_witness_cannot_start_a_full_node() {
    simulate(1, async |simulator| {
        let mut test = Nodes::new(&simulator).await;
        let mut history = History::default();
        for _ in 0..4 {
            test.write_some(&mut history).await;
        }
        test.cluster.sleep(2000).await;
        let (log, snapshots) =
            (test.cluster.volume(WITNESS.0).log(), test.cluster.volume(WITNESS.0).snapshots());
        let (mut log, snapshots) = (log.copy(), snapshots.copy());
        let recovery =
            ClusterRecovery::inspect(&mut log, Some(&snapshots)).await.expect("the disk is intact");
        let error = recovery.force_new_cluster(WITNESS).await.expect_err("a witness has no state");
        assert!(error.to_string().contains("is a witness"), "{error}");

        test.full[&NodeId(1)].remove_member(WITNESS).await.expect("the member is removed");
        test.cluster.sleep(2000).await;
        test.crash(WITNESS);
        let error =
            test.start_full(WITNESS).await.expect_err("the disk of a witness is rejected").to_string();
        assert!(error.contains("contains no state"), "{error}");
    });
}

#[test]
fn a_witness_can_be_added_promoted_and_given_a_priority() {
    simulate(1, async |simulator| {
        let mut test = Nodes::new(&simulator).await;
        let mut history = History::default();
        test.write_some(&mut history).await;
        test.start_witness(NodeId(4)).await.expect("the node starts");
        let node = test.full[&NodeId(2)].clone();
        node.add_witness(NodeId(4), Network::address(NodeId(4))).await.expect("the node is added");
        node.promote_when_ready(NodeId(4)).await.expect("the witness becomes a voter");
        node.set_priority(NodeId(4), 0).await.expect("the priority is changed");
        let error = node.set_priority(NodeId(9), 3).await;
        assert_eq!(error, Err(ChangeError::Invalid(MembershipError::NotAMember(NodeId(9)))));
        let membership = test.witness.as_ref().expect("the witness runs").membership().await;
        let seen = (membership.is_voter(NodeId(4)), membership.is_witness(NodeId(4)));
        assert_eq!((seen, membership.priority(NodeId(4))), ((true, true), 0));
    });
}
