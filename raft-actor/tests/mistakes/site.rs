//! All machines, and what an operator can do with them. Every write checks that there is only one cluster.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    time::Duration,
};

use futures_util::future::join_all;
use raft_actor::{
    Config, Consistency, GroupId, Membership, MembershipChange, NodeId, Role, Status,
    runtime::{Affinity, Runtime, timeout},
    status::Health,
};
use raft_actor_testkit::{
    SimRuntime,
    internal::site::{MACHINES, Process, Replicas, Site, Volume},
};
use tokio::sync::oneshot;

use super::counters::{COUNTERS, Counters};
use crate::support::{deref_to_site, simulate};

pub(super) struct CounterSite {
    site: Site<Process<Counters>>,
    pub(super) is_sharded: bool,
    /// The values of each counter that writes have returned.
    pub(super) acknowledged: RefCell<[BTreeSet<u64>; COUNTERS as usize]>,
    backups: tempfile::TempDir,
}

deref_to_site!(CounterSite, Process<Counters>);

pub(super) fn plain(initial: &[u64], test: impl AsyncFn(CounterSite)) {
    for seed in 0..3 {
        simulate(seed, async |simulator| test(CounterSite::serving(&simulator, false, initial).await).await);
    }
}

pub(super) fn sharded(initial: &[u64], test: impl AsyncFn(CounterSite)) {
    simulate(0, async |simulator| test(CounterSite::serving(&simulator, true, initial).await).await);
}

pub(super) fn plain_and_sharded(initial: &[u64], test: impl AsyncFn(CounterSite)) {
    plain(initial, &test);
    sharded(initial, &test);
}

impl CounterSite {
    /// Starts a cluster, and writes to it.
    pub(super) async fn serving(simulator: &SimRuntime, is_sharded: bool, initial: &[u64]) -> CounterSite {
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (60, 20);
        (config.voters, config.voter_timeout) = (0, Duration::from_secs(20));
        config.self_repair = false;
        let site = Site::new(simulator, MACHINES, config);
        site.change_machines(|machine| {
            machine.volume = Volume::with_incarnations(site.runtime.clone());
            machine.address = format!("host{}", machine.id);
            machine.members.clear();
            machine.checks_peers = true;
        });
        let backups = tempfile::tempdir().unwrap();
        let site = CounterSite { site, is_sharded, acknowledged: RefCell::default(), backups };
        site.list(initial, initial);
        site.start(initial).await;
        site.assert_serve(initial).await;
        site.sleep(1000).await;
        site
    }

    pub(super) fn address(&self, id: u64) -> String {
        self.machine(id).address.clone()
    }

    /// Writes these members with their current addresses into the settings of some nodes.
    pub(super) fn list(&self, nodes: &[u64], members: &[u64]) {
        let members = BTreeMap::from_iter(
            members.iter().map(|id| self.machine(*id)).map(|it| (it.id, it.address.clone())),
        );
        nodes.iter().for_each(|id| self.machine(*id).members = members.clone());
    }

    /// Restarts some nodes at new addresses, which only their own settings contain.
    pub(super) async fn move_nodes(&self, nodes: &[u64], members: &[u64]) {
        nodes.iter().for_each(|id| self.machine(*id).address.push('x'));
        self.list(nodes, members);
        self.start(nodes).await;
    }

    pub(super) async fn start(&self, nodes: &[u64]) {
        self.stop(nodes);
        let shards = self.is_sharded.then_some(COUNTERS.into());
        join_all(nodes.iter().map(async |id| self.start_process(*id, shards).await.unwrap())).await;
    }

    pub(super) fn stop(&self, nodes: &[u64]) {
        nodes.iter().for_each(|id| self.crash(*id));
    }

    /// Stops nodes, and leaves them with empty directories. Returns their volumes.
    pub(super) fn unmount(&self, nodes: &[u64]) -> BTreeMap<u64, Replicas> {
        self.stop(nodes);
        nodes.iter().map(|id| (*id, self.volume(*id).replace(Replicas::new()))).collect()
    }

    /// Restarts nodes with these volumes.
    pub(super) async fn mount(&self, volumes: BTreeMap<u64, Replicas>) {
        let nodes = Vec::from_iter(volumes.keys().copied());
        self.stop(&nodes);
        volumes.into_iter().for_each(|(id, replicas)| drop(self.volume(id).replace(replicas)));
        self.start(&nodes).await;
    }

    /// Runs a call in the process of a node. Returns `None` if the process is down, crashes or is slow.
    pub(super) async fn call<F>(
        &self,
        id: u64,
        call: impl FnOnce(Process<Counters>) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let call = call(self.servers().remove(&id)?);
        let (reply, result) = oneshot::channel();
        let task = Box::pin(async move { drop(reply.send(call.await)) });
        self.tasks(id).spawn("call", Affinity::Any, task);
        timeout(&self.runtime, Duration::from_secs(2), result).await?.ok()
    }

    pub(super) async fn status(&self, id: u64, group: GroupId) -> Option<Status> {
        self.call(id, async move |process| Some(process.replicas().remove(&group)?.status().await)).await?
    }

    pub(super) async fn refusal(&self, id: u64) -> String {
        self.status(id, GroupId(0)).await.unwrap().refusal.unwrap_or_default()
    }

    /// Returns whether a node acknowledges a write. A second cluster, or a lost write, would repeat a value.
    pub(super) async fn write(&self, id: u64, counter: u8) -> bool {
        let before = self.acknowledged.borrow()[counter as usize].last().copied();
        let Some(Ok(value)) = self.call(id, |process| process.write(counter)).await else {
            return false;
        };
        let is_new = self.acknowledged.borrow_mut()[counter as usize].insert(value);
        assert!(
            is_new && Some(value) > before,
            "a second cluster: node {id} counts {value} after {before:?}"
        );
        true
    }

