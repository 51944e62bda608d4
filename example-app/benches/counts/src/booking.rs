//! Measures a complete booking with an idempotency key: the actors, the run, the rows and the flushes of the
//! store. The nodes run in the simulator, with logs and files in memory.

use std::{error::Error, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use raft_actor::{
    Config, Consistency, Node, NodeId, Sessions, internal::KeyedRequest, runtime::SharedRuntime,
};
use raft_actor_testkit::{Cluster, SimRuntime};
use raft_storage_file::{simulation::SimulatedStorage, store::StoreMachine};

use crate::{
    operations::check,
    rooms::machine::{Command, NewBooking, Rooms, last_change},
};

pub(crate) const CLIENTS: u64 = 64;
const ROOMS: u64 = 1_000;
const CUSTOMERS: u64 = 1_000;

type State = Sessions<StoreMachine<Rooms>>;

/// Lets the clients make `times` bookings in total.
pub(crate) fn run(times: u64, nodes: u64) -> Result<(), String> {
    let simulator = Arc::new(SimRuntime::new(1));
    let machine: SharedRuntime = Arc::new(simulator.node("machine"));
    simulator.run_until(book_all(machine, times, nodes)).map_err(|error| error.to_string())
}

async fn book_all(machine: SharedRuntime, times: u64, nodes: u64) -> Result<(), Box<dyn Error>> {
    let opened = std::sync::atomic::AtomicU64::new(1);
    let new_state = move || {
        let node = NodeId(opened.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
        Sessions::new(
            StoreMachine::on_simulated_disk(node, &SimulatedStorage::new(0)).expect("the disk is empty"),
        )
    };
    let cluster: Cluster<State> = Cluster::start(machine, nodes, Config::default(), new_state).await?;
    let leader: &Node<State> = cluster.node(cluster.leader().await);
    for round in 0..times / CLIENTS {
        try_join_all((0..CLIENTS).map(|client| book(leader, round * CLIENTS + client))).await?;
    }
    cluster.sleep(Duration::from_secs(1)).await;
    let last = |state: &State| last_change(state.machine().view());
    for node in cluster.nodes().values() {
        let own: u64 = node.read_with(Consistency::Local, last).await??;
        check("the last change", own, leader.read(last).await??)?;
    }
    Ok(())
}

/// Clients choose their keys, rooms and times in no particular order.
async fn book(leader: &Node<State>, number: u64) -> Result<(), Box<dyn Error>> {
    let mut random = fastrand::Rng::with_seed(number);
    let (room, customer) = (random.u64(..ROOMS), random.u64(..CUSTOMERS));
    let from: u64 = 1_800_000_000 + number * 7_919 % 100_003 * 3_600;
    let wanted = NewBooking { room: format!("room-{room}"), from, to: from + 3_600, hold_seconds: 3_600 };
    let command = Command::Hold { customer: format!("customer-{customer}"), wanted };
    let request = KeyedRequest { key: random.u128(..).to_le_bytes(), user: None, fingerprint: 0 };
    let is_booked: bool = matches!(leader.write_keyed(request, command).await?, Ok(Ok(_)));
    Ok(check("bookings", is_booked.into(), 1)?)
}
