use raft_service::store::{self, AnyTable, Store, StoreResult, StoreService, Table, Transaction};
use raft_service::{Error, Position, tokio, web};

store::tables! {
    const MAP: Table<String, String> = Table::new("map");
}

struct Map;

impl Store for Map {
    type Command = (String, String);
    type Output = ();
    const TABLES: &[&dyn AnyTable] = TABLES;

    fn apply(tables: &mut Transaction, _: Position, (key, value): (String, String)) -> StoreResult<()> {
        tables.insert(MAP, &key, &value)
    }

    fn is_refusal((): &()) -> bool {
        false
    }
}

async fn put(raft: StoreService<Map>, key: web::Path<String>, value: String) -> Result<String, Error> {
    raft.write((key.into_inner(), value)).await?;
    Ok("stored\n".to_owned())
}

async fn get(raft: StoreService<Map>, key: web::Path<String>) -> Result<Option<String>, Error> {
    Ok(raft.read(move |tables| tables.get(MAP, key.as_str())).await??)
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let raft = store::builder::<Map>().start_or_exit().await;
    raft.serve(|app| {
        app.route("/put/{key}", web::post().to(put)).route("/get/{key}", web::get().to(get));
    })
    .await
}
