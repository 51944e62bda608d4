//! A map on disk.

use raft_service::{
    Position,
    store::{self, AnyTable, Store, StoreResult, StoreService, Table, Transaction, View},
    tokio,
};

use crate::plain::map::Rows;

const MAP: Table<String, String> = Table::new("map");

struct Map;

impl Store for Map {
    type Command = Rows;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&MAP];

    fn apply(tables: &mut Transaction, _: Position, rows: Rows) -> StoreResult<()> {
        assert!(!rows.is_empty(), "the benchmark `panic` needs a command that fails");
        rows.iter().try_for_each(|(key, value)| tables.insert(MAP, key, value))
    }

    fn is_refusal((): &()) -> bool {
        false
    }
}

routes!(StoreService<Map>, |tables: &View, key| tables.get(MAP, key).expect("the database works"));

#[tokio::main]
pub async fn main() -> std::process::ExitCode {
    serve(start!(store::builder::<Map>())).await
}
