//! A map in memory.

#[path = "../../map.rs"]
pub mod map;
#[macro_use]
#[path = "routes.rs"]
mod routes;

use raft_service::{Service, tokio};

use self::map::Map;

routes!(Service<Map>, |map: &Map, key| map.entries.get(key).cloned());

#[tokio::main]
pub async fn main() -> std::process::ExitCode {
    serve(start!(Service::builder(Map::default())).with_queries()).await
}
