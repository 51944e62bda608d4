//! A till with idempotency keys and two outboxes, in each form of state.

mod bank;
mod handlers;
mod keys;
mod machine;
mod outboxes;
mod saved;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use raft_service::{
    Error, FeedEvent, IdempotencyKey, Service, Settings, ShardedService, StateMachineError,
    axum::{Router, extract, routing},
    raft_actor_client::Operator,
    store::{self, StoreService},
    testing::Cluster,
    web,
};
use serde_json::json;

use self::machine::{Command, StoredTill, Till};
use crate::support::{Response, TIMEOUT, connect, eventually, exchange, patient};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Form {
    Memory,
    Axum,
    Store,
    Shards,
}

const FORMS: [Form; 3] = [Form::Memory, Form::Store, Form::Shards];

#[derive(Default)]
struct Receivers {
    is_mail_down: AtomicBool,
    /// The cents of each event, by its outbox and its key.
    events: Mutex<BTreeMap<(&'static str, String), u64>>,
}

impl Receivers {
    fn take(&self, outbox: &'static str, event: &FeedEvent<u64>) -> Result<(), StateMachineError> {
        if outbox == "mails" && self.is_mail_down.load(Ordering::Relaxed) {
            return Err("the mail server is down".into());
        }
        self.events.lock().unwrap().insert((outbox, event.idempotency_key()), event.value);
        Ok(())
    }

    fn cents(&self, outbox: &str) -> Vec<u64> {
        let events = self.events.lock().unwrap();
        let mut cents = Vec::from_iter(events.iter().filter(|it| it.0.0 == outbox).map(|it| *it.1));
        cents.sort_unstable();
        cents
    }
}

/// Delivers both outboxes, and returns the handler of `POST /pay/{user}`.
macro_rules! open {
    ($raft:expr, $receivers:expr, $handle:ty) => {{
        for outbox in ["mails", "charges"] {
            let receivers = $receivers.clone();
            $raft.deliver_outbox(outbox, move |event| std::future::ready(receivers.take(outbox, &event)));
        }
        async fn pay(
            raft: $handle,
            key: IdempotencyKey,
            user: web::Path<String>,
            body: String,
        ) -> Result<String, Error> {
            let command = serde_json::from_str(&body).unwrap();
            Ok(json!(raft.write_once(key, user.into_inner(), command).await?).to_string())
        }
        |app: &mut web::ServiceConfig| _ = app.route("/pay/{user}", web::post().to(pay))
    }};
}

async fn pay_in_axum(
    extract::State(raft): extract::State<Service<Till>>,
    key: IdempotencyKey,
    extract::Path(user): extract::Path<String>,
    body: String,
) -> Result<String, Error> {
    Ok(json!(raft.write_once(key, user, serde_json::from_str(&body).unwrap()).await?).to_string())
}

type Shards = Option<ShardedService<Till>>;

async fn serve(
    form: Form,
    settings: Settings,
    receivers: Arc<Receivers>,
) -> Result<Shards, Box<dyn std::error::Error>> {
    match form {
        Form::Memory | Form::Axum => {
            let raft = Service::builder(Till::default()).settings(settings).start().await?;
            let routes = open!(raft, receivers, Service<Till>);
            let router = Router::new().route("/{user}", routing::post(pay_in_axum)).with_state(raft.clone());
            match form {
                Form::Axum => {
                    tokio::spawn(raft.with_client_routes().serve_axum(Router::new().nest("/pay", router)))
                }
                _ => tokio::spawn(raft.with_client_routes().serve(routes)),
            };
        }
        Form::Store => {
            let raft = store::builder::<StoredTill>().settings(settings).start().await?;
            let routes = open!(raft, receivers, StoreService<StoredTill>);
            tokio::spawn(raft.with_client_routes().serve(routes));
        }
        Form::Shards => {
            let builder = ShardedService::<Till>::builder().shards(4).initial_groups(1);
            let raft = builder.settings(settings).start().await?;
            let routes = open!(raft, receivers, ShardedService<Till>);
            tokio::spawn(raft.clone().with_client_routes().serve(routes));
            return Ok(Some(raft));
        }
    }
    Ok(None)
}

struct Site {
    cluster: Cluster<Shards>,
    receivers: Arc<Receivers>,
}

impl Site {
    fn start(form: Form, tune: impl Fn(&mut Settings) + Send + Sync + 'static) -> Site {
        let receivers = Arc::<Receivers>::default();
        let shared = receivers.clone();
        let cluster = Cluster::start(async move |mut settings| {
            tune(&mut settings);
            serve(form, patient(settings), shared.clone()).await
        });
        Site { cluster, receivers }
    }

    /// Repeats a request while its outcome is open.
    fn post(&self, node: u64, path: &str, headers: &[&str], command: &Command) -> Response {
        let (address, request) = (self.cluster.address(node), format!("POST {path}"));
        let headers = [headers, &["content-type: application/json"]].concat();
        eventually(|| {
            let mut response = exchange(connect(&address), &request, &headers, &json!(command).to_string());
            response.body.truncate(response.body.trim_end().len());
            (response.status < 503).then_some(response)
        })
    }

    fn pay(&self, node: u64, user: &str, key: &str, account: &str, cents: u64) -> Response {
        let command = Command::Pay { account: account.to_owned(), cents };
        self.post(node, &format!("/pay/{user}"), &[&format!("idempotency-key: {key}")], &command)
    }

    fn operator(&self, node: u64) -> Operator {
        Operator::new([self.cluster.address(node)], TIMEOUT)
    }

    /// Returns the text of this route on all nodes.
    fn read_all(&self, path: &str) -> String {
        let read = |it: &String| exchange(connect(it), &format!("GET {path}"), &[], "").body;
        self.cluster.addresses().iter().map(read).collect()
    }
}
