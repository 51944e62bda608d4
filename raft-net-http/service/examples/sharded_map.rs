//! The map of `map.rs` with shards. `.ci/build_cost.py` measures what it costs to compile.

use std::collections::HashMap;

use raft_service::{Error, Position, Queries, Sharded, ShardedService, StateMachine, tokio, web};
use serde::{Deserialize, Serialize};

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Map(HashMap<String, String>);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

impl StateMachine for Map {
    type Command = Command;
    /// The previous value.
    type Output = Option<String>;

    fn apply(&mut self, _: Position, command: Command) -> Option<String> {
        match command {
            Command::Put { key, value } => self.0.insert(key, value),
            Command::Delete { key } => self.0.remove(&key),
        }
    }
}

impl Queries for Map {
    type Query = String;
    type Answer = Option<String>;

    fn answer(&self, key: String) -> Option<String> {
        self.0.get(&key).cloned()
    }
}

impl Sharded for Map {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        let (Command::Put { key, .. } | Command::Delete { key }) = command;
        Some(key)
    }

    fn query_key(key: &String) -> Option<impl AsRef<[u8]>> {
        Some(key)
    }
}

async fn change(
    raft: ShardedService<Map>,
    command: web::Json<Command>,
) -> Result<web::Json<Option<String>>, Error> {
    Ok(web::Json(raft.write(command.into_inner()).await?))
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let raft = ShardedService::<Map>::start().await;
    raft.serve(|app| {
        app.route("/change", web::post().to(change));
    })
    .await
}
