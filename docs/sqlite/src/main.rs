use std::{env, error::Error, fs};

use actix_web::{App, HttpServer, rt, web};
use database::Database;
use raft_actor::{ClusterId, Node, NodeId};
use raft_net_http::{Endpoint, HttpTransport};
use raft_storage_file::{FileLog, FileSnapshots, Identity};
use statement::Statement;

mod database;
mod statement;

async fn write(node: web::Data<Node<Database>>, body: String) -> Result<String, Box<dyn Error>> {
    Ok(match node.write(serde_json::from_str(&body)?).await? {
        Ok(rows) => format!("changed rows: {rows}\n"),
        Err(mistake) => format!("error: {mistake}\n"),
    })
}

async fn read(node: web::Data<Node<Database>>, body: String) -> Result<String, Box<dyn Error>> {
    let query: Statement = serde_json::from_str(&body)?;
    // The reader sees all earlier writes. It runs on a thread of its own, so a long query delays no writes.
    let mut reader = node.read(Database::reader).await??;
    let rows = web::block(move || query.query(&mut reader)).await?.map_err(|error| error.to_string())?;
    Ok(rows.iter().map(|row| format!("{}\n", serde_json::json!(row))).collect())
}

#[actix_web::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let id = NodeId(env::args().nth(1).ok_or("name a node: 1, 2 or 3")?.parse()?);
    let identity = Identity { cluster_id: ClusterId(1), node_id: id };
    fs::create_dir_all(format!("data/{id}"))?;
    let node = Node::builder(id, Database::open(format!("data/{id}/database.sqlite"))?)
        .members([1, 2, 3].map(|n| (NodeId(n), format!("127.0.0.1:700{n}"))))
        .storage(FileLog::open(format!("data/{id}/log"), identity)?)
        .snapshots(FileSnapshots::open(format!("data/{id}/snapshots"), identity)?)
        .transport(HttpTransport::new(identity.cluster_id, id))
        .start()
        .await?;
    let peers = Endpoint::new(identity.cluster_id, id, node.inbox());
    let data = web::Data::new(node.clone());
    let server = HttpServer::new(move || {
        let app = App::new().configure(peers.routes()).app_data(data.clone());
        app.route("/write", web::post().to(write)).route("/read", web::post().to(read))
    });
    rt::spawn(server.disable_signals().bind(format!("127.0.0.1:700{id}"))?.run());
    println!("ready");
    rt::signal::ctrl_c().await?;
    node.shutdown().await;
    Ok(())
}
