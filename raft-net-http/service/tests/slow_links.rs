//! The admin routes of nodes that are far apart.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{OnceLock, mpsc},
    thread,
    time::{Duration, Instant},
};

use raft_service::{Service, raft_actor::NodeId, raft_actor_client::Operator, testing::Cluster};

use crate::support::{Counters, TIMEOUT, add, eventually, patient};

/// The delay in each direction.
const DELAY: Duration = Duration::from_millis(250);

/// Passes on each piece after its delay, and the first one after [`DELAY`].
fn relay(mut from: TcpStream, mut to: TcpStream, later_delay: Duration) {
    let (sender, pieces) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        for (due, piece) in pieces {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let _ = to.write_all(&piece);
        }
        let _ = to.shutdown(Shutdown::Write);
    });
    let (mut buffer, mut delay) = (vec![0; 1 << 16], DELAY);
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let _ = sender.send((Instant::now() + delay, buffer[..length].to_vec()));
        delay = later_delay;
    }
}

/// Returns the address of a slow path to `target`. On it, a change of the size takes 11 s.
fn far_from(target: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&target) else { continue };
            thread::spawn(move || {
                // The handshakes of TCP and TLS would take about this long.
                thread::sleep(3 * DELAY);
                let mut head = [0; 4096];
                let length = client.peek(&mut head).unwrap_or(0);
                let is_change = String::from_utf8_lossy(&head[..length]).contains("want_voters");
                let back = (server.try_clone().unwrap(), client.try_clone().unwrap());
                thread::spawn(move || relay(back.0, back.1, if is_change { 44 * DELAY } else { DELAY }));
                relay(client, server, DELAY);
            });
        }
    });
    address
}

fn on_three_continents() -> Cluster<Service<Counters>> {
    let members = OnceLock::<BTreeMap<NodeId, String>>::new();
    Cluster::start(async move |settings| {
        let mut settings = patient(settings);
        let far = || settings.members.iter().map(|(id, address)| (*id, far_from(address.clone()))).collect();
        settings.members = members.get_or_init(far).clone();
        settings.raft.heartbeat_interval = Duration::from_millis(500);
        settings.raft.election_timeout_min = Duration::from_secs(3);
        settings.raft.election_timeout_max = Duration::from_secs(6);
        let raft = Service::builder(Counters::default()).settings(settings).start().await?;
        tokio::spawn(raft.clone().serve(|_| ()));
        Ok(raft)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn distant_nodes_are_healthy_and_can_be_compared_during_writes() {
    let cluster = on_three_continents();
    let leader = cluster.leader().await;
    let operator = Operator::new([cluster.address(leader % 3 + 1)], TIMEOUT);
    eventually(|| operator.cluster().ok().filter(|it| it.is_healthy));
    let raft = cluster.node(leader).clone();
    let writes = tokio::spawn(async move {
        loop {
            let raft = raft.clone();
            tokio::spawn(async move { raft.write(add("a", 1)).await.is_ok() });
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let compared = operator.compare().unwrap();
    writes.abort();
    assert!(compared.is_aligned() && compared.failed.is_empty(), "{compared:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_waits_for_a_change_as_long_as_the_leader_may_take() {
    let cluster = on_three_continents();
    let leader = cluster.leader().await;
    cluster.node(leader % 3 + 1).write(add("a", 1)).await.unwrap();
    Operator::new([cluster.address(leader % 3 + 1)], TIMEOUT).want_voters(3).unwrap();
}
