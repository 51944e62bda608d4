//! A row that would read back as another value, in a store that logs commands.

use raft_actor::{Config, NodeId, Position, Sessions, sessions::SessionCommand};
use raft_actor_testkit::MemorySnapshots;
use raft_storage_file::{
    simulation::SimulatedStorage,
    store::{AnyTable, Store, StoreMachine, StoreResult, Table, Transaction},
};
use serde::{Deserialize, Serialize};

use crate::support::{simulate_on_one_machine, single_node};

#[derive(PartialEq, Serialize, Deserialize)]
struct Owned {
    #[serde(skip)]
    owner: u8,
}

const OWNED: Table<(), Owned> = Table::new("owned");

impl Store for Owned {
    type Command = u8;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&OWNED];
    const LOGS_ROWS: bool = false;

    fn apply(tables: &mut Transaction<'_>, _: Position, owner: u8) -> StoreResult<()> {
        tables.insert(OWNED, &(), &Owned { owner })
    }

    fn is_refusal((): &()) -> bool {
        false
    }
}

#[test]
fn a_plain_entry_fails_if_its_row_would_change() {
    simulate_on_one_machine(1, async |runtime| {
        let mut config = Config::default();
        config.skip_panics = Some(true);
        let store = StoreMachine::<Owned>::on_simulated_disk(NodeId(1), &SimulatedStorage::new(0)).unwrap();
        let builder = single_node(&runtime, Sessions::new(store)).snapshots(MemorySnapshots::new());
        let node = builder.config(config).start().await.unwrap();
        node.write(SessionCommand::WithoutSession(0)).await.unwrap();
        node.write(SessionCommand::WithoutSession(1)).await.unwrap_err();
        let reason: String = node.status().await.recent_apply_failure.unwrap();
        assert!(reason.contains("`owned`") && reason.contains("`Transient`"), "{reason}");
        node.write(SessionCommand::WithoutSession(0)).await.unwrap();
    });
}
