//! The map of `map.rs` on actix-web alone, without replication. `.ci/build_cost.py` compares the two.

use std::{collections::HashMap, io, sync::Mutex};

use actix_web::{App, HttpServer, web};
use serde::Deserialize;

type Map = web::Data<Mutex<HashMap<String, String>>>;

#[derive(Deserialize)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

async fn change(map: Map, command: web::Json<Command>) -> web::Json<Option<String>> {
    let mut map = map.lock().expect("no handler panics");
    web::Json(match command.into_inner() {
        Command::Put { key, value } => map.insert(key, value),
        Command::Delete { key } => map.remove(&key),
    })
}

#[actix_web::main]
async fn main() -> io::Result<()> {
    let map = Map::default();
    let app = move || App::new().app_data(map.clone()).route("/change", web::post().to(change));
    HttpServer::new(app).bind("127.0.0.1:7001")?.run().await
}
