//! A map in memory. This file also compiles as a program of its own against release 0.1.2, as a baseline.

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
    serve(Service::start(Map::default()).await.with_queries()).await
}
