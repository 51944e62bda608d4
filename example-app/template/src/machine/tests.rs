//! Tests the API on three real nodes, and the rules during a backlog of deadlines.

use raft_service::{
    Client, ClusterTime, ConnectOptions, Interface, Position, Service, StateMachine, connect,
    testing::Cluster, tokio,
};

use super::{Answer, Command, EXPIRIES_MAX, Output, Query, State, UserCommand};
use crate::{login, serve};

async fn log_in(
    addresses: &[String],
    token: &'static str,
) -> Client<Interface<Command, Output, Query, Answer>> {
    let options =
        ConnectOptions::default().with_login(move || async move { Ok::<_, String>(token.to_owned()) });
    connect(addresses, options).await.unwrap()
}

#[tokio::test]
async fn a_hold_belongs_to_its_user_and_survives_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(async |settings| {
        let raft = Service::builder(State::default()).settings(settings).start().await?;
        let users = ["ada", "bob"].map(|user| (user.to_owned(), format!("{user}-token")));
        tokio::spawn(serve(raft.clone(), login::with_tokens(users.into())));
        Ok(raft)
    });
    let (leader, addresses) = (cluster.leader().await, [1, 2, 3].map(|node| cluster.address(node)));
    let (ada, bob) = (log_in(&addresses, "ada-token").await, log_in(&addresses, "bob-token").await);
    assert_eq!(ada.write(Command::Hold { seat: "A1".into(), seconds: 600 }).await, Ok(Output::Held));

    cluster.kill(leader);
    let confirm = Command::Confirm { seat: "A1".into() };
    assert_eq!(bob.write(confirm.clone()).await, Ok(Output::NotHeld));
    assert_eq!(ada.write(confirm).await, Ok(Output::Sold { ticket: 1 }));
    assert_eq!(bob.query(Query::Seat { seat: "A1".into() }).await, Ok(Answer::Taken));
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
