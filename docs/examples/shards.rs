// ANCHOR: machine
use std::{collections::BTreeMap, error::Error, io, process::ExitCode};

use raft_actor::{
    ActixRuntime, Position, Queries, Sharded, ShardedNode, SnapshotView, StateMachine, StateMachineError,
};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, Settings, ShardApi, run};
use raft_storage_file::{FileGroupStorage, Identity};

/// The counters of one shard.
#[derive(Default)]
pub struct Counters(BTreeMap<String, u64>);

impl StateMachine for Counters {
    type Command = (String, u64);
    type Output = u64;

    fn apply(&mut self, _: Position, (name, amount): (String, u64)) -> u64 {
        let counter = self.0.entry(name).or_default();
        *counter = counter.saturating_add(amount);
        *counter
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let counters = self.0.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &counters)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }
}

impl Queries for Counters {
    /// The name of a counter, or `None` for the number of counters.
    type Query = Option<String>;
    type Answer = u64;

    fn answer(&self, name: Option<String>) -> u64 {
        match name {
            Some(name) => self.0.get(&name).copied().unwrap_or(0),
            None => self.0.len() as u64,
        }
    }
}
// ANCHOR_END: machine

// ANCHOR: keys
impl Sharded for Counters {
    fn command_key((name, _): &(String, u64)) -> Option<impl AsRef<[u8]>> {
        Some(name)
    }

    fn query_key(name: &Option<String>) -> Option<impl AsRef<[u8]>> {
        name.as_ref()
    }
}
// ANCHOR_END: keys

// ANCHOR: main
#[actix_web::main]
async fn main() -> Result<ExitCode, Box<dyn Error>> {
    let settings = Settings::of_this_process();
    let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    // The groups run on two threads.
    let groups = settings.groups(ActixRuntime::new(2)?);
    let storage = FileGroupStorage::new(&settings.data, identity);
    let builder = ShardedNode::<Counters>::builder(&groups, storage).initial_groups(2).shards(60);
    let node = settings.configure_sharded(builder)?.start().await?;

    let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, groups.inbox());
    let api = ShardApi::new(&node, &endpoint).with_guard(settings.admin_guard());
    let admin = Admin::for_groups(&groups, &endpoint).with_guard(settings.admin_guard());
    Ok(run(&groups, &endpoint, &settings, move |app| {
        app.configure(api.routes()).configure(admin.routes());
    })
    .await)
}
// ANCHOR_END: main
