//! Deadlines that fill an outbox, and what health says about a backlog.

use std::time::Duration;

use raft_service::{
    ClusterTime, Position,
    store::{AnyTable, OutboxTable, Standalone, Store, StoreResult, Table, Transaction, View},
};

use super::start;
use crate::support::{connect, eventually, exchange, settings};

const ENDS: Table<String, ClusterTime> = Table::new("ends");
const EXPIRY: Table<(ClusterTime, String), ()> = Table::new("expiry");
const MAILS: OutboxTable<String> = OutboxTable::named("mails", 1000);

struct Subscriptions;

impl Store for Subscriptions {
    type Command = (String, Duration);
    type Output = Option<ClusterTime>;
    const TABLES: &[&dyn AnyTable] = &[&ENDS, &EXPIRY, &MAILS];

    /// Begins or extends a subscription. Returns its end, or `None` if the outbox is full.
    fn apply(tables: &mut Transaction, at: Position, command: Self::Command) -> StoreResult<Self::Output> {
        let (user, duration) = command;
        if tables.enqueue(MAILS, at, &format!("Thank you, {user}."))?.is_err() {
            return Ok(None);
        }
        let old = tables.get(ENDS, &user)?;
        if let Some(old) = old {
            tables.remove(EXPIRY, &(old, user.clone()))?;
        }
        // During a backlog, the row may have expired.
        let end = old.filter(|old| *old > at.time).unwrap_or(at.time).after(duration);
        tables.insert(ENDS, &user, &end)?;
        tables.insert(EXPIRY, &(end, user), &())?;
        Ok(Some(end))
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        Ok(tables.range(EXPIRY, ..)?.next().transpose()?.map(|((time, _), ())| time))
    }

    fn fire(tables: &mut Transaction, at: Position) -> StoreResult<()> {
        // Commands keep 600 places in the outbox.
        let limit = tables.room(MAILS)?.saturating_sub(600).min(250) as usize;
        let end = (at.time.after(Duration::from_millis(1)), String::new());
        let due: Vec<_> = tables.range(EXPIRY, ..end)?.take(limit).collect::<StoreResult<_>>()?;
        for (key, ()) in due {
            if tables.enqueue(MAILS, at, &format!("Goodbye, {}.", key.1))?.is_err() {
                break;
            }
            tables.remove(ENDS, &key.1)?;
            tables.remove(EXPIRY, &key)?;
        }
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[test]
fn a_subscription_ends_at_its_deadline() -> StoreResult<()> {
    let mut store = Standalone::<Subscriptions>::new();
    store.apply_at(ClusterTime(1000), ("ann".into(), Duration::from_millis(500)))?;
    store.advance_to(ClusterTime(1499))?;
    assert!(store.view().get(ENDS, "ann")?.is_some());
    store.advance_to(ClusterTime(1500))?;
    assert!(store.view().get(ENDS, "ann")?.is_none());
    Ok(())
}

#[test]
fn a_backlog_leaves_commands_room_and_ends_no_renewed_subscription() -> StoreResult<()> {
    let (mut store, second) = (Standalone::<Subscriptions>::new(), Duration::from_secs(1));
    let deliver = |store: &mut Standalone<Subscriptions>| {
        let last = store.view().last_event_number(MAILS).unwrap();
        raft_service::StateMachine::acknowledge_outbox(store, "mails", last);
    };
    for user in (0..500).map(|number| number.to_string()).chain(["zoe".to_owned()]) {
        store.apply_at(ClusterTime(0), (user, second))?;
    }
    deliver(&mut store);
    for room in [750, 600, 600] {
        store.advance_to(ClusterTime(5000))?;
        assert_eq!(store.view().room(MAILS)?, room);
    }
    assert_eq!(store.view().get(ENDS, "zoe")?, Some(ClusterTime(1000)));
    assert_eq!(store.apply_at(ClusterTime(5000), ("zoe".into(), second))?, Some(ClusterTime(6000)));

    deliver(&mut store);
    store.advance_to(ClusterTime(5000))?;
    let left: Vec<_> = store.view().range(ENDS, ..)?.collect::<StoreResult<_>>()?;
    assert_eq!((left, store.view().room(MAILS)?), (vec![("zoe".to_owned(), ClusterTime(6000))], 900));
    Ok(())
}

/// The command `true` sets a deadline that the slow `fire` never removes, and `false` removes it.
struct Stuck;

impl Store for Stuck {
    type Command = bool;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&ENDS];

    fn apply(tables: &mut Transaction, at: Position, is_due: bool) -> StoreResult<()> {
        if is_due { tables.insert(ENDS, "stuck", &at.time) } else { tables.remove(ENDS, "stuck").map(drop) }
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        tables.get(ENDS, "stuck")
    }

    fn fire(_: &mut Transaction, _: Position) -> StoreResult<()> {
        std::thread::sleep(Duration::from_millis(300));
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_a_backlog_and_a_slow_fire_while_they_last_and_still_passes() {
    let data = tempfile::tempdir().unwrap();
    let raft = start::<Stuck>(settings(data.path(), &[])).await.unwrap();
    tokio::spawn(raft.clone().serve(|_| {}));
    for is_due in [true, false] {
        raft.write(is_due).await.unwrap();
        eventually(|| {
            let cluster = exchange(connect(&raft.settings().address), "GET /raft/v1/cluster", &[], "");
            let shown = ["deadlines_are_overdue", "fire_is_slow"].map(|name| cluster.body.contains(name));
            (shown == [is_due; 2] && cluster.json()["is_healthy"] == true).then_some(())
        });
    }
    raft.node().shutdown().await;
}
