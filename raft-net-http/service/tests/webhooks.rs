//! The outboxes of a sharded service, with a receiver on loopback, under kills and shard moves.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, Weak},
    thread::{self, ThreadId},
};

use futures_util::future::join_all;
use raft_service::{
    ClientConfig, FeedEvent, FeedView, Outbox, Position, Queries, ShardClient, Sharded, ShardedService,
    StateMachine, connect_sharded,
    raft_actor::{
        GroupId, ShardId,
        shards::{MapChange, shard_of},
    },
    testing::Cluster,
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::watch,
};

use crate::{isolation::this_thread, sharded::until};

const EVENTS: usize = 10_000;
const SHARDS: u32 = 4;
const EVENTS_PER_SHARD: usize = EVENTS / SHARDS as usize;
const EVENTS_PER_COMMAND: usize = 50;

/// The events of a shard are 0, 1, 2 and so on. The outbox is too small for all of them, so the writers wait
/// for the receiver, and still run during the faults.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Sequence {
    next: usize,
    outbox: Outbox<usize>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Push { key: String, first: usize },
    Acknowledge(u64),
}

impl StateMachine for Sequence {
    type Command = Command;
    /// The next event.
    type Output = usize;

    fn apply(&mut self, at: Position, command: Command) -> usize {
        match command {
            Command::Push { first, .. } if first == self.next && self.outbox.room() >= EVENTS_PER_COMMAND => {
                self.next += EVENTS_PER_COMMAND;
                (first..self.next).for_each(|value| _ = self.outbox.push(at, value).unwrap());
            }
            Command::Push { .. } => {}
            Command::Acknowledge(number) => self.outbox.acknowledge(number),
        }
        self.next
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.outbox.view())
    }
}

impl Queries for Sequence {
    type Query = ();
    /// Whether all events are acknowledged.
    type Answer = bool;

    fn answer(&self, (): ()) -> bool {
        self.outbox.room() == Outbox::<usize>::default().room()
    }
}

impl Sharded for Sequence {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        if let Command::Push { key, .. } = command { Some(key) } else { None }
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        None::<&[u8]>
    }
}

/// The idempotency key, the shard and the value of an event.
type Request = (String, u32, usize);

#[derive(Default)]
struct Receiver {
    requests: Mutex<Vec<Request>>,
    /// The first request for each key, as an index into `requests`.
    first: Mutex<HashMap<String, usize>>,
    /// From this number of distinct events on, the receiver withholds its responses.
    limit: watch::Sender<usize>,
    /// The threads that have sent a request, each with its node.
    senders: Mutex<HashMap<ThreadId, (u64, Weak<()>)>>,
}

impl Receiver {
    fn distinct(&self) -> usize {
        self.first.lock().unwrap().len()
    }

    async fn serve(self: Arc<Self>, listener: TcpListener) {
        loop {
            tokio::spawn(self.clone().respond(listener.accept().await.unwrap().0));
        }
    }

    /// A request is a line of JSON, and a response is one byte.
    async fn respond(self: Arc<Self>, stream: TcpStream) -> io::Result<()> {
        let (mut lines, mut limit) = (BufReader::new(stream).lines(), self.limit.subscribe());
        while let Some(line) = lines.next_line().await? {
            self.record(serde_json::from_str(&line)?);
            limit.wait_for(|limit| self.distinct() < *limit).await.unwrap();
            lines.get_mut().write_u8(0).await?;
        }
        Ok(())
    }

    fn record(&self, request: Request) {
        let mut requests = self.requests.lock().unwrap();
        self.first.lock().unwrap().entry(request.0.clone()).or_insert(requests.len());
        requests.push(request);
    }

    fn threads_of(&self, node: u64) -> Vec<Weak<()>> {
        let senders = self.senders.lock().unwrap();
        senders.values().filter(|(id, _)| *id == node).map(|(_, thread)| thread.clone()).collect()
    }
}

async fn send(address: SocketAddr, idle: &Mutex<Vec<TcpStream>>, event: FeedEvent<usize>) -> io::Result<()> {
    let reused = idle.lock().unwrap().pop();
    let mut stream = match reused {
        Some(stream) => stream,
        None => TcpStream::connect(address).await?,
    };
    let request: Request = (event.idempotency_key(), event.shard.unwrap().0, event.value);
    stream.write_all((serde_json::to_string(&request)? + "\n").as_bytes()).await?;
    stream.read_u8().await?;
    idle.lock().unwrap().push(stream);
    Ok(())
}

