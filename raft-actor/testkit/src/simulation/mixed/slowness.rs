//! Slow commands, replays and links in a cluster without faults. They may delay requests, and no more.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures_util::future::{join, join_all};

use super::{
    cluster::Cluster,
    counters::KEYS,
    episode::SETTLING_TIME,
    ingredients::{
        Ingredient::{LongReplay, PlannedTransfer, Shards, SlowCommand, SlowLinks, SlowTask},
        SLOWNESS,
    },
};
use crate::{
    simulation::{CONVERGES, Chance, engine::Process},
    simulator::take_time,
};
use raft_actor::{Consistency, NodeId, core::Effect};

const NO_OUTAGE: &str = "Slowness alone causes no outage";
const SENT_ONCE: &str = "A transfer sends about its own size";

const SLOW_TRANSFERS: &str = "large snapshots sent over slow links";

/// Begins the padding of a slow command. Its milliseconds follow.
const SLOW: &[u8] = b"slow";

/// The state keeps a padding of this size.
const LARGE_BYTES: usize = 24 << 10;

thread_local! {
    /// The bytes sent and the size, for each receiver and snapshot.
    static TRANSFERS: RefCell<BTreeMap<(NodeId, u64), (u64, u64)>> = RefCell::default();
}

/// Called by `apply`. Takes the time of a slow command, and returns whether the state must keep the padding.
pub fn work_for(padding: &[u8]) -> bool {
    if let Some(Ok(millis)) = padding.strip_prefix(SLOW).map(<[u8; 8]>::try_from) {
        take_time(Duration::from_millis(u64::from_le_bytes(millis)));
    }
    padding.len() == LARGE_BYTES
}

pub(super) fn slow(time: Duration) -> Bytes {
    [SLOW, &(time.as_millis() as u64).to_le_bytes()].concat().into()
}

pub(super) fn observe(effect: &Effect) {
    if let Effect::SendSnapshot { to, snapshot, bytes_max, .. } = effect {
        TRANSFERS.with_borrow_mut(|it| {
            it.entry((*to, snapshot.id)).or_insert((0, snapshot.size_bytes)).0 += bytes_max;
        });
    }
}

