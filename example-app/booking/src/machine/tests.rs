//! Tests the rules on a store without a node, and a session on three real nodes.

use raft_service::{
    Client, ClusterTime, ConnectOptions, Interface, Position, StateMachine, connect,
    store::{self, AnyTable, Standalone, Store, StoreResult, Transaction},
    testing::Cluster,
    tokio,
};

use super::{
    BOOKINGS, Booking, Command, EXPIRIES_MAX, NewBooking, Output, Refusal, Rooms, Row, Span, TABLES, WEBHOOK,
    busy, simulation::check_invariant,
};

/// Holds the room `a` for ten seconds.
fn hold(customer: &str, from: u64, to: u64) -> Command {
    let wanted = NewBooking { room: "a".into(), from, to, hold_seconds: 10 };
    Command::Hold { customer: customer.into(), wanted }
}

fn pay(customer: &str, id: u64) -> Command {
    Command::Pay { customer: customer.into(), id }
}

fn cancel(customer: &str, id: u64) -> Command {
    Command::Cancel { customer: customer.into(), id }
}

/// Returns the id of the booking.
fn apply(store: &mut Standalone<Rooms>, seconds: u64, command: Command) -> Result<u64, Refusal> {
    store.apply_at(ClusterTime(seconds * 1000), command).unwrap().map(|booking| booking.id)
}

#[test]
fn bookings_may_touch_but_not_overlap() {
    let mut store = Standalone::new();
    assert_eq!(apply(&mut store, 0, hold("ada", 10, 20)), Ok(1));
    for (from, to) in [(10, 20), (5, 11), (19, 25), (12, 13), (0, 30)] {
        assert_eq!(apply(&mut store, 0, hold("bob", from, to)), Err(Refusal::Taken), "{from} to {to}");
    }
    assert_eq!(apply(&mut store, 0, hold("bob", 5, 10)), Ok(2));
    assert_eq!(apply(&mut store, 0, hold("bob", 20, 25)), Ok(3));
    let spans = busy(&store.view(), "a", Span { from: 10, to: 21 }, 9).unwrap();
    assert_eq!(spans, [Span { from: 10, to: 20 }, Span { from: 20, to: 25 }]);
}

#[test]
fn a_hold_ends_at_its_deadline() -> StoreResult<()> {
    let mut store = Standalone::<Rooms>::new();
    store.apply_at(ClusterTime(0), hold("ada", 0, 1))?.unwrap();
    store.advance_to(ClusterTime(9_999))?;
    assert!(store.view().get(BOOKINGS, &1)?.is_some());
    store.advance_to(ClusterTime(10_000))?;
    assert!(store.view().get(BOOKINGS, &1)?.is_none());
    Ok(())
}

#[test]
fn only_its_customer_pays_or_cancels_a_booking() {
    let mut store = Standalone::new();
    assert_eq!(apply(&mut store, 0, hold("ada", 0, 1)), Ok(1));
    assert_eq!(apply(&mut store, 0, pay("bob", 1)), Err(Refusal::NotFound));
    assert_eq!(apply(&mut store, 0, cancel("bob", 1)), Err(Refusal::NotFound));
    let room = store.view().room(WEBHOOK).unwrap();
    for seconds in [0, 60] {
        assert_eq!(apply(&mut store, seconds, pay("ada", 1)), Ok(1));
        assert_eq!(store.view().room(WEBHOOK).unwrap(), room - 1, "a booking has one confirmation");
    }
    assert_eq!(apply(&mut store, 60, cancel("ada", 1)), Ok(1));
    assert_eq!(apply(&mut store, 60, hold("bob", 0, 1)), Ok(2));
    check_invariant(&store.view()).unwrap();
}

#[test]
fn an_expired_hold_cannot_be_paid_during_a_backlog() {
    let (mut store, last) = (Standalone::new(), EXPIRIES_MAX as u64 + 1);
    for id in 1..=last {
        assert_eq!(apply(&mut store, 0, hold("ada", id, id + 1)), Ok(id));
    }
    assert_eq!(apply(&mut store, 10, pay("ada", last)), Err(Refusal::NotFound));
    assert_eq!(store.view().scan(BOOKINGS).keys().unwrap().count(), 1, "it waits for the next `fire`");
    assert_eq!(apply(&mut store, 10, hold("bob", last, last + 1)), Ok(last + 1));
    check_invariant(&store.view()).unwrap();
}

#[test]
fn a_restore_reuses_no_id() {
    let mut store = Standalone::new();
    for (floor, id) in [(5000, 5001), (9, 5002)] {
        store.raise_counters(floor);
        assert_eq!(apply(&mut store, 0, hold("ada", id, id + 1)), Ok(id));
    }
}

/// An operator has added the row 1, and the outbox has room for one event.
struct Tampered;

impl Store for Tampered {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = TABLES;
    const VERSION: u32 = Rooms::VERSION;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
        let booking = Booking { id: 1, customer: "bob".into(), room: "z".into(), from: 1, to: 2, paid: true };
        tables.insert(BOOKINGS, &1, &Row { booking, expires: None })?;
        tables.set_capacity(WEBHOOK, 1)?;
        Rooms::apply(tables, at, command)
    }

    fn is_refusal(output: &Output) -> bool {
        Rooms::is_refusal(output)
    }
}

#[test]
fn a_hold_keeps_a_row_that_an_operator_has_added_ahead_of_the_sequence() {
    let mut store = Standalone::<Tampered>::new();
    assert_eq!(store.apply_at(ClusterTime(0), hold("ada", 0, 1)).unwrap().unwrap().id, 2);
    assert_eq!(store.view().get(BOOKINGS, &1).unwrap().unwrap().booking.customer, "bob");
}

#[test]
fn a_full_outbox_leaves_a_booking_unpaid() {
    let mut store = Standalone::<Tampered>::new();
    for command in [hold("ada", 0, 1), hold("ada", 1, 2), pay("ada", 2)] {
        store.apply_at(ClusterTime(0), command).unwrap().unwrap();
    }
    let error = store.apply_at(ClusterTime(0), pay("ada", 3)).unwrap_err();
    assert!(error.to_string().contains("full"), "{error}");
    assert!(!store.view().get(BOOKINGS, &3).unwrap().unwrap().booking.paid);
}

#[tokio::test]
async fn a_session_survives_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(async |settings| {
        let raft = store::builder::<Rooms>().settings(settings).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(|_| {}));
        Ok(raft)
    });
    let (leader, addresses) = (cluster.leader().await, [1, 2, 3].map(|node| cluster.address(node)));
    let client: Client<Interface<Command, Output, (), ()>> =
        connect(addresses, ConnectOptions::default()).await.unwrap();
    let write = async |command| client.write(command).await.unwrap().map(|it| (it.id, it.paid));
    let wanted = NewBooking { room: "a".into(), from: 0, to: 9, hold_seconds: 600 };
    assert_eq!(write(Command::Hold { customer: "ada".into(), wanted }).await, Ok((1, false)));

    cluster.kill(leader);
    assert_eq!(write(hold("bob", 0, 1)).await, Err(Refusal::Taken));
    assert_eq!(write(pay("ada", 1)).await, Ok((1, true)));
}
