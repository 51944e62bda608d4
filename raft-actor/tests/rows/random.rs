//! Clients of every kind under random faults. Each command draws its salt and its outcome, so one that runs
//! twice shows.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use raft_actor::{
    Consistency, MembershipChange, NodeId, WriteError,
    runtime::{Affinity, SharedRuntime, sleep},
    sessions::{SessionCommand, SessionId, SessionLimits, SessionOutput},
};
use raft_actor_testkit::{Network, seeds};

use super::{
    chain::{Command, DUE_IDS, End, Link, Output, has_scheduled},
    site::{ChainSite, NEW, Server, Written, on_site},
};
use crate::support::first_seed;

/// The ids of the producer's commands are its sequence numbers. All others are higher.
const OTHER_IDS: u64 = 1 << 20;

#[derive(Default)]
struct Seen {
    is_over: bool,
    last_id: u64,
    last_sequence: u64,
    /// The id of the newest key, which a client of another node may retry.
    last_key: u64,
    /// The highest link that a finished write or linearizable read has shown.
    newest: u64,
    /// What `newest` was before the first attempt of each command.
    earlier: BTreeMap<u64, u64>,
    /// Each final outcome: the link of a command, or that it has none.
    outcomes: BTreeMap<u64, Option<Link>>,
    links: Vec<Link>,
}

#[derive(Clone)]
struct Client {
    server: Arc<dyn Server>,
    machine: SharedRuntime,
    seen: Arc<Mutex<Seen>>,
}

impl Client {
    fn with<T>(&self, change: impl FnOnce(&mut Seen) -> T) -> T {
        change(&mut self.seen.lock().unwrap())
    }

    fn new_id(&self) -> u64 {
        self.with(|seen| {
            seen.last_id += 1;
            OTHER_IDS + seen.last_id
        })
    }

    /// The end of a retry is the same as that of the first attempt.
    fn command(&self, id: u64) -> Command {
        self.with(|seen| _ = seen.earlier.entry(id).or_insert(seen.newest));
        let end = if id.is_multiple_of(53) { End::Erase } else { End::Random };
        Command { id, end, millis: *[1, 3, 8, 40].get(fastrand::usize(..16)).unwrap_or(&0) }
    }

    fn note(&self, id: u64, written: &Written) {
        let (outcome, read) = match written {
            Ok(SessionOutput::Output(Output::Added(link))) => (Some(*link), *link),
            Ok(SessionOutput::Output(Output::Refused(read))) => (None, *read),
            Err(WriteError::Rejected { .. }) => (None, Link::default()),
            _ => return,
        };
        self.with(|seen| {
            assert_eq!(*seen.outcomes.entry(id).or_insert(outcome), outcome, "{id} has two outcomes");
            seen.newest = seen.newest.max(read.number);
            if read.number > 0 {
                assert!(read.number >= seen.earlier[&id] + u64::from(outcome.is_some()), "{id} is stale");
                seen.links.push(read);
            }
        });
    }

    async fn write_once(&self) {
        let id = self.new_id();
        let written = self.server.send(SessionCommand::WithoutSession(self.command(id))).await;
        self.note(id, &written);
        if matches!(written, Err(WriteError::NotLeader { .. } | WriteError::Overloaded)) {
            self.with(|seen| seen.outcomes.insert(id, None));
        }
    }

    async fn write_keyed(&self) {
        let id = self.new_id();
        let other = self.with(|seen| std::mem::replace(&mut seen.last_key, id));
        for id in [other, id, id].into_iter().filter(|id| *id > 0) {
            self.note(id, &self.server.send_keyed(id, self.command(id)).await);
        }
    }

    async fn open(&self, command: SessionCommand<Command>) -> Option<SessionId> {
        match self.server.send(command).await {
            Ok(SessionOutput::Opened(session) | SessionOutput::Resumed(session)) => Some(session),
            _ => None,
        }
    }

    /// Sends two attempts at once.
    async fn write_in(&self, session: SessionId, id: u64) {
        let attempt = async || {
            let (command, sequence) = (self.command(id), id);
            let write = SessionCommand::InSession { session, sequence, lowest_awaited: id, command };
            self.note(id, &self.server.send(write).await);
        };
        futures_util::future::join(attempt(), attempt()).await;
    }

    async fn write_in_session(&self) {
        let Some(session) = self.open(SessionCommand::Open(SessionLimits::default())).await else { return };
        for _ in 0..5 {
            self.write_in(session, self.new_id()).await;
        }
    }

    /// The producers of all nodes take one named session from each other, and repeat each other's writes.
    async fn produce(&self) {
        let (name, client, limits) = ("producer".to_owned(), self.new_id(), SessionLimits::default());
        let Some(session) = self.open(SessionCommand::OpenNamed { name, client, limits }).await else {
            return;
        };
        let last = self.with(|seen| seen.last_sequence.max(2000));
        for sequence in last..last + 3 {
            self.with(|seen| seen.last_sequence = seen.last_sequence.max(sequence));
            self.write_in(session, sequence).await;
        }
        sleep(&*self.machine, Duration::from_millis(300)).await;
    }

