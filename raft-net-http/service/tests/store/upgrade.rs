//! A rolling upgrade of the shop.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
};

use raft_actor_client::{Operator, connect};
use raft_service::{
    ClientConfig, Position,
    store::{AnyTable, Store, StoreMachine, StoreResult, Transaction},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};

use super::{
    COUNTS, DATABASE, compact, count, serve, start,
    tables::{LABELS, NEW_ITEMS, NewItem},
    until,
};
use crate::{
    sharded,
    support::{TIMEOUT, eventually},
};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
    Label(String),
}

struct Version2;

impl Store for Version2 {
    type Command = Command;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&NEW_ITEMS, &COUNTS, &LABELS];
    const VERSION: u32 = 2;

    fn since(command: &Command) -> u32 {
        if matches!(command, Command::Label(_)) { 2 } else { 1 }
    }

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<u64> {
        let (Command::Add(name) | Command::Label(name)) = &command;
        let mut item: NewItem = tables.get(NEW_ITEMS, name)?.unwrap_or_default();
        if let Command::Add(_) = command {
            item.count += 1;
            tables.publish(COUNTS, at, &item.count)?;
        } else {
            tables.insert(LABELS, item.label.insert(name.to_uppercase()), &())?;
        }
        tables.insert(NEW_ITEMS, name, &item).map(|()| item.count)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_adds_a_table_a_field_and_a_command() {
    static IS_NEW: AtomicBool = AtomicBool::new(false);
    let mut cluster = Cluster::start(async |settings| {
        if !IS_NEW.swap(false, Ordering::Relaxed) {
            return Ok((Some(serve(settings).await?), None));
        }
        let raft = start::<Version2>(settings).await?;
        tokio::spawn(raft.clone().with_client_routes().serve(|_| {}));
        Ok((None, Some(raft)))
    });
    let upgrade = |cluster: &mut Cluster<_>, id| {
        IS_NEW.store(true, Ordering::Relaxed);
        cluster.restart(id);
    };
    let config = ClientConfig::default().with_deadline(TIMEOUT);
    let client = connect::<StoreMachine<Version2>>(cluster.addresses(), config).await.unwrap();
    let add = async |name: &str| client.write(Command::Add(name.into())).await.unwrap();
    add("pear").await;
    for id in [1, 2] {
        upgrade(&mut cluster, id);
        assert_eq!(add("apple").await, id);
    }
    let new = [1, 2].map(|id| cluster.node(id).1.clone().unwrap());
    let label = async || new[0].write(Command::Label("apple".into())).await;
    let error = label().await.unwrap_err().to_string();
    assert!(error.contains("version"), "{error}");

    // The old build loses its database, and installs rows that the new one has written.
    let old = cluster.node(3).0.clone().unwrap();
    compact(&old).await;
    cluster.kill(3);
    fs::remove_file(old.settings().data.join(DATABASE)).unwrap();
    cluster.restart(3);
    assert_eq!(add("apple").await, 3);
    until(cluster.node(3).0.as_ref().unwrap(), |tables| count(tables, "apple") == 3).await;

    upgrade(&mut cluster, 3);
    sharded::until(async || label().await.ok() == Some(3)).await;
    assert_eq!(new[1].read(|tables| tables.get(LABELS, "APPLE").unwrap()).await.unwrap(), Some(()));
    let operator = Operator::new(cluster.addresses(), TIMEOUT);
    let compared = eventually(|| operator.compare().ok().filter(|it| it.gaps().is_empty()));
    assert_eq!((compared.digests.len(), compared.divergence(None)), (3, None));
}
