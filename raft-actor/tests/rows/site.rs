//! A cluster of the chain, which remembers each committed entry.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use raft_actor::{
    Config, Consistency, Encoding, FeedReader, LogIndex, Node, Queries, Sessions, WriteError,
    core::{Effect, Raft},
    entry::{Entry, Payload},
    error::SessionError,
    internal::{
        KeyedRequest,
        execution::{ChangedRows, Executed},
        read_receipt,
    },
    observer::{Observer, Step},
    sessions::{SessionCommand, SessionOutput},
    types::Time,
};
use raft_actor_testkit::internal::site::Site;
use raft_storage_file::{simulation::SimulatedStorage, store::StoreMachine};

use super::chain::{Chain, Command, End, Link, Output, RULE};
use crate::support::{deref_to_site, simulate};

pub(super) const OLD: bool = false;
pub(super) const NEW: bool = true;

pub(super) type Written = Result<SessionOutput<Output>, WriteError>;

/// A node of either build.
#[async_trait]
pub(super) trait Server: Send + Sync {
    async fn send(&self, command: SessionCommand<Command>) -> Written;
    async fn send_keyed(&self, key: u64, command: Command) -> Written;
    async fn links(&self, level: Consistency, count: usize) -> Option<Vec<Link>>;
    async fn feed(&self) -> Option<FeedReader<Link>>;
    /// Sends the command in each term of this node, with that term as its id.
    fn send_while_leading(&self, command: Command);
}

#[async_trait]
impl<const ROWS: bool> Server for Node<Sessions<StoreMachine<Chain<ROWS>>>> {
    async fn send(&self, command: SessionCommand<Command>) -> Written {
        self.write(command).await
    }

    async fn send_keyed(&self, key: u64, command: Command) -> Written {
        let request = KeyedRequest { key: u128::from(key).to_le_bytes(), user: None, fingerprint: 0 };
        let output = self.write_keyed(request, command).await?;
        Ok(output.map_or_else(|refusal| SessionOutput::Refused(refusal.error), SessionOutput::Output))
    }

    async fn links(&self, level: Consistency, count: usize) -> Option<Vec<Link>> {
        self.read_with(level, move |state| state.machine().answer(count)).await.ok()
    }

    async fn feed(&self) -> Option<FeedReader<Link>> {
        self.follow(None).await.ok()
    }

    fn send_while_leading(&self, command: Command) {
        self.while_leading("task", move |leading| async move {
            let command = Command { id: leading.fence().0, ..command };
            _ = leading.write(SessionCommand::WithoutSession(command)).await;
            std::future::pending().await
        });
    }
}

#[derive(Default)]
pub(super) struct History {
    pub(super) committed: BTreeMap<LogIndex, Entry>,
    pub(super) refused_runs: u64,
    pub(super) installed_snapshots: u64,
}

struct Recorder(Arc<Mutex<History>>);

impl Observer for Recorder {
    fn started(&self, _: Time, _: &Raft) {}

    fn stepped(&self, step: Step<'_>) {
        let mut history = self.0.lock().unwrap();
        for effect in step.effects {
            match effect {
                Effect::Apply(entries) => {
                    history.committed.extend(entries.iter().map(|entry| (entry.id.index, entry.clone())));
                }
                Effect::RunEnded { is_accepted: false } => history.refused_runs += 1,
                Effect::RestoreSnapshot { .. } => history.installed_snapshots += 1,
                _ => {}
            }
        }
    }
}

pub(super) struct ChainSite {
    site: Site<Arc<dyn Server>>,
    pub(super) history: Arc<Mutex<History>>,
}

deref_to_site!(ChainSite, Arc<dyn Server>);

/// Runs a test with a site whose nodes have not started yet. Node 4 is no initial member.
pub(super) fn on_site<T>(seed: u64, test: impl AsyncFnOnce(&ChainSite) -> T) -> T {
    fastrand::seed(seed);
    RULE.set(0);
    simulate(seed, async |simulator| {
        let site = ChainSite { site: Site::new(&simulator, 3, Config::default()), history: Arc::default() };
        site.change_machines(|machine| {
            machine.store = Some(Arc::new(SimulatedStorage::new(0)));
            machine.observer = Some(Arc::new(Recorder(site.history.clone())));
        });
        test(&site).await
    })
}