fn start(receiver: Arc<Receiver>, address: SocketAddr) -> Cluster<ShardedService<Sequence>> {
    Cluster::start(async move |settings| {
        let (id, receiver, idle) = (settings.node_id.0, receiver.clone(), Arc::new(Mutex::default()));
        let builder = ShardedService::<Sequence>::builder().initial_groups(2).shards(SHARDS);
        let raft = builder.settings(settings).start().await?;
        raft.deliver("webhook", Command::Acknowledge, move |event| {
            receiver.senders.lock().unwrap().insert(thread::current().id(), (id, this_thread()));
            let idle = idle.clone();
            async move { Ok(send(address, &idle, event).await?) }
        });
        tokio::spawn(raft.clone().with_client_routes().serve(|_| {}));
        Ok(raft)
    })
}

async fn write_events(client: &ShardClient<Sequence>, shard: u32) {
    let mut keys = (0_u32..).map(|key| key.to_string());
    let key = keys.find(|key| shard_of(key.as_bytes(), SHARDS).0 == shard).unwrap();
    for first in (0..EVENTS_PER_SHARD).step_by(EVENTS_PER_COMMAND) {
        let command = Command::Push { key: key.clone(), first };
        until(async || client.write(command.clone()).await.is_ok_and(|next| next > first)).await;
    }
}

/// Moves a shard whose delivery waits for a response. With `kills`, its leader dies after the move has begun.
async fn disturb(cluster: &mut Cluster<ShardedService<Sequence>>, receiver: &Receiver, kills: bool) {
    let shard = ShardId(receiver.requests.lock().unwrap().last().unwrap().1);
    let placement = async |raft: &ShardedService<Sequence>| {
        raft.node().map().await.ok().map(|map| map.shards[shard.0 as usize])
    };
    let mut from = None;
    until(async || {
        from = placement(cluster.node(1)).await.map(|it| it.group);
        from.is_some()
    })
    .await;
    let from = from.unwrap();
    let (to, leader) = (GroupId(3 - from.0), cluster.leader_of(from).await);
    let other = cluster.node(leader % 3 + 1).clone();
    until(async || {
        other.node().change(MapChange::Move { shard, to }).await.is_ok()
            || placement(&other).await.is_some_and(|it| it.moving_to.unwrap_or(it.group) == to)
    })
    .await;
    if kills {
        cluster.kill(leader);
        until(async || receiver.threads_of(leader).iter().all(|thread| thread.strong_count() == 0)).await;
    }
    until(async || placement(&other).await.is_some_and(|it| it.group == to && it.moving_to.is_none())).await;
    if kills {
        cluster.restart(leader);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_receiver_gets_each_event_in_order_under_kills_and_shard_moves() {
    let (listener, receiver) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<Receiver>::default());
    let mut cluster = start(receiver.clone(), listener.local_addr().unwrap());
    tokio::spawn(receiver.clone().serve(listener));
    let client = connect_sharded(cluster.addresses(), ClientConfig::default()).await.unwrap();
    let rounds = [(1500, false), (3000, true), (4500, true), (6000, false), (7500, true)];
    let faults = async {
        for (limit, kills) in rounds {
            receiver.limit.send_replace(limit);
            until(async || receiver.distinct() >= limit).await;
            disturb(&mut cluster, &receiver, kills).await;
        }
        receiver.limit.send_replace(usize::MAX);
    };
    tokio::join!(join_all((0..SHARDS).map(|shard| write_events(&client, shard))), faults);
    until(async || cluster.node(1).query_all(()).await.is_ok_and(|done| !done.contains(&false))).await;

    let (requests, first) = (receiver.requests.lock().unwrap(), receiver.first.lock().unwrap());
    let mut next = [0; SHARDS as usize];
    for (place, request @ (key, shard, value)) in requests.iter().enumerate() {
        assert_eq!(*request, requests[first[key]], "a key names one event");
        if first[key] == place {
            assert_eq!(*value, next[*shard as usize], "event {key} is the next one of its shard");
            next[*shard as usize] += 1;
        }
    }
    assert_eq!(next, [EVENTS_PER_SHARD; SHARDS as usize]);
    let (repeats, kills) = (requests.len() - EVENTS, rounds.iter().filter(|(_, kills)| *kills).count());
    let ended = (1..=3).flat_map(|id| receiver.threads_of(id)).filter(|it| it.strong_count() == 0).count();
    println!("{} events, {repeats} repeats, {kills} kills, {} moves", first.len(), rounds.len());
    assert!(repeats > 0 && ended > 0, "the faults have interrupted deliveries");
}
