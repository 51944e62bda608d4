//! A map in memory.

#[path = "../map.rs"]
mod map;
#[macro_use]
#[path = "../routes.rs"]
mod routes;

use raft_service::{Service, tokio};

use self::map::Map;

routes!(Service<Map>, |map: &Map, key| map.entries.get(key).cloned());

#[tokio::main]
async fn main() -> std::process::ExitCode {
    serve(Service::start(Map::default()).await.with_queries()).await
}
