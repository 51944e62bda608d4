//! The same state machine behind the remote client and in the simulator.

use raft_actor_testkit::{Chance, Operation, Simulation, Workload};
use raft_service::{Client, ClientConfig, Producer, SerdeMachine, Service, connect, connect_named};

use crate::support::{self, Command, Counters, FRAMEWORKS, Framework, Single, add, settings};

#[tokio::test(flavor = "multi_thread")]
async fn a_client_writes_and_queries_through_each_node_of_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = [1, 2, 3].map(|_| crate::ports::reserve().to_string());
    let members: Vec<String> = (1..).zip(&addresses).map(|(id, address)| format!("{id}={address}")).collect();
    let (members, mut services) = (members.join(","), Vec::new());
    for (index, address) in addresses.iter().enumerate() {
        let id = (index + 1).to_string();
        let flags = [("node_id", &*id), ("address", address), ("members", &members)];
        let builder =
            Service::builder(Counters::default()).settings(settings(&directory.path().join(&id), &flags));
        let raft = builder.start().await.unwrap().with_queries();
        tokio::spawn(FRAMEWORKS[index % 2].serve(raft.clone()));
        drop(support::connect(address));
        services.push(raft);
    }
    for (count, address) in (1..).zip(&addresses) {
        let client: Client<Counters> = connect([address], ClientConfig::default()).await.unwrap();
        assert_eq!(client.write(add("a", 1)).await.unwrap(), count);
        assert_eq!(client.query("a".to_owned()).await.unwrap(), Some(count));
    }
    for _restart in 0..2 {
        let producer: Producer<Counters> =
            connect_named(&addresses, "p", ClientConfig::default()).await.unwrap();
        assert_eq!(producer.write_as(1, add("b", 5)).await.unwrap(), 5);
    }
    for raft in services {
        raft.node().shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_queries_a_client_can_write_and_learns_why_it_cannot_query() {
    let node = Single::serving(Framework::Actix, &[]).await;
    drop(support::connect(&node.address));
    let client: Client<Counters> = connect([&node.address], ClientConfig::default()).await.unwrap();
    assert_eq!(client.write(add("a", 1)).await.unwrap(), 1);
    let error = client.query("a".to_owned()).await.unwrap_err().to_string();
    assert!(error.contains("call `Service::with_queries`"), "{error}");
}

struct Clients;

impl Workload for Clients {
    type Machine = SerdeMachine<Counters>;
    type Query = ();
    type Answer = u64;

    fn machine(&self) -> SerdeMachine<Counters> {
        SerdeMachine::default()
    }

    fn next(&self, client: u64, _: u64, chance: &mut Chance) -> Operation<Command, ()> {
        match chance.below(3) {
            0 => Operation::Read(()),
            amount => Operation::Write(add(&client.to_string(), amount)),
        }
    }

    fn read(counters: &SerdeMachine<Counters>, (): &()) -> u64 {
        counters.0.values().sum()
    }
}

#[test]
fn the_simulator_runs_the_state_machine_of_a_service() {
    Simulation::new(Clients).check(1..=1);
}
