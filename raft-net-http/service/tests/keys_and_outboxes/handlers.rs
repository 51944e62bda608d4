//! How the key of a request protects the writes of its handler, and who owns that key.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::future::join;
use raft_service::{
    Caller, Error, ErrorKind, IdempotencyKey, Login, StrictJson,
    actix_web::{FromRequest, HttpRequest},
    axum::{Router, routing},
    web,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::{
    Form,
    bank::{
        Change::{self, Create, Dated, Deposit, Refill, Take},
        LATER, NO_JOB, Raft, in_each_form,
    },
};
use crate::support::{connect, eventually, exchange, settings};

const FORMS: [Form; 4] = [Form::Memory, Form::Axum, Form::Store, Form::Shards];

/// The errors, in place of an output.
const INTERRUPTED: &str = "409 conflict";
const REUSED: &str = "422 key_reused";
const INVALID: &str = "400 invalid";

#[derive(Serialize, Deserialize)]
struct Order {
    account: String,
    count: u64,
}

#[derive(Clone)]
struct Handlers {
    raft: Raft,
    /// Stands for a crash or for other timing, so no part of the request shows it.
    is_disturbed: Arc<AtomicBool>,
}

impl Handlers {
    /// `name` selects the writes, and is also their account.
    async fn plain(self, name: String) -> Result<String, Error> {
        let (raft, name, is_disturbed) = (&self.raft, &*name, self.is_disturbed.load(Ordering::Relaxed));
        let crash =
            || if is_disturbed { Err(Error::new(ErrorKind::Conflict, "interrupted")) } else { Ok(()) };
        let mut outputs: Vec<String> = Vec::new();
        match name {
            "twice" => {
                outputs.push(raft.write(name, Deposit(1)).await?);
                crash()?;
                outputs.push(raft.write(name, Deposit(10)).await?);
            }
            "loop" => {
                while outputs.len() < 4 {
                    outputs.push(raft.write(name, Deposit(1)).await?);
                    if outputs.len() == 2 {
                        crash()?;
                    }
                }
            }
            "create" => {
                if raft.balance(name).await?.is_none() {
                    raft.write(name, Create).await?;
                    crash()?;
                }
                outputs.push(raft.write(name, Deposit(1)).await?);
            }
            "concurrent" => {
                let (first, second) = if is_disturbed { (10, 1) } else { (1, 10) };
                let both = join(raft.write(name, Deposit(first)), raft.write(name, Deposit(second))).await;
                outputs.extend([both.0?, both.1?]);
            }
            "retryable" => {
                while outputs.last().is_none_or(|output| output == LATER) {
                    outputs = vec![raft.write(name, Refill).await?];
                    raft.without_key().write(name, Create).await?;
                }
            }
            // Another worker has been faster, so the first write finds no job. Then two jobs arrive.
            "take" => {
                while outputs.len() < 3 {
                    let job = raft.write(name, Take).await?;
                    if job != NO_JOB {
                        return Ok(job);
                    }
                    outputs.push(job);
                    raft.without_key().write(name, Deposit(2)).await?;
                }
            }
            "spawned" => outputs.push(self.spawn_write(name, Deposit(1)).await?),
            "unkeyed" => outputs.push(raft.without_key().write(name, Deposit(1)).await?),
            _ => outputs.push(raft.write(name, Deposit(1)).await?),
        }
        Ok(outputs.join(" "))
    }

    async fn spawn_write(&self, account: &str, change: Change) -> Result<String, Error> {
        let (raft, account) = (self.raft.clone(), account.to_owned());
        tokio::spawn(async move { raft.write(&account, change).await }).await.unwrap()
    }

    /// Writes before it extracts the key, as middleware would.
    async fn audited(self, request: HttpRequest, order: StrictJson<Order>) -> Result<String, Error> {
        let audit = self.raft.write("audit", Deposit(10)).await?;
        let key = IdempotencyKey::extract(&request).await?;
        Ok(format!("{audit} {}", self.dated(key, "ada".to_owned(), order.0).await?))
    }

    /// The plain write must not take the key of `write_once`.
    async fn optional(self, key: Option<IdempotencyKey>, name: String) -> Result<String, Error> {
        let first = self.raft.write(&name, Deposit(1)).await?;
        Ok(format!("{first} {}", self.raft.write_once(key, "ada", (name, Deposit(10))).await?))
    }

    /// The date is random, so the command of each attempt differs.
    async fn dated(self, key: IdempotencyKey, scope: String, order: Order) -> Result<String, Error> {
        self.raft.write_once(key, &scope, (order.account, Dated(fastrand::u64(..)))).await
    }
}

/// A single node. `/open` needs no login, or else it is the only public route.
struct Node {
    form: Form,
    handlers: Handlers,
    address: String,
    _directory: TempDir,
}

impl Node {
    async fn start(form: Form, has_login: bool) -> Node {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(directory.path(), &[]);
        let address = settings.address.clone();
        let handlers = Handlers { raft: Raft::start(form, settings).await, is_disturbed: Arc::default() };

        let [a, b, c, d, e] = std::array::from_fn(|_| handlers.clone());
        let plain = move |name: String| a.clone().plain(name);
        let extracts = move |_: IdempotencyKey, name: String| b.clone().plain(name);
        let own = move |key: IdempotencyKey, Caller(user): Caller<String>, order: StrictJson<Order>| {
            c.clone().dated(key, user, order.0)
        };
        let shared = move |key: IdempotencyKey, order: StrictJson<Order>| {
            d.clone().dated(key, "ben".to_owned(), order.0)
        };
        let optional = move |key: Option<IdempotencyKey>, name: String| e.clone().optional(key, name);
        let router: Router = Router::new()
            .route("/optional", routing::post(optional.clone()))
            .route("/plain", routing::post(plain.clone()))
            .route("/open", routing::post(plain.clone()))
            .route("/extracts", routing::post(extracts.clone()))
            .route("/own", routing::post(own.clone()))
            .route("/shared", routing::post(shared.clone()));
        let (anonymous, audited) = (plain.clone(), handlers.clone());
        let audited = move |request, order| audited.clone().audited(request, order);
        let open =
            move |app: &mut web::ServiceConfig| _ = app.route("/open", web::post().to(anonymous.clone()));
        let private = move |app: &mut web::ServiceConfig| {
            app.route("/plain", web::post().to(plain.clone()))
                .route("/extracts", web::post().to(extracts.clone()))
                .route("/optional", web::post().to(optional.clone()))
                .route("/own", web::post().to(own.clone()))
                .route("/audited", web::post().to(audited.clone()))
                .route("/shared", web::post().to(shared.clone()));
        };

        let login =
            Login::new(async |headers| Ok(headers.bearer()?.to_owned())).with_anonymous("POST", "/open");
        in_each_form!(handlers.raft.clone(), raft => match (form, has_login) {
            (Form::Axum, true) => tokio::spawn(raft.with_login(login).serve_axum(router)),
            (Form::Axum, false) => tokio::spawn(raft.with_public_routes("/open").serve_axum(router)),
            (_, true) => tokio::spawn(raft.with_login(login).with_open_routes(open).serve(private)),
            (_, false) => {
                let all = move |app: &mut web::ServiceConfig| private(app.configure(&open));
                tokio::spawn(raft.with_public_routes("/open").serve(all))
            }
        });
        eventually(|| (exchange(connect(&address), "GET /readyz", &[], "").status == 200).then_some(()));
        Node { form, handlers, address, _directory: directory }
    }

    /// Returns the output, or the status and the kind of the error. An empty user or key is omitted.
    fn post(&self, path: &str, user: &str, key: &str, body: &str) -> String {
        let headers = [(user, "authorization: Bearer"), (key, "idempotency-key:")];
        let headers = headers.iter().filter(|it| !it.0.is_empty()).map(|it| format!("{} {}", it.1, it.0));
        let headers = Vec::from_iter(headers.chain(["content-type: application/json".to_owned()]));
        let headers = Vec::from_iter(headers.iter().map(String::as_str));
        let response = exchange(connect(&self.address), &format!("POST {path}"), &headers, body);
        match response.status {
            200 => response.body,
            status => format!("{status} {}", response.json()["error"].as_str().unwrap()),
        }
    }

    /// Each request has a path, a user, a key, a body and the expected response.
    async fn check_and_stop(self, requests: &[[&str; 5]]) {
        for (row, [path, user, key, body, expected]) in requests.iter().enumerate() {
            assert_eq!(self.post(path, user, key, body), *expected, "{:?}, row {row}", self.form);
        }
        self.handlers.raft.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_applies_no_plain_write_twice_and_gets_no_other_output() {
    // The handler, the number of its disturbed attempt, the response to each attempt, and the balance.
    let cases = [
        ("once", None, ["1"; 3], 1),
        ("twice", Some(0), [INTERRUPTED, "1 11", "1 11"], 11),
        ("loop", Some(0), [INTERRUPTED, "1 2 3 4", "1 2 3 4"], 4),
        ("create", Some(0), [INTERRUPTED, REUSED, REUSED], 0),
        ("concurrent", Some(1), ["1 11", REUSED, "1 11"], 11),
        ("retryable", None, ["1"; 3], 1),
        ("take", None, ["job 2"; 3], 5),
        ("spawned", None, ["1"; 3], 1),
        ("unkeyed", None, ["1", "2", "3"], 3),
    ];
    for form in FORMS {
        let node = Node::start(form, true).await;
        for (name, disturbed, expected, balance) in cases {
            let responses = [0, 1, 2].map(|attempt| {
                node.handlers.is_disturbed.store(disturbed == Some(attempt), Ordering::Relaxed);
                node.post("/plain", "ada", name, name)
            });
            assert_eq!(responses, expected, "{form:?} {name}");
            assert_eq!(node.handlers.raft.balance(name).await.unwrap(), Some(balance), "{form:?} {name}");
        }
        node.handlers.raft.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_write_uses_the_keys_of_its_user() {
    let requests = [
        ["/plain", "ada", "a", "tea", "1"],
        ["/plain", "ben", "a", "tea", "2"],
        ["/plain", "ada", "a", "tea", "1"],
        ["/plain", "ben", "a", "tea", "2"],
        ["/plain", "ada", "a", "coffee", REUSED],
        ["/plain?gift", "ada", "a", "tea", REUSED],
        ["/plain", "ada", "\"a", "tea", INVALID],
        ["/open", "", "b", "tea", INVALID],
        ["/open", "ada", "b", "tea", INVALID],
        ["/open", "", "", "tea", "3"],
        ["/extracts", "ada", "a", "tea", "4"],
        ["/extracts", "ada", "a", "tea", "4"],
        ["/extracts", "ada", "c", "spawned", "1"],
        ["/extracts", "ada", "c", "spawned", "1"],
        ["/optional", "ada", "", "tea", "5 15"],
        ["/optional", "ada", "", "tea", "16 26"],
        ["/optional", "ada", "d", "tea", "27 37"],
        ["/optional", "ada", "d", "tea", "27 37"],
        ["/optional", "ada", "\"d", "tea", INVALID],
    ];
    for form in FORMS {
        Node::start(form, true).await.check_and_stop(&requests).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_once_follows_the_plain_write_of_a_middleware() {
    let request = ["/audited", "ada", "a", r#"{"account":"tea","count":1}"#, "10 1"];
    Node::start(Form::Memory, true).await.check_and_stop(&[request; 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn trusted_callers_share_their_keys_and_public_ones_have_none() {
    let requests = [
        ["/plain", "", "a", "tea", "1"],
        ["/plain", "", "a", "tea", "1"],
        ["/open", "", "a", "tea", INVALID],
        ["/open", "", "", "tea", "2"],
    ];
    for form in [Form::Memory, Form::Axum] {
        Node::start(form, false).await.check_and_stop(&requests).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_once_gives_the_first_output_only_to_the_same_caller_with_the_same_value() {
    let (order, other) = (r#"{"account":"tea","count":1}"#, r#"{"account":"tea","count":2}"#);
    let respelled = r#"{ "count": 1.0, "account": "t\u0065a" }"#;
    let requests = [
        ["/own", "ada", "a", order, "1"],
        ["/own", "ada", "a", respelled, "1"],
        ["/own", "ada", "a", other, REUSED],
        ["/own", "ben", "a", order, "2"],
        // The shared scope is also the id of ben.
        ["/shared", "ada", "b", order, "3"],
        ["/shared", "cy", "b", order, REUSED],
        ["/shared", "cy", "b", respelled, REUSED],
        ["/shared", "ben", "b", order, REUSED],
        ["/shared", "ada", "b", order, "3"],
        ["/shared", "ada", "b", respelled, "3"],
        ["/shared", "ben", "c", order, "4"],
        ["/shared", "ada", "c", order, REUSED],
        ["/shared", "cy", "d", order, "5"],
    ];
    for form in FORMS {
        Node::start(form, true).await.check_and_stop(&requests).await;
    }
}
