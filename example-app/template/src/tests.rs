//! Tests with three real nodes.

use raft_service::{Client, ClientConfig, Service, connect, testing::Cluster, tokio};

use crate::{
    machine::{Command, Seats},
    routes,
};

#[tokio::test]
async fn a_hold_survives_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(async |settings| {
        let raft = Service::builder(Seats::default()).settings(settings).start().await?;
        tokio::spawn(raft.clone().serve(routes::add));
        Ok(raft)
    });
    let client: Client<Seats> = connect(cluster.addresses(), ClientConfig::default()).await.unwrap();
    let hold = |customer: &str| Command::Hold { seat: "A1".into(), customer: customer.into(), seconds: 600 };
    assert_eq!(client.write(hold("ada")).await.unwrap(), Ok(()));

    let leader = cluster.leader().await;
    cluster.kill(leader);
    assert_eq!(client.write(hold("bob")).await.unwrap(), Err("the seat is taken".into()));
}
