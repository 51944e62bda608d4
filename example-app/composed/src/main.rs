//! A service with its log and snapshots in redb, a gRPC transport, and an actix actor of its own.
//!
//! The setting `members` has the gRPC addresses, and `client_addresses` has the HTTP addresses.

mod clerk;
mod counters;

use std::{collections::BTreeMap, error::Error, io, process::ExitCode, sync::Arc};

use actix::{Addr, Arbiter, MailboxError};
use composed::{
    grpc::{self, GrpcTransport},
    storage::{Engine, RedbLog, RedbSnapshots},
};
use raft_actor::{NodeId, TokioRuntime, transport::Inbox};
use raft_service::{
    IdempotencyKey, Service, Settings, cannot_start,
    web::{self, Data, Json, Path},
};

use crate::{
    clerk::{Clerk, GetLeader, Submit},
    counters::{Command, Counters},
};

#[actix::main]
async fn main() -> ExitCode {
    serve().await.unwrap_or_else(cannot_start)
}

async fn serve() -> Result<ExitCode, Box<dyn Error>> {
    // ANCHOR: start
    let (builder, settings) = Service::builder(Counters::default()).load_settings();
    let (owner, workers) = ((settings.cluster_id, settings.node_id), Arc::new(TokioRuntime::current()));
    let open = |name| Engine::open(&settings.data.join(name), owner, workers.clone());
    let raft = builder
        .storage(RedbLog::new(open("log.redb")?))
        .snapshots(RedbSnapshots::new(open("snapshots.redb")?)?)
        .transport(GrpcTransport::new(settings.cluster_id))
        .on_inbox(listen)
        .start_or_exit()
        .await;
    // ANCHOR_END: start
    let clerk = Data::new(Clerk::start(raft.clone()));
    let routes = move |app: &mut web::ServiceConfig| {
        app.app_data(clerk.clone())
            .route("/counters", web::get().to(list))
            .route("/counters/{name}", web::post().to(increment))
            .route("/counters/{name}", web::delete().to(delete))
            .route("/leader", web::get().to(leader));
    };
    Ok(raft.serve(routes).await)
}

/// Starts the gRPC server on its own thread, so that the application's actors can't delay heartbeats.
fn listen(settings: &Settings, inbox: Arc<dyn Inbox>) -> io::Result<()> {
    let Some(address) = settings.members.get(&settings.node_id) else {
        return Err(io::Error::other("`members` lacks this node; add it with its gRPC address"));
    };
    let listener = grpc::bind(address, settings.insecure)?;
    let server = grpc::serve(listener, (settings.cluster_id, settings.node_id), inbox);
    Arbiter::new().spawn(async {
        if let Err(error) = server.await {
            tracing::error!("the gRPC server has failed; restart the node: {error}");
        }
    });
    Ok(())
}

type Response<T> = Result<Json<T>, raft_service::Error>;

async fn list(raft: Service<Counters>) -> Response<BTreeMap<String, u64>> {
    raft.read(|counters| counters.0.clone()).await.map(Json)
}

async fn increment(clerk: Data<Addr<Clerk>>, name: Path<String>, key: IdempotencyKey) -> Response<u64> {
    clerk.send(Submit(Command::Increment(name.into_inner()), key)).await.map_err(stopped)?.map(Json)
}

async fn delete(clerk: Data<Addr<Clerk>>, name: Path<String>, key: IdempotencyKey) -> Response<u64> {
    clerk.send(Submit(Command::Delete(name.into_inner()), key)).await.map_err(stopped)?.map(Json)
}

async fn leader(clerk: Data<Addr<Clerk>>) -> Response<Option<NodeId>> {
    clerk.send(GetLeader).await.map_err(stopped).map(Json)
}

/// The actor may have submitted a write before it stopped, so its outcome is unknown.
fn stopped(_: MailboxError) -> raft_service::Error {
    raft_actor::WriteError::Unknown.into()
}