    pub(super) async fn read_locally(&self, id: u64) -> Option<u64> {
        self.call(id, |process| process.query(Consistency::Local, 0)).await?.ok()
    }

    /// Waits until each of these nodes has acknowledged a write to every group.
    pub(super) async fn assert_serve(&self, nodes: &[u64]) {
        let writes = async {
            for (id, counter) in nodes.iter().flat_map(|id| (0..COUNTERS).map(|counter| (*id, counter))) {
                while !self.write(id, counter).await {
                    self.sleep(100).await;
                }
            }
        };
        if timeout(&self.runtime, Duration::from_secs(30), writes).await.is_none() {
            panic!("not all of the nodes {nodes:?} serve:{}", self.describe().await);
        }
    }

    /// Waits until every group has acknowledged a write, through any node.
    pub(super) async fn assert_any_serves(&self) {
        let writes = async {
            for counter in 0..COUNTERS {
                let write = |id| self.write(id, counter);
                while !join_all(self.running().into_iter().map(write)).await.contains(&true) {
                    self.sleep(100).await;
                }
            }
        };
        if timeout(&self.runtime, Duration::from_secs(30), writes).await.is_none() {
            panic!("writes do not continue:{}", self.describe().await);
        }
    }

    /// Asks all nodes that run, strays too.
    pub(super) async fn can_lose_one(&self) -> bool {
        self.health().await.can_lose_a_node()
    }

    pub(super) async fn health(&self) -> Health {
        self.health_of(&self.running()).await
    }

    pub(super) async fn health_of(&self, machines: &[u64]) -> Health {
        let evidence = async |process: Process<Counters>| process.host().evidence().await;
        let ask = async |id| self.call(id, evidence).await.map(|evidence| (self.machine(id).id, evidence));
        let nodes = join_all(machines.iter().copied().map(ask)).await.into_iter().flatten().collect();
        Health::of(&nodes)
    }

    /// Gives these nodes time to form a cluster, and checks that they serve neither writes nor local reads.
    pub(super) async fn assert_refuse(&self, nodes: &[u64]) {
        self.sleep(4000).await;
        for id in nodes {
            assert!(!self.write(*id, 0).await, "node {id} accepts a write");
            assert_eq!(self.read_locally(*id).await, None, "node {id} serves a read");
            let refusal = self.refusal(*id).await;
            assert!(refusal.contains("already exists") && refusal.contains("member add"), "{id}: {refusal}");
        }
    }

    pub(super) async fn describe(&self) -> String {
        let mut text = String::new();
        for group in self.groups() {
            for id in self.running() {
                let Some(it) = self.status(id, group).await else { continue };
                let log = (it.term, it.leader, it.last_log_id, it.fence, it.addresses, it.refusal);
                text += &format!("\ngroup {group}, node {id}: {log:?}");
            }
        }
        text
    }

    pub(super) fn groups(&self) -> impl DoubleEndedIterator<Item = GroupId> {
        (0..=if self.is_sharded { COUNTERS.into() } else { 0 }).map(GroupId)
    }

    /// Starts an empty node with `join`, and makes it a voter of all groups.
    pub(super) async fn add(&self, id: u64) {
        self.unmount(&[id]);
        self.machine(id).join = true;
        self.machine(id).restore = None;
        self.list(&[id], &[]);
        self.start(&[id]).await;
        let (node, new) = (NodeId(id), MembershipChange::new);
        for group in self.groups() {
            self.change(group, new().add_learner(node, self.address(id)), |it| it.incarnation(node) != 0)
                .await;
            self.change(group, new().promote(node), |it| it.is_voter(node)).await;
        }
    }

    pub(super) async fn remove(&self, id: u64) {
        for group in self.groups().rev() {
            self.change(group, MembershipChange::new().remove(NodeId(id)), |it| !it.contains(NodeId(id)))
                .await;
        }
    }

    /// Records the address of a node in the log, like `raftctl member move`.
    pub(super) async fn record_address(&self, id: u64) {
        let (node, address) = (NodeId(id), self.address(id));
        for group in self.groups() {
            let change = MembershipChange::new().set_address(node, address.clone());
            self.change(group, change, |it| it.address(node) == Some(&address)).await;
        }
    }

    /// Repeats a change until the group has committed it.
    pub(super) async fn change(
        &self,
        group: GroupId,
        change: MembershipChange,
        is_done: impl Fn(&Membership) -> bool,
    ) {
        for id in self.running().into_iter().cycle().take(2000) {
            self.sleep(20).await;
            let Some(it) = self.status(id, group).await.filter(|it| it.role == Role::Leader) else {
                continue;
            };
            if is_done(&it.membership) && it.membership_log_id.index <= it.commit_index {
                return;
            }
            let change = change.clone();
            self.call(id, async move |it| it.replicas().remove(&group)?.change_membership(change).await.ok())
                .await;
        }
        panic!("group {group} does not carry out {change:?}:{}", self.describe().await);
    }

    pub(super) async fn back_up(&self, id: u64) -> PathBuf {
        let path = self.backups.path().join(self.runtime.now().0.to_string());
        fs::write(&path, self.server(id).backup().await).unwrap();
        path
    }

    /// Empties the directories of these nodes, and makes them initial members of a cluster.
    pub(super) fn reset(&self, nodes: &[u64], members: &[u64], restore: Option<&PathBuf>) {
        self.unmount(nodes);
        self.list(nodes, members);
        for mut machine in nodes.iter().map(|id| self.machine(*id)) {
            (machine.join, machine.restore) = (false, restore.cloned());
        }
    }
}
