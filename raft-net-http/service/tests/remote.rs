//! The same state machine behind the remote client and in the simulator.

use raft_actor_testkit::{Chance, Operation, Simulation, Workload};
use raft_service::{
    Client, ClientConfig, Producer, SerdeMachine, Service, connect, connect_named, testing::Cluster,
};

use crate::support::{self, Command, Counters, FRAMEWORKS, Framework, Single, add, patient};

#[tokio::test(flavor = "multi_thread")]
async fn a_client_writes_and_queries_through_each_node_of_a_cluster() {
    let cluster = Cluster::start(async |settings| {
        let framework = FRAMEWORKS[settings.node_id.0 as usize % 2];
        let raft = Service::builder(Counters::default()).settings(patient(settings)).start().await?;
        tokio::spawn(framework.serve(raft.with_client_routes().with_queries()));
        Ok(())
    });
    let addresses = cluster.addresses();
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
