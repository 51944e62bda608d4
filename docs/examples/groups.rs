// Counters that are spread over eight Raft groups.

use std::{collections::BTreeMap, error::Error, process::ExitCode};

use actix_web::web;
use raft_actor::{ActixRuntime, GroupId, Node, Position, StateMachine};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, Settings, cannot_start, run};
use raft_storage_file::{FileLog, Identity};

const GROUPS: u32 = 8;

/// The counters of one group.
#[derive(Default)]
struct Counters(BTreeMap<String, u64>);

impl StateMachine for Counters {
    type Command = (String, u64);
    type Output = u64;

    fn apply(&mut self, _: Position, (name, amount): (String, u64)) -> u64 {
        let counter = self.0.entry(name).or_default();
        *counter = counter.saturating_add(amount);
        *counter
    }
}

/// Returns the group that contains this counter. The result must never change.
fn group_of(name: &str) -> GroupId {
    let hash = name.bytes().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    GroupId(hash % GROUPS)
}

type Nodes = BTreeMap<GroupId, Node<Counters>>;

async fn add(nodes: web::Data<Nodes>, path: web::Path<(String, u64)>) -> Result<String, Box<dyn Error>> {
    let (name, amount) = path.into_inner();
    Ok(format!("{}\n", nodes[&group_of(&name)].write((name, amount)).await?))
}

#[actix_web::main]
async fn main() -> ExitCode {
    serve(&Settings::of_this_process()).await.unwrap_or_else(cannot_start)
}

// ANCHOR: program
async fn serve(settings: &Settings) -> Result<ExitCode, Box<dyn Error>> {
    let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    // The groups run on two threads.
    let groups = settings.groups(ActixRuntime::new(2)?);
    let mut nodes = Nodes::new();
    for group in (0..GROUPS).map(GroupId) {
        let log = FileLog::open(settings.data.join(format!("group{group}")), identity)?;
        let builder = settings.configure(groups.node(group, Counters::default()))?;
        nodes.insert(group, builder.storage(log).start().await?);
    }

    let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, groups.inbox());
    let admin = Admin::for_groups(&groups, &endpoint).with_guard(settings.admin_guard());
    let nodes = web::Data::new(nodes);
    let routes = move |app: &mut web::ServiceConfig| {
        app.app_data(nodes.clone()).route("/add/{name}/{amount}", web::post().to(add));
        app.configure(admin.routes());
    };
    Ok(run(&groups, &endpoint, settings, routes).await)
}
// ANCHOR_END: program