impl Cluster<'_> {
    pub(super) async fn check_slowness(&self, mut chance: Chance) {
        for kind in self.recipe.among(SLOWNESS) {
            self.settle().await;
            let _slowness = self.journal.begin(kind, &self.runtime, String::new());
            match kind {
                SlowCommand => self.slow_command(chance.millis(1000, 4500)).await,
                SlowTask => self.slow_task(chance.millis(5500, 9000)).await,
                LongReplay => _ = self.long_replay(&mut chance).await,
                SlowLinks => _ = self.slow_links(*chance.pick(&[2, 3, 10]) * 125_000).await,
                _ => unreachable!("{kind:?} is no slowness"),
            }
            self.settle().await;
            self.check_data().await;
            // A later replay would add up these commands, and look like one long hang.
            self.take_snapshots().await;
        }
    }

    async fn take_snapshots(&self) {
        join_all(self.running().iter().flat_map(Process::replicas).map(async |it| it.snapshot().await)).await;
    }

    /// Waits until every node has applied the log, and no data group moves. A replica that moves away waits
    /// only one election timeout for its writes.
    async fn settle(&self) {
        let is_idle = async || {
            self.is_healthy().await?;
            let view = self.view().await;
            if view.moves_data() {
                return Err("data groups still move".to_owned());
            }
            let busy = view.0.values().find(|it| it.applied_index < it.last_log_id.index);
            busy.map_or(Ok(()), |it| Err(format!("node {} does not apply its log", it.id)))
        };
        self.expect(CONVERGES, "without faults", is_idle).await;
    }

    /// Returns a number that grows with each election that no turn has caused.
    async fn elections(&self) -> u64 {
        let mut terms = BTreeMap::new();
        for ((group, _), status) in self.view().await.0 {
            terms.entry(group).and_modify(|term| *term = status.term.0.max(*term)).or_insert(status.term.0);
        }
        u64::from(u32::MAX) + terms.values().sum::<u64>() - self.journal.count(PlannedTransfer) as u64
    }

    async fn expect_elections(&self, most: u64, cause: &str, work: impl Future<Output = ()>) {
        let before = self.elections().await;
        work.await;
        let count = self.elections().await.saturating_sub(before);
        if count > most {
            self.monitor.fail(NO_OUTAGE, format!("{cause} has caused {count} elections"));
        }
    }

    async fn slow_command(&self, time: Duration) {
        let (servers, cause) = (self.servers(), format!("a command of {time:?}"));
        let request = async |number: u32| {
            self.sleep(Duration::from_millis(300) * number).await;
            let server = &servers[number as usize % servers.len()];
            let works = match number {
                0 => self.write_padded(server, 0, slow(time)).await,
                _ => {
                    let reader = self.reader_for(server).await;
                    let read = self.read(&reader, 0, Consistency::Linearizable);
                    join(read, self.write(server, 0, 0)).await == (true, true)
                }
            };
            if !works {
                let what = format!("after {cause}, request {number} fails on node {}", server.id());
                self.monitor.fail(NO_OUTAGE, what);
            }
        };
        self.expect_elections(0, &cause, async { drop(join_all((0..32).map(request)).await) }).await;
    }

    /// A leader task restarts after each election, and writes its command again.
    async fn slow_task(&self, time: Duration) {
        let task = async {
            for _ in 0..8 {
                self.write_padded(&self.servers()[0], 0, slow(time)).await;
                self.settle().await;
            }
        };
        let setup = &self.recipe.setup;
        // A command that outlasts `voter_timeout` gives each node a successor once, the spare too. Each move
        // can replace the leader of every data group.
        let moves_data = self.recipe.has(Shards) && setup.config.voter_timeout < time;
        let moves = if moves_data { (setup.nodes + 1) * self.layout.borrow().len() as u64 } else { 0 };
        self.expect_elections(setup.nodes + moves, &format!("a task of {time:?}"), task).await;
    }

    /// Returns the leader of the group with the most recent command, and two followers that can lead.
    async fn roles(&self) -> Option<[NodeId; 3]> {
        let before = self.view().await;
        self.write(&self.servers()[0], 0, 0).await.then_some(())?;
        let after = self.view().await;
        let (_, leader) = after.leaders().into_iter().rfind(|(group, it)| {
            before.0.get(&(*group, it.id)).is_some_and(|old| old.last_log_id < it.last_log_id)
        })?;
        let members = &leader.membership;
        let can_lead =
            |id: &NodeId| *id != leader.id && members.priority(*id) > 0 && !members.is_witness(*id);
        let mut followers = members.voters().into_iter().filter(can_lead);
        Some([leader.id, followers.next()?, followers.next()?])
    }

    /// Runs `work` while a node is stopped, and waits for its start.
    async fn without(&self, id: NodeId, work: impl Future) -> Option<()> {
        let reserved = self.stop(id, 0)?;
        let index = reserved.index;
        work.await;
        drop(reserved);
        let runs = async || self.machine(index).node.map(drop).ok_or(format!("node {id} does not start"));
        self.expect(CONVERGES, "without faults", runs).await;
        Some(())
    }

    async fn long_replay(&self, chance: &mut Chance) -> Option<()> {
        let [leader, mut restarted, mut current] = self.roles().await?;
        if chance.once_in(2) {
            (restarted, current) = (current, restarted);
        }
        let server = self.machine(self.ids()[&current]).node?;
        for _ in 0..8 {
            self.write_padded(&server, 0, slow(Duration::from_secs(1))).await;
        }
        self.settle().await;
        self.without(restarted, async {}).await?;
        self.sleep(chance.millis(300, 1000)).await;
        let (reserved, began) = (self.prepare_stop(leader)?, self.runtime.now());
        match chance.once_in(2) {
            true => self.crash(reserved.index, 0),
            false => self.terminate(reserved.index).await,
        }
        let stopped = self.runtime.now().since(began);
        self.sleep(SETTLING_TIME.saturating_sub(stopped)).await;
        let began = self.runtime.now();
        if !self.write(&server, 0, 0).await || self.runtime.now().since(began) > Duration::from_millis(500) {
            let what = format!("node {current} waits for the replay of node {restarted}");
            self.monitor.fail(NO_OUTAGE, format!("{what}{}", self.states().await));
        }
        Some(())
    }

    async fn slow_links(&self, bytes_per_second: u64) -> Option<()> {
        let [leader, receiver, _] = self.roles().await?;
        let server = self.machine(self.ids()[&leader]).node?;
        let write = async |count: u8, keys: u8, bytes: usize| {
            join_all((0..count).map(|it| self.write_padded(&server, it % keys, vec![1; bytes].into()))).await;
        };
        self.network.bandwidth(bytes_per_second);
        // One entry of each busy group can together take longer than an election timeout.
        let most = if self.recipe.has(Shards) { 2 * self.layout.borrow().len() as u64 } else { 0 };
        self.expect_elections(most, "a burst of large entries", write(30, KEYS, LARGE_BYTES)).await;
        self.settle().await;
        self.network.bandwidth(0);
        let compaction = async {
            write(60, 1, LARGE_BYTES).await;
            self.take_snapshots().await;
            self.network.bandwidth(bytes_per_second);
            TRANSFERS.take();
        };
        self.without(receiver, compaction).await?;
        self.settle().await;
        self.network.bandwidth(0);
        for ((to, _), (sent, size)) in TRANSFERS.take().into_iter().filter(|(_, (_, size))| *size > 1 << 20) {
            self.monitor.note(SLOW_TRANSFERS);
            if sent > size * 13 / 10 {
                self.monitor.fail(SENT_ONCE, format!("node {to} gets {sent} bytes for a snapshot of {size}"));
            }
        }
        Some(())
    }
}
