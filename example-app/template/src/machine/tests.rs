//! Tests the API on three real nodes, and the rules during a backlog of deadlines.

use std::time::Duration;

use raft_service::{ClusterTime, Position, Service, StateMachine, testing::Cluster, tokio};

use super::{Command, EXPIRIES_MAX, Output, State};
use crate::{login::Login, routes, user::UserCommand};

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

#[test]
fn a_backlog_of_expired_holds_sells_no_seat_twice() {
    let at = |seconds: u64| Position::default().with_time(ClusterTime(seconds * 1000));
    let hold = |seat: &str, seconds| Command::Hold { seat: seat.into(), seconds };
    let confirm = |seat: &str| Command::Confirm { seat: seat.into() };
    let by = |user: &str, command| UserCommand { user: user.into(), command };
    let mut state = State::default();
    for number in 0..EXPIRIES_MAX {
        state.apply(at(0), by("ada", hold(&format!("A{number}"), 1)));
    }
    for command in [hold("B1", 2), hold("B2", 2), confirm("B2")] {
        state.apply(at(0), by("ada", command));
    }

    state.fire(at(2));
    assert_eq!(state.seats.len(), 2, "B1 has expired, and waits for the next call");
    assert_eq!(state.apply(at(2), by("ada", confirm("B1"))), Output::NotHeld);
    assert_eq!(state.apply(at(2), by("bob", hold("B1", 60))), Output::Held);
    assert_eq!(state.apply(at(2), by("bob", confirm("B1"))), Output::Sold { ticket: 2 });

    state.fire(at(100));
    for seat in ["B1", "B2"] {
        assert_eq!(state.apply(at(100), by("eve", hold(seat, 60))), Output::Taken);
    }
}

#[test]
fn a_restore_reuses_no_ticket() {
    let mut state = State::default();
    let mut sell = |seat: &str, floor| {
        state.raise_counters(floor);
        let commands =
            [Command::Hold { seat: seat.into(), seconds: 9 }, Command::Confirm { seat: seat.into() }];
        commands.map(|command| state.apply(Position::default(), UserCommand { user: "ada".into(), command }))
    };
    assert_eq!(sell("A1", 0), [Output::Held, Output::Sold { ticket: 1 }]);
    assert_eq!(sell("A2", 5000), [Output::Held, Output::Sold { ticket: 5001 }]);
    assert_eq!(state.tickets, 2);
}
