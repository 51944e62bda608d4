//! A map in memory that is cheap to clone.

use raft_service::{Position, Service, StateMachine, tokio};

use crate::plain::map::Rows;

#[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Map(imbl::OrdMap<String, String>);

impl StateMachine for Map {
    type Command = Rows;
    type Output = ();

    fn apply(&mut self, _: Position, rows: Rows) {
        self.0.extend(rows);
    }

    fn clone_for_snapshot(&self) -> Option<Map> {
        Some(self.clone())
    }
}

routes!(Service<Map>, |map: &Map, key| map.0.get(key).cloned());

#[tokio::main]
pub async fn main() -> std::process::ExitCode {
    serve(start!(Service::builder(Map::default()))).await
}
