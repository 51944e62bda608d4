use std::{env, error::Error, process::ExitCode};

use actix_web::web;
use raft_actor::{ClusterId, Node, NodeId, Position, StateMachine};
use raft_net_http::{Endpoint, HttpTransport, Listen, run};
use raft_storage_file::{FileLog, Identity};

#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Output = u64;

    // Every node applies the same commands in the same order.
    fn apply(&mut self, _: Position, amount: u64) -> u64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }
}

async fn add(node: web::Data<Node<Counter>>, amount: web::Path<u64>) -> Result<String, Box<dyn Error>> {
    Ok(format!("{}\n", node.write(amount.into_inner()).await?))
}

#[actix_web::main]
async fn main() -> Result<ExitCode, Box<dyn Error>> {
    let id = NodeId(env::args().nth(1).ok_or("name a node: 1, 2 or 3")?.parse()?);
    let cluster_id = ClusterId(1);
    let node = Node::builder(id, Counter::default())
        .members([1, 2, 3].map(|n| (NodeId(n), format!("127.0.0.1:700{n}"))))
        .storage(FileLog::open(format!("data/{id}"), Identity { cluster_id, node_id: id })?)
        .transport(HttpTransport::new(cluster_id, id))
        .start()
        .await?;
    let peers = Endpoint::new(cluster_id, id, node.inbox());
    let data = web::Data::new(node.clone());
    let listen = Listen::on(format!("127.0.0.1:700{id}")).trust_loopback();
    Ok(run(&node, &peers, listen, move |app| {
        app.app_data(data.clone()).route("/add/{n}", web::post().to(add));
    })
    .await)
}