impl ChainSite {
    /// Starts three nodes, and adds the first link, which has the id 1000. Returns the leader and both
    /// followers.
    pub(super) async fn begin<const ROWS: bool>(&self) -> [u64; 3] {
        for node in 1..=3 {
            self.start::<ROWS>(node).await;
        }
        self.sleep(3000).await;
        self.add(1, 1000).await;
        self.sleep(1000).await;
        self.roles().await
    }

    pub(super) async fn start<const ROWS: bool>(&self, node: u64) {
        self.keep(node, Arc::new(self.start_store::<StoreMachine<Chain<ROWS>>>(node).await.unwrap()));
    }

    pub(super) async fn restart<const ROWS: bool>(&self, node: u64) {
        self.crash(node);
        self.start::<ROWS>(node).await;
        self.sleep(3000).await;
    }

    /// Sends a command with its id as the key.
    pub(super) async fn keyed(&self, node: u64, command: Command) -> Written {
        self.server(node).send_keyed(command.id, command).await
    }

    pub(super) async fn add(&self, node: u64, id: u64) -> Link {
        added(self.keyed(node, End::Keep.of(id)).await)
    }

    /// Checks that each node has the chain that follows from the log, and returns it.
    pub(super) async fn chain(&self) -> Vec<Link> {
        self.sleep(3000).await;
        let mut chain = None;
        for (node, server) in self.servers() {
            let links = server.links(Consistency::Linearizable, usize::MAX).await;
            let links = links.unwrap_or_else(|| panic!("node {node} does not serve"));
            assert!(*chain.get_or_insert(links.clone()) == links, "node {node} has another chain");
        }
        let (chain, mut last) = (chain.expect("a node runs"), Link::default());
        for link in &chain {
            last = last.next(link.id, link.at, link.salt);
            assert_eq!(*link, last, "the chain is broken");
        }
        let switch = self.switch().unwrap_or(LogIndex(u64::MAX));
        let executed = chain.iter().copied().filter(|link| link.at.index > switch);
        assert!(executed.eq(self.logged_links(switch)), "the log has another chain");
        chain
    }

    /// Returns the ids in the chain, apart from the first one.
    pub(super) async fn ids(&self) -> Vec<u64> {
        self.chain().await.iter().skip(1).map(|link| link.id).collect()
    }

    pub(super) fn switch(&self) -> Option<LogIndex> {
        let is_switch =
            |it: &&Entry| matches!(&it.payload, Payload::Membership(members) if members.logs_rows());
        self.history.lock().unwrap().committed.values().find(is_switch).map(|entry| entry.id.index)
    }

    fn logged_links(&self, switch: LogIndex) -> Vec<Link> {
        let mut links = Vec::new();
        for (index, entry) in self.history.lock().unwrap().committed.range(switch..) {
            if !matches!(entry.payload, Payload::Command(_)) || read_receipt(entry).is_some() {
                continue;
            }
            let executed = Executed::of(entry).unwrap_or_else(|| panic!("entry {index} is a plain command"));
            let mut rows = ChangedRows::new(executed.rows);
            while let Some((_, value)) = rows.next_row().unwrap() {
                let link: Option<Link> = value.and_then(|it| Encoding::decode_row_value(it).ok());
                // The feed has each link again.
                links.extend(link.filter(|link| links.last() != Some(link)));
                assert!(link.is_none_or(|link| link.at == entry.id), "entry {index} has {link:?}");
            }
        }
        links
    }
}

#[track_caller]
pub(super) fn added(written: Written) -> Link {
    match written {
        Ok(SessionOutput::Output(Output::Added(link))) => link,
        other => panic!("the command has added no link: {other:?}"),
    }
}

#[track_caller]
pub(super) fn refusal(written: Written) -> SessionError {
    match written {
        Ok(SessionOutput::Refused(error)) => error,
        other => panic!("no key or session has refused the command: {other:?}"),
    }
}
