//! The same key-value store, with `Service` and composed from the crates.

use std::{collections::BTreeMap, io::Read, process::ExitCode};

use actix_web::{HttpRequest, web};
use raft_actor::{Node, Position, Sessions, SnapshotView, StateMachine, StateMachineError};
use raft_actor_admin::Admin;
use raft_net_http::{
    Endpoint, Settings,
    api::{self, submit},
    run,
};
use raft_service::{Error, Service, Session};
use raft_storage_file::{FileLog, FileSnapshots, Identity};
use serde::{Deserialize, Serialize};

use crate::Failure;

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Put { key: String, value: String },
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Store(pub(crate) BTreeMap<String, String>);

impl StateMachine for Store {
    type Command = Command;
    type Output = bool;

    fn apply(&mut self, _: Position, Command::Put { key, value }: Command) -> bool {
        self.0.insert(key, value).is_some()
    }
}

/// The store with postcard, and with snapshots in JSON.
#[derive(Default)]
struct Composed(Store);

impl StateMachine for Composed {
    type Command = Command;
    type Output = bool;

    fn apply(&mut self, at: Position, command: Command) -> bool {
        self.0.apply(at, command)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let copy: Store = self.0.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &copy)?)))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }
}

pub(crate) async fn service() -> ExitCode {
    async fn put(
        raft: Service<Store>,
        session: Session,
        key: web::Path<String>,
        value: String,
    ) -> Result<String, Error> {
        Ok(raft.write_in(session, Command::Put { key: key.into_inner(), value }).await?.to_string())
    }
    let routes = |app: &mut web::ServiceConfig| _ = app.route("/put/{key}", web::post().to(put));
    Service::start(Store::default()).await.serve(routes).await
}

pub(crate) async fn composed() -> Result<ExitCode, Failure> {
    type Data = web::Data<Node<Sessions<Composed>>>;
    async fn put(
        node: Data,
        request: HttpRequest,
        key: web::Path<String>,
        value: String,
    ) -> Result<String, api::Failure> {
        Ok(submit(&node, &request, Command::Put { key: key.into_inner(), value }).await?.to_string())
    }
    let settings: Settings = Settings::of_this_process();
    let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    let node = settings
        .configure(Node::builder(settings.node_id, Sessions::new(Composed::default())))?
        .storage(FileLog::open(settings.data.join("raft"), identity)?)
        .snapshots(FileSnapshots::open(settings.data.join("snapshots"), identity)?)
        .start()
        .await?;
    let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, node.inbox());
    let (admin, data): (Admin, Data) = (Admin::new(&node, &endpoint), web::Data::new(node.clone()));
    let routes = move |app: &mut web::ServiceConfig| {
        app.app_data(data.clone()).route("/put/{key}", web::post().to(put)).configure(admin.routes());
    };
    Ok(run(&node, &endpoint, &settings, routes).await)
}
