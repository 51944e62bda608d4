//! A map in memory.

#[macro_use]
#[path = "../routes.rs"]
mod routes;

use raft_service::{Position, Service, StateMachine, tokio};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Map(std::collections::HashMap<String, String>);

impl StateMachine for Map {
    type Command = routes::Rows;
    type Output = ();

    fn apply(&mut self, _: Position, rows: routes::Rows) {
        self.0.extend(rows);
    }
}

routes!(Service<Map>, |map: &Map, key| map.0.get(key).cloned());

#[tokio::main]
async fn main() -> std::process::ExitCode {
    serve(Service::start(Map::default()).await).await
}
