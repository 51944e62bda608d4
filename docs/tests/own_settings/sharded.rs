// A sharded program with one setting of its own, which `OWN_NAME` names.

use raft_service::{Definition, Position, Queries, Sharded, ShardedService, StateMachine};

#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Empty;

impl StateMachine for Empty {
    type Command = String;
    type Output = ();

    fn apply(&mut self, _: Position, _: String) {}
}

impl Queries for Empty {
    type Query = String;
    type Answer = ();

    fn answer(&self, _: String) {}
}

impl Sharded for Empty {
    fn command_key(key: &String) -> Option<impl AsRef<[u8]>> {
        Some(key)
    }

    fn query_key(key: &String) -> Option<impl AsRef<[u8]>> {
        Some(key)
    }
}

fn main() {
    let name: &str = std::env::var("OWN_NAME").unwrap_or_default().leak();
    let own = [Definition::new(name, "1s", "A delay.")];
    let (_, delay) = ShardedService::<Empty>::builder().read_settings(&own, |values| values.duration(name));
    println!("{delay:?}");
}
