//! A node in a tokio program. A separate thread handles the connections from other nodes.

use crate::guides::state_machine::Bank;

use std::{env, error::Error, net::TcpListener, thread};

use actix_web::{App, HttpServer, rt};
use raft_actor::{ClusterId, Node, NodeId, TokioRuntime};
use raft_net_http::{Endpoint, HttpTransport};
use raft_storage_file::{FileLog, Identity};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = env::var("ADDRESS")?;
    let (cluster_id, id) = (ClusterId(1), NodeId(1));
    let node = Node::builder(id, Bank::default())
        .members([(id, &address)])
        .storage(FileLog::open("data/1", Identity { cluster_id, node_id: id })?)
        .transport(HttpTransport::new(cluster_id, id))
        .runtime(TokioRuntime::owned(1)?)
        .start()
        .await?;

    let peers = Endpoint::new(cluster_id, id, node.inbox()).routes();
    let listener = TcpListener::bind(&address)?;
    thread::spawn(move || {
        rt::System::new().block_on(async move {
            let server = HttpServer::new(move || App::new().configure(peers.clone()));
            server.workers(1).tcp_nodelay(true).disable_signals().listen(listener)?.run().await
        })
    });

    // Start your own server here. Its handlers use clones of `node`:
    let accounts = node.read(|bank| bank.balances.len()).await?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    println!("{accounts} accounts, ready");

    interrupt.recv().await;
    node.shutdown().await;
    Ok(())
}

#[test]
fn it_runs_until_it_is_interrupted() -> Result<(), Box<dyn Error>> {
    super::check("guides::frameworks::tokio_program::it_runs_until_it_is_interrupted", main)
}
