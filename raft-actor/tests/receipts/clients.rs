//! Every way in which a client can see a result, for a node of any type.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    Consistency, FeedReader, Node, Queries, SerdeMachine, Sessions, ShardId, ShardedNode, WriteError,
    internal::KeyedRequest,
    runtime::{Affinity, SharedRuntime, sleep},
};

use super::bank::{Bank, Booking, Command, MARK};

/// Contains `None` if the application has refused the command.
pub(super) type Written = Result<Option<Booking>, WriteError>;

#[async_trait]
pub(super) trait Server: Send + Sync {
    async fn submit(&self, key: u64, command: Command) -> Written;
    async fn booking(&self, level: Consistency) -> Option<Booking>;
    /// Notes each state that `wait_for` shows.
    async fn watch(&self, clients: Arc<Clients>);
    async fn feed(&self) -> Option<FeedReader<Booking>>;
}

fn request(key: u64) -> KeyedRequest {
    KeyedRequest { key: u128::from(key).to_le_bytes(), user: None, fingerprint: 0 }
}

#[async_trait]
impl<M, A> Server for Node<Sessions<M>>
where
    M: Queries<Command = Command, Output = Result<A, String>, Query = (), Answer = Booking>,
    A: Into<Booking> + Send + 'static,
{
    async fn submit(&self, key: u64, command: Command) -> Written {
        Ok(self.write_keyed(request(key), command).await?.ok().and_then(Result::ok).map(Into::into))
    }

    async fn booking(&self, level: Consistency) -> Option<Booking> {
        self.read_with(level, |state| state.machine().answer(())).await.ok()
    }

    async fn watch(&self, clients: Arc<Clients>) {
        _ = self.wait_for(move |state| clients.note(state.machine().answer(()))).await;
    }

    async fn feed(&self) -> Option<FeedReader<Booking>> {
        self.follow(None).await.ok()
    }
}

#[async_trait]
impl<const BUILD: u8> Server for ShardedNode<SerdeMachine<Bank<BUILD>>> {
    async fn submit(&self, key: u64, command: Command) -> Written {
        Ok(self.write_keyed(request(key), command).await?.ok().and_then(Result::ok).map(Into::into))
    }

    async fn booking(&self, level: Consistency) -> Option<Booking> {
        self.query_in(ShardId(0), level, ()).await.ok()
    }

    async fn watch(&self, clients: Arc<Clients>) {
        _ = self.wait_for((), move |booking| clients.note(booking)).await;
    }

    async fn feed(&self) -> Option<FeedReader<Booking>> {
        self.follow(ShardId(0), None).await.ok()
    }
}

#[derive(Clone, Copy)]
enum Client {
    Writer,
    Reader(Consistency),
    Watcher,
    Follower,
}

#[derive(Default)]
pub(super) struct Clients {
    pub(super) are_active: AtomicBool,
    last_key: AtomicU64,
    /// The amounts that clients have seen for each deposit.
    pub(super) seen: Mutex<BTreeMap<u64, BTreeSet<u64>>>,
}

impl Clients {
    pub(super) fn new_key(&self) -> u64 {
        self.last_key.fetch_add(1, Relaxed) + 1
    }

    /// Returns `None`, so that a `wait_for` continues.
    fn note(&self, booking: Booking) -> Option<()> {
        self.seen.lock().unwrap().entry(booking.id).or_default().insert(booking.credited);
        None
    }

    /// Runs one client of each kind on the machine of the server, while `are_active` is set.
    pub(super) fn start(self: &Arc<Self>, server: &Arc<dyn Server>, machine: &SharedRuntime) {
        let within = Consistency::Within(Duration::from_secs(9));
        let levels = [Consistency::Linearizable, Consistency::Lease, within, Consistency::Local];
        let others = [Client::Writer, Client::Watcher, Client::Follower];
        for client in levels.map(Client::Reader).into_iter().chain(others) {
            let (clients, server, runtime) = (self.clone(), server.clone(), machine.clone());
            let run = async move {
                while clients.are_active.load(Relaxed) {
                    clients.clone().act(client, &*server).await;
                    let pause = Duration::from_millis(20 + runtime.random() % 160);
                    sleep(&*runtime, pause).await;
                }
            };
            machine.spawn("client", Affinity::Any, Box::pin(run));
        }
    }

    async fn act(self: Arc<Self>, client: Client, server: &dyn Server) {
        match client {
            Client::Writer => {
                let new = self.new_key();
                // The second write is a retry, mostly of a write through another node.
                for key in [new, new.saturating_sub(4).max(1)] {
                    let command =
                        if key.is_multiple_of(5) { Command::Withdraw } else { Command::Deposit(MARK + key) };
                    server.submit(key, command).await.ok().flatten().and_then(|it| self.note(it));
                }
            }
            Client::Reader(level) => _ = server.booking(level).await.and_then(|it| self.note(it)),
            Client::Watcher => server.watch(self).await,
            Client::Follower => {
                let Some(mut feed) = server.feed().await else { return };
                while let Ok(event) = feed.next().await {
                    self.note(event.value);
                }
            }
        }
    }
}
