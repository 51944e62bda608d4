//! A request fails after its handler has written.

use raft_service::{
    BatchStateMachine, Error, ErrorKind, Position, Service, StateMachine,
    actix_web::dev::{Service as _, ServiceResponse},
    axum::{Router, extract::State, routing},
    store::{self, AnyTable, Store, StoreResult, Transaction},
    web,
};
use serde::{Deserialize, Serialize};

use super::{post, serving};
use crate::support::settings;

/// Refuses the command `false`.
#[derive(PartialEq, Serialize, Deserialize)]
struct Gate(());

impl StateMachine for Gate {
    type Command = bool;
    type Output = Result<(), ()>;

    fn apply(&mut self, _: Position, is_open: bool) -> Result<(), ()> {
        is_open.then_some(()).ok_or(())
    }
}

/// Only `is_refusal` says what its outputs mean.
struct StoredGate;

impl Store for StoredGate {
    type Command = bool;
    type Output = bool;
    const TABLES: &[&dyn AnyTable] = &[];

    fn apply(_: &mut Transaction, _: Position, is_open: bool) -> StoreResult<bool> {
        Ok(is_open)
    }

    fn is_refusal(is_open: &bool) -> bool {
        !is_open
    }
}

/// `+` is a write that succeeds, `-` one that is refused, and `&` a spawned one. The last step is the error.
async fn run<S: 'static, M>(raft: Service<S, M>, steps: String) -> Result<String, Error>
where
    M: BatchStateMachine<Command = bool>,
{
    for step in steps.split(' ') {
        let spawned = raft.clone();
        match step {
            "+" | "-" => drop(raft.write(step == "+").await?),
            "&" => drop(tokio::spawn(async move { spawned.write(true).await }).await.unwrap()?),
            "409" => return Err(Error::new(ErrorKind::Conflict, "sold out")),
            "422" => return Err(Error::unprocessable("too late")),
            "503" => return Err(Error::new(ErrorKind::Unavailable, "not ready")),
            _ => {}
        }
    }
    Ok(String::new())
}

fn check(address: &str) {
    for (steps, done) in [
        ("503", "no"),
        ("422", "no"),
        ("- 409", "no"),
        ("- 422", "no"),
        ("- 503", "maybe"),
        ("+ 503", "maybe"),
        ("+ 409", "maybe"),
        ("& 409", "maybe"),
        ("+ - 409", "maybe"),
    ] {
        for headers in [&[][..], &[&*format!("idempotency-key: {steps}")]] {
            let response = post(address, "/", headers, steps);
            assert!(steps.ends_with(&response.status.to_string()), "{steps}: {response:?}");
            assert_eq!(response.json()["done"], done, "{steps}");
        }
    }
    assert_eq!(post(address, "/", &[], "422").json()["error"], "invalid");
}

async fn check_actix<S: 'static, M: BatchStateMachine<Command = bool>>(raft: Service<S, M>) {
    let routes = |app: &mut web::ServiceConfig| {
        let late = web::resource("/middleware").to(run::<S, M>).wrap_fn(|request, service| {
            let response = service.call(request);
            async {
                response
                    .await
                    .and(Err::<ServiceResponse, _>(Error::new(ErrorKind::Unavailable, "late").into()))
            }
        });
        app.route("/", web::post().to(run::<S, M>)).service(late);
    };
    serving(raft, routes, |address| {
        check(address);
        assert_eq!(
            ["", "+"].map(|it| post(address, "/middleware", &[], it).json()["done"].clone()),
            ["no", "maybe"]
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_error_denies_an_applied_write() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [first, second, third] = directories.each_ref().map(|it| settings(it.path(), &[]));
    check_actix(Service::builder(Gate(())).settings(first).start().await.unwrap()).await;
    check_actix(store::builder::<StoredGate>().settings(second).start().await.unwrap()).await;

    let raft = Service::builder(Gate(())).settings(third).start().await.unwrap();
    let handler = |State(raft): State<Service<Gate>>, steps: String| run(raft, steps);
    tokio::spawn(
        raft.clone().serve_axum(Router::new().route("/", routing::post(handler)).with_state(raft.clone())),
    );
    check(&raft.settings().address);
    raft.node().shutdown().await;
}
