//! Tests the API on three real nodes.

use std::time::Duration;

use raft_service::{Service, testing::Cluster, tokio};

use super::{Command, Output, State};
use crate::{login::Login, routes};

/// Retries with the same key while the cluster has no leader.
async fn write(address: &str, token: &str, key: &str, command: &Command) -> Output {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    for _ in 0..100 {
        let request = client.post(format!("http://{address}/api/raft/v1/write")).bearer_auth(token);
        let request = request.header("idempotency-key", key).body(serde_json::to_vec(command).unwrap());
        let response = request.send().await.unwrap();
        if !response.status().is_server_error() {
            let body = response.text().await.unwrap();
            return serde_json::from_str(&body).expect(&body);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    panic!("{address} has failed each attempt of {command:?}");
}

#[tokio::test]
async fn a_hold_and_its_key_survive_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(async |settings| {
        let raft = Service::builder(State::default()).settings(settings).start().await?;
        let users_by_token = ["ada", "bob"].map(|user| (format!("{user}-token"), user.to_owned())).into();
        tokio::spawn(routes::serve(raft.clone(), Login { users_by_token }));
        Ok(raft)
    });
    let hold = Command::Hold { seat: "A1".into(), seconds: 600 };
    assert_eq!(write(&cluster.address(1), "ada-token", "first", &hold).await, Output::Held);

    let leader = cluster.leader().await;
    cluster.kill(leader);
    let survivor = cluster.address(leader % 3 + 1);
    // Only the same user with the same key gets the first output.
    assert_eq!(write(&survivor, "ada-token", "first", &hold).await, Output::Held);
    assert_eq!(write(&survivor, "ada-token", "second", &hold).await, Output::Taken);
    assert_eq!(write(&survivor, "bob-token", "first", &hold).await, Output::Taken);
}