    async fn read(&self) {
        let levels = [Consistency::Linearizable, Consistency::Local];
        let (level, earlier) = (levels[fastrand::usize(..2)], self.with(|seen| seen.newest));
        let Some(&[link]) = self.server.links(level, 1).await.as_deref() else { return };
        self.with(|seen| {
            seen.links.push(link);
            if level == Consistency::Linearizable {
                assert!(link.number >= earlier, "a read is stale");
                seen.newest = seen.newest.max(link.number);
            }
        });
    }

    async fn follow(&self) {
        let Some(mut feed) = self.server.feed().await else { return };
        while let Ok(event) = feed.next().await {
            self.with(|seen| seen.links.push(event.value));
        }
    }

    async fn run(self, kind: u8) {
        while !self.with(|seen| seen.is_over) {
            match kind {
                0 => self.write_once().await,
                1 => self.write_keyed().await,
                2 => self.write_in_session().await,
                3 => self.produce().await,
                4 => self.read().await,
                _ => self.follow().await,
            }
            sleep(&*self.machine, Duration::from_millis(fastrand::u64(1..300))).await;
        }
    }
}

fn start_clients(site: &ChainSite, node: u64, seen: &Arc<Mutex<Seen>>) {
    let machine: SharedRuntime = Arc::new(site.tasks(node));
    let client = Client { server: site.server(node), machine: machine.clone(), seen: seen.clone() };
    (0..6).for_each(|kind| machine.spawn("client", Affinity::Any, Box::pin(client.clone().run(kind))));
}

async fn cause_fault(site: &ChainSite, step: u64, seen: &Arc<Mutex<Seen>>) {
    let (other, leader) = (fastrand::u64(1..=4), site.find_leader().await.unwrap_or(1));
    let (node, victim) = (site.replica(leader), if fastrand::bool() { leader } else { other });
    let operator = |work| site.runtime.spawn("operator", Affinity::Any, work);
    site.set_skew(victim, fastrand::i64(-2000..2000));
    match fastrand::u8(..7) {
        0 | 1 => {
            site.crash(victim);
            site.sleep(fastrand::u64(..1500)).await;
            site.start::<NEW>(victim).await;
            start_clients(site, victim, seen);
        }
        2 => (1..=4).for_each(|node| site.network.partition(NodeId(victim), NodeId(node))),
        kind @ (3 | 4) => {
            if kind == 4 {
                site.network.cut(NodeId(leader), NodeId(other));
            }
            operator(Box::pin(async move { _ = node.transfer_leadership(Some(NodeId(other))).await }));
        }
        _ => operator(Box::pin(async move {
            let learner = NodeId(10 + step);
            _ = node.change_membership(MembershipChange::new().add_learner(learner, "nowhere")).await;
            _ = node.change_membership(MembershipChange::new().remove(learner)).await;
            _ = node.promote_when_ready(NodeId(4)).await;
        })),
    }
    site.sleep(fastrand::u64(100..1200)).await;
    site.network.heal();
}

/// Returns the numbers of links, of refused runs and of installed snapshots.
fn run(seed: u64) -> [u64; 3] {
    on_site(seed, async |site| {
        site.configure(|config| (config.snapshot_entries, config.trailing_entries) = (150, 10));
        let [leader, ..] = site.begin::<NEW>().await;
        site.start::<NEW>(4).await;
        let learner = MembershipChange::new().add_learner(NodeId(4), Network::address(NodeId(4)));
        site.replica(leader).change_membership(learner).await.unwrap();
        let seen: Arc<Mutex<Seen>> = Arc::default();
        (1..=4).for_each(|node| start_clients(site, node, &seen));
        for step in 0..10 {
            site.network.delay(Duration::from_millis(1)..=Duration::from_millis(fastrand::u64(1..20)));
            cause_fault(site, step, &seen).await;
        }
        seen.lock().unwrap().is_over = true;
        site.sleep(30_000).await;

        let chain = site.chain().await;
        let (seen, mut links) = (seen.lock().unwrap(), BTreeMap::new());
        for link in chain.iter().filter(|link| link.id > 0) {
            assert_eq!(links.insert(link.id, *link), None, "a command has applied twice");
        }
        let scheduled = links.values().filter(|link| has_scheduled(link)).map(|link| (DUE_IDS + link.id, 0));
        let ran = Vec::from_iter(links.range(DUE_IDS..).map(|(id, link)| (*id, link.salt)));
        assert!(ran.len() > 5, "too few keys have run");
        assert_eq!(ran, Vec::from_iter(scheduled), "a key is missing, or has run early");
        for (id, outcome) in &seen.outcomes {
            assert_eq!(links.get(id), outcome.as_ref(), "the client of {id} was told something else");
        }
        for link in &seen.links {
            assert_eq!(chain.get(link.number as usize - 1), Some(link), "a client has seen other rows");
        }
        let history = site.history.lock().unwrap();
        [chain.len() as u64, history.refused_runs, history.installed_snapshots]
    })
}

#[test]
fn the_chain_survives_random_faults() {
    let mut totals = [0; 3];
    for seed in first_seed()..first_seed() + seeds(8) {
        println!("TEST_FIRST_SEED={seed}");
        totals.iter_mut().zip(run(seed)).for_each(|(total, count)| *total += count);
    }
    let [links, refused_runs, installed_snapshots] = totals;
    assert!(links > 1000 && refused_runs > 0 && installed_snapshots > 0, "{totals:?}");
}
