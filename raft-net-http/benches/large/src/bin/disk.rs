//! A map on disk.

#[macro_use]
#[path = "../routes.rs"]
mod routes;

use raft_service::{
    Position,
    store::{self, AnyTable, Store, StoreResult, StoreService, Table, Transaction, View},
    tokio,
};

const MAP: Table<String, String> = Table::new("map");

struct Map;

impl Store for Map {
    type Command = routes::Rows;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&MAP];

    fn apply(tables: &mut Transaction, _: Position, rows: routes::Rows) -> StoreResult<()> {
        rows.iter().try_for_each(|(key, value)| tables.insert(MAP, key, value))
    }
}

routes!(StoreService<Map>, |tables: &View, key| tables.get(MAP, key).expect("the database works"));

#[tokio::main]
async fn main() -> std::process::ExitCode {
    serve(store::builder::<Map>().start_or_exit().await).await
}
