//! An operator makes random mistakes and corrects them, while clients write to every node.
//!
//! Two invariants hold throughout: at most one cluster acknowledges writes, and whenever the health model
//! says that a node can be lost, writes continue without any one node. The mistakes stay within the limit of
//! the bootstrap rule: a node with the data is reachable when empty nodes start, or `join` is set.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use futures_util::future::{join, join_all};
use raft_actor::{GroupId, NodeId, runtime::Runtime};
use raft_actor_testkit::internal::site::MACHINES;
use raft_actor_testkit::seeds;

use super::{counters::COUNTERS, site::CounterSite};
use crate::{
    replay::{assert_replays, hash_of},
    support::simulate,
};

const MISTAKES: u32 = 6;

type Counts = BTreeMap<&'static str, u64>;

struct Run {
    site: CounterSite,
    members: RefCell<Vec<u64>>,
    is_over: Cell<bool>,
    /// A restore loses the writes after its backup, so the clients wait.
    is_backing_up: Cell<bool>,
    counts: RefCell<Counts>,
}

fn without(nodes: &[u64], others: &[u64]) -> Vec<u64> {
    nodes.iter().copied().filter(|id| !others.contains(id)).collect()
}

impl Run {
    fn random(&self, below: usize) -> usize {
        (self.site.runtime.random() % below as u64) as usize
    }

    /// Selects at least one of these nodes.
    fn some_of(&self, nodes: &[u64], at_most: usize) -> Vec<u64> {
        let mut nodes = nodes.to_vec();
        (0..=self.random(at_most)).map(|_| nodes.swap_remove(self.random(nodes.len()))).collect()
    }

    fn note(&self, what: &'static str, nodes: &[u64]) {
        println!("{what}: {nodes:?} of {:?}", self.members.borrow());
        *self.counts.borrow_mut().entry(what).or_default() += 1;
    }

    async fn write_to(&self, id: u64) {
        while !self.is_over.get() {
            if !self.is_backing_up.get() {
                self.site.write(id, self.random(COUNTERS.into()) as u8).await;
            }
            self.site.sleep(self.random(600) as u64).await;
        }
    }

    async fn operate(&self) {
        for _ in 0..MISTAKES {
            let members = self.members.borrow().clone();
            self.site.network.delay(Duration::ZERO..=Duration::from_millis(self.random(20) as u64));
            match self.random(8) {
                0 | 1 => self.lose_volumes(&members).await,
                2 => self.extend_list(&members).await,
                3 => self.change_addresses(&members).await,
                4 if self.site.is_sharded => self.omit_a_group(&members).await,
                4 => self.restore_on_some(&members).await,
                5 => self.interrupt(&members).await,
                _ => self.change_members(&members).await,
            }
            self.rely_on_health().await;
            let members = self.members.borrow().clone();
            self.site.assert_serve(&members).await;
            self.site.sleep(1500).await;
        }
        self.is_over.set(true);
    }

    /// Stops any node as soon as the health model allows it, as a rolling upgrade does.
    async fn rely_on_health(&self) {
        let members = self.members.borrow().clone();
        for _ in 0..self.random(12) {
            if self.site.can_lose_one().await {
                let victim = self.some_of(&members, 1);
                self.note("stop that health allows", &victim);
                let was_running = self.site.running().contains(&victim[0]);
                self.site.stop(&victim);
                self.site.assert_any_serves().await;
                return self.site.start(if was_running { &victim } else { &[] }).await;
            }
            self.site.sleep(self.random(400) as u64).await;
        }
    }

    /// Leaves a mistake in place for a while.
    async fn overlook(&self) {
        self.rely_on_health().await;
        self.site.sleep(2500).await;
    }

    async fn lose_volumes(&self, members: &[u64]) {
        let (site, emptied) = (&self.site, self.some_of(members, members.len()));
        self.note("empty disks", &emptied);
        let survivors = without(members, &emptied);
        if survivors.is_empty() {
            members.iter().for_each(|id| site.machine(*id).join = true);
            members.iter().for_each(|id| site.machine(*id).restore = None);
        }
        let volumes = site.unmount(&emptied);
        // A survivor that restarts forgets announced addresses, so the settings must be current.
        site.list(&survivors, members);
        site.start(&emptied).await;
        self.overlook().await;
        if self.random(2) == 0 {
            site.stop(&survivors);
            site.start(&emptied).await;
            self.overlook().await;
            site.start(&survivors).await;
        }
        if emptied.len() >= survivors.len() || self.random(2) == 0 {
            return site.mount(volumes).await;
        }
        for id in &emptied {
            site.remove(*id).await;
        }
        for id in emptied {
            site.add(id).await;
        }
    }

