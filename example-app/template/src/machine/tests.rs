//! Tests the API on three real nodes, and the rules on a store without a node.

use raft_service::{
    Client, ClusterTime, ConnectOptions, Interface, StateMachine, connect,
    store::{self, Standalone},
    testing::Cluster,
    tokio,
};

use super::{App, PAGE_ROWS, SEATS, answer};
use crate::{
    api::{Answer, Command, Output, Query, UserCommand, UserQuery},
    login, serve,
};

fn hold(seat: &str, seconds: u64) -> Command {
    Command::Hold { seat: seat.into(), seconds }
}

fn confirm(seat: &str) -> Command {
    Command::Confirm { seat: seat.into() }
}

fn apply(store: &mut Standalone<App>, seconds: u64, user: &str, command: Command) -> Output {
    store.apply_at(ClusterTime(seconds * 1000), UserCommand { user: user.into(), command }).unwrap()
}

fn ask(store: &Standalone<App>, user: &str, query: Query) -> Answer {
    answer(&store.view(), UserQuery { user: user.into(), query }).unwrap()
}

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
        let raft = store::builder::<App>().settings(settings).start().await?;
        let users = ["ada", "bob"].map(|user| (user.to_owned(), format!("{user}-token")));
        tokio::spawn(serve(raft.clone(), login::with_tokens(users.into())));
        Ok(raft)
    });
    let (leader, addresses) = (cluster.leader().await, [1, 2, 3].map(|node| cluster.address(node)));
    let (ada, bob) = (log_in(&addresses, "ada-token").await, log_in(&addresses, "bob-token").await);
    assert_eq!(ada.write(hold("A1", 600)).await, Ok(Output::Held));

    cluster.kill(leader);
    assert_eq!(bob.write(confirm("A1")).await, Ok(Output::NotHeld));
    assert_eq!(ada.write(confirm("A1")).await, Ok(Output::Sold { ticket: 1 }));
    assert_eq!(bob.query(Query::Seat { seat: "A1".into() }).await, Ok(Answer::Taken));
}

/// Without a login, the client retries in a session instead of with idempotency keys.
#[tokio::test]
async fn a_session_survives_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(async |settings| {
        let raft = store::builder::<App>().settings(settings).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(|_| {}));
        Ok(raft)
    });
    let (leader, addresses) = (cluster.leader().await, [1, 2, 3].map(|node| cluster.address(node)));
    let client: Client<Interface<UserCommand, Output, (), ()>> =
        connect(addresses, ConnectOptions::default()).await.unwrap();
    let write = |command| client.write(UserCommand { user: "ada".into(), command });
    assert_eq!(write(hold("A1", 600)).await, Ok(Output::Held));

    cluster.kill(leader);
    assert_eq!(write(hold("A1", 600)).await, Ok(Output::Taken));
    assert_eq!(write(confirm("A1")).await, Ok(Output::Sold { ticket: 1 }));
}

#[test]
fn a_user_pages_through_only_their_own_seats() {
    let mut store = Standalone::new();
    for number in 0..PAGE_ROWS {
        apply(&mut store, 0, "ada", hold(&format!("A{number}"), 60));
    }
    apply(&mut store, 0, "ada", hold("B1", 60));
    apply(&mut store, 0, "adam", hold("B2", 60));

    let Answer::Mine { seats, next } = ask(&store, "ada", Query::Mine { after: None }) else { panic!() };
    assert_eq!(seats.len(), PAGE_ROWS);
    let last = ask(&store, "ada", Query::Mine { after: next });
    assert_eq!(last, Answer::Mine { seats: vec!["B1".into()], next: None });
}

#[test]
fn a_hold_expires_at_its_date_unless_it_is_confirmed() {
    let mut store = Standalone::new();
    for command in [hold("A1", 2), hold("A2", 2), confirm("A2")] {
        apply(&mut store, 0, "ada", command);
    }
    assert_eq!(apply(&mut store, 1, "bob", hold("A1", 60)), Output::Taken);
    assert_eq!(apply(&mut store, 2, "ada", confirm("A1")), Output::NotHeld);
    assert_eq!(apply(&mut store, 2, "bob", hold("A1", 60)), Output::Held);

    store.advance_to(ClusterTime(100_000)).unwrap();
    assert_eq!(Vec::from_iter(store.view().scan(SEATS).keys().unwrap().flatten()), ["A2"]);
}

#[test]
fn a_restore_reuses_no_ticket() {
    let mut store = Standalone::new();
    for (seat, floor, ticket) in [("A1", 0, 1), ("A2", 5000, 5001)] {
        store.raise_counters(floor);
        apply(&mut store, 0, "ada", hold(seat, 9));
        assert_eq!(apply(&mut store, 0, "ada", confirm(seat)), Output::Sold { ticket });
    }
    assert_eq!(ask(&store, "admin", Query::Sales), Answer::Sales { tickets: 2 });
}
