//! A node of the metering service, with a login and the default settings. The variable `METERING_SERVER`
//! selects `axum` or `actix-web` for the same routes.

#[path = "../../../../../template/src/login.rs"]
mod login;
mod machine;
#[path = "../../metering.rs"]
mod metering;

use std::{env, process::ExitCode};

use raft_service::{
    Caller, Error, EventStream, FeedEvent, IdempotencyKey, StrictJson,
    axum::{Json, Router, extract, routing},
    store::{self, StoreService},
    tokio, web,
};

use crate::{
    machine::Metering,
    metering::{Account, Command, LAST_SUBJECT, Latest, Report, Usage},
};

type Raft = StoreService<Metering>;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    let (builder, login) = store::builder::<Metering>().read_settings(login::SETTINGS, login::read);
    let raft = builder.start_or_exit().await;
    raft.deliver_outbox_concurrently("billing", 128, async |event: FeedEvent<Usage>| {
        if event.value.subject == LAST_SUBJECT {
            eprintln!("delivered {LAST_SUBJECT}");
        }
        Ok(())
    });
    let raft = raft
        .with_login(login)
        .with_write_requests(|_: String, command: Command| Ok(command))
        .with_query_requests(|_: String, query: Latest| Ok(query));
    match env::var("METERING_SERVER").as_deref() {
        Ok("actix-web") => raft.serve(actix_routes).await,
        _ => raft.clone().serve_axum(axum_routes().with_state(raft)).await,
    }
}

fn axum_routes() -> Router<Raft> {
    use extract::{Query, State};

    let write = async |State(raft), Caller(user), key, StrictJson(report)| {
        record(raft, user, key, report).await.map(Json)
    };
    let read = async |State(raft), Query(query)| latest(raft, query).await.map(Json);
    let follow = async |State(raft): State<Raft>| {
        EventStream::new(raft.follow(None).await, |event: FeedEvent<Usage>| Some(event.value))
    };
    Router::new().route("/usage", routing::post(write).get(read)).route("/live", routing::get(follow))
}

fn actix_routes(app: &mut web::ServiceConfig) {
    let write = async |raft, Caller(user), key, StrictJson(report)| {
        record(raft, user, key, report).await.map(web::Json)
    };
    let read = async |raft, web::Query(query)| latest(raft, query).await.map(web::Json);
    app.service(web::resource("/usage").post(write).get(read));
}

async fn record(raft: Raft, user: String, key: IdempotencyKey, report: Report) -> Result<Account, Error> {
    raft.write_once(key, &user, Command::Record(report)).await
}

async fn latest(raft: Raft, query: Latest) -> Result<Vec<Usage>, Error> {
    Ok(raft.read(move |tables| machine::latest(tables, &query)).await??)
}