    /// Lists so many new nodes that they are a quorum.
    async fn extend_list(&self, members: &[u64]) {
        let new = &without(&Vec::from_iter(1..=MACHINES), members)[..=members.len()];
        let (all, edited) = ([members, new].concat(), self.some_of(members, members.len()));
        self.note("changed member lists", &edited);
        self.site.reset(new, &all, None);
        self.site.list(&edited, &all);
        self.site.start(&[&edited, new].concat()).await;
        self.site.sleep(2500).await;
        self.rely_on_health().await;
        self.site.assert_serve(members).await;
        self.site.unmount(new);
    }

    async fn change_addresses(&self, members: &[u64]) {
        let moved = self.some_of(members, members.len());
        self.note("changed addresses", &moved);
        self.site.move_nodes(&moved, members).await;
        for id in moved.into_iter().filter(|_| self.random(3) == 0) {
            self.site.record_address(id).await;
        }
    }

    /// Copies volumes back, but forgets the directory of one data group.
    async fn omit_a_group(&self, members: &[u64]) {
        let nodes = self.some_of(members, members.len());
        self.note("partial restore", &nodes);
        let (group, mut volumes) = (GroupId(1 + self.random(2) as u32), self.site.unmount(&nodes));
        let complete = volumes.clone();
        volumes.values_mut().for_each(|volume| drop(volume.remove(&group)));
        self.site.mount(volumes).await;
        self.overlook().await;
        self.site.mount(complete).await;
    }

    /// Restores a backup on some nodes. The others are empty or, if they are a minority, may keep running.
    async fn restore_on_some(&self, members: &[u64]) {
        let (site, restored) = (&self.site, self.some_of(members, members.len()));
        self.note("partial restore", &restored);
        self.is_backing_up.set(true);
        site.sleep(2100).await;
        let (backup, others) = (site.back_up(members[0]).await, without(members, &restored));
        site.reset(&restored, members, Some(&backup));
        if others.len() >= restored.len() || self.random(2) == 0 {
            site.reset(&others, members, None);
            site.stop(&site.running());
        }
        self.is_backing_up.set(false);
        site.start(&restored).await;
        site.start(&others).await;
        self.overlook().await;
        site.reset(&others, members, Some(&backup));
        site.start(&others).await;
    }

    async fn interrupt(&self, members: &[u64]) {
        let nodes = self.some_of(members, members.len().min(2));
        self.note("crashes and partitions", &nodes);
        if let ([one, other], 0) = (&nodes[..], self.random(2)) {
            self.site.network.partition(NodeId(*one), NodeId(*other));
            self.site.sleep(3000).await;
        } else {
            self.site.stop(&nodes);
        }
        self.overlook().await;
        self.site.network.heal();
        self.site.start(&nodes).await;
    }

    /// A removed node keeps running as a stray. It may have missed its removal.
    async fn change_members(&self, members: &[u64]) {
        if members.len() > 2 + self.random(3) {
            let removed = self.some_of(members, 1);
            self.note("stray nodes", &removed);
            self.site.stop(&removed[..self.random(2)]);
            self.site.remove(removed[0]).await;
            self.members.replace(without(members, &removed));
            self.site.start(&removed).await;
        } else {
            let added = without(&Vec::from_iter(1..=MACHINES), members)[0];
            self.note("new members", &[added]);
            self.site.add(added).await;
            self.members.borrow_mut().push(added);
        }
    }
}

fn run(seed: u64, is_sharded: bool) -> (u64, Counts) {
    println!("seed {seed}");
    simulate(seed, async |simulator| {
        let members = Vec::from_iter(1..=[1, 3, 3, 5][seed as usize % 4]);
        let site = CounterSite::serving(&simulator, is_sharded, &members).await;
        let (is_over, is_backing_up, counts) = Default::default();
        let run = Run { site, members: members.into(), is_over, is_backing_up, counts };
        join(run.operate(), join_all((1..=MACHINES).map(|id| run.write_to(id)))).await;
        (hash_of(&simulator, &run.site.acknowledged), run.counts.take())
    })
}

fn check(is_sharded: bool) {
    let mut total = Counts::new();
    for (what, count) in (0..seeds(16)).flat_map(|seed| run(seed, is_sharded).1) {
        *total.entry(what).or_default() += count;
    }
    assert_eq!(total.len(), 8, "every kind occurs: {total:?}");
}

#[test]
fn mistakes_form_no_second_cluster_and_health_is_true() {
    check(false);
}

#[test]
fn mistakes_with_shards_form_no_second_cluster_and_health_is_true() {
    check(true);
}

#[test]
fn the_same_seed_gives_the_same_mistakes_in_another_process() {
    assert_replays(|seed| run(seed, seed % 2 == 0).0);
}
