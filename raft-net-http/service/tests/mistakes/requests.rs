//! Handlers that misuse a key or a session.

use futures_util::FutureExt;
use raft_service::{
    Error, IdempotencyKey, Service, Session, StrictJson,
    axum::{Router, extract::State, routing},
    web,
};

use super::{await_notice, post, serving, status};
use crate::support::{Counters, Single, add};

type Raft = Service<Counters>;

fn open_session(address: &str) -> String {
    format!("raft-session: {}", post(address, "/raft/v1/session", &[], "{}").json()["session"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_header_in_an_option_fails_the_write() {
    async fn book(
        raft: Raft,
        key: Option<IdempotencyKey>,
        session: Option<Session>,
    ) -> Result<String, Error> {
        let total = match (key, session) {
            (Some(key), _) => raft.write_once(key, "ann", add("a", 1)).await,
            (None, Some(session)) => raft.write_in(session, add("a", 1)).await,
            (None, None) => raft.write(add("a", 1)).await,
        };
        Ok(total?.to_string())
    }
    let node = Single::start(&[]).await;
    serving(
        node.raft.clone(),
        |app| _ = app.route("/", web::post().to(book)),
        |address| {
            let long = format!("idempotency-key: {}", "k".repeat(300));
            for header in ["idempotency-key: müller", &long, "raft-sequence: 1"] {
                assert_eq!(post(address, "/", &[header], "").status, 400, "{header}");
            }
            let valid = ["idempotency-key: k"];
            assert_eq!([&[][..], &valid, &valid].map(|it| post(address, "/", it, "").body), ["1", "2", "2"]);
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_command_of_one_request_fails() {
    async fn keyed(raft: Raft, key: IdempotencyKey) -> Result<String, Error> {
        let (plain, key) = (key.clone(), key.for_content(&())?);
        let write = |user, account| raft.write_once(key.clone(), user, add(account, 1));
        assert_eq!([write("ann", "a").await?, write("ann", "a").await?, write("bob", "b").await?], [1; 3]);
        // The first command can still be applied after its handler has stopped waiting.
        drop(raft.write_once(plain.clone(), "cy", add("f", 1)).now_or_never());
        assert!(raft.write_once(plain, "cy", add("g", 1)).await.is_err());
        Ok(write("ann", "c").await?.to_string())
    }
    async fn numbered(raft: Raft, session: Session) -> Result<String, Error> {
        let both = tokio::join!(raft.write_in(session, add("d", 1)), raft.write_in(session, add("e", 1)));
        Ok((both.0? + both.1?).to_string())
    }
    let spawned = async |raft, session| tokio::spawn(numbered(raft, session)).await.unwrap();
    let routes = move |app: &mut web::ServiceConfig| {
        app.route("/keyed", web::post().to(keyed)).route("/numbered", web::post().to(numbered));
        app.route("/spawned", web::post().to(spawned));
    };
    let node = Single::start(&[]).await;
    serving(node.raft.clone().with_public_routes("/"), routes, |address| {
        let session = open_session(address);
        for (path, headers) in
            [("/keyed", &["idempotency-key: k"][..]), ("/numbered", &[&session, "raft-sequence: 1"])]
        {
            let response = post(address, path, headers, "");
            assert!(response.body.contains("a second command"), "{}", response.body);
            assert_eq!(response.json()["done"], "maybe");
        }
        await_notice(address, "write_is_repeated");
        await_notice(address, "sessions_are_shared");
        let refusal = post(address, "/numbered", &["idempotency-key: k"], "");
        assert!(refusal.status == 400 && refusal.body.contains("have no owner"), "{refusal:?}");
        assert_eq!(post(address, "/spawned", &["idempotency-key: k"], "").status, 400);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spawned_write_that_cannot_find_its_key_raises_a_notice() {
    async fn cloned(raft: Raft) -> Result<String, Error> {
        Ok(tokio::spawn(async move { raft.write(add("a", 1)).await }).await.unwrap()?.to_string())
    }
    async fn shared(raft: web::Data<Raft>) -> Result<String, Error> {
        Ok(tokio::spawn(async move { raft.write(add("b", 1)).await }).await.unwrap()?.to_string())
    }
    let node = Single::start(&[]).await;
    let data = web::Data::new(node.raft.clone());
    let routes = move |app: &mut web::ServiceConfig| {
        app.app_data(data.clone())
            .route("/cloned", web::post().to(cloned))
            .route("/shared", web::post().to(shared));
    };
    serving(node.raft.clone(), routes, |address| {
        assert_eq!([(); 2].map(|()| post(address, "/cloned", &["idempotency-key: k"], "").body), ["1"; 2]);
        assert_eq!(post(address, "/shared", &[], "").body, "1");
        assert!(!status(address).contains("key_is_ignored"));
        assert_eq!(post(address, "/shared", &["idempotency-key: l"], "").body, "2");
        await_notice(address, "key_is_ignored");
    })
    .await;
}

/// A date, a random id or a new field changes the command of a retry in the same way.
async fn write_random(raft: Raft, key: IdempotencyKey) -> Result<String, Error> {
    Ok(raft.write_once(key, "ann", add("a", fastrand::u64(1..1 << 50))).await?.to_string())
}

fn assert_recognizes_retries(address: &str, path: &str, body: &str) {
    let key = format!("idempotency-key: {path} {body}");
    let [first, retry, other] = [body, body, "7"].map(|body| post(address, path, &[&key], body));
    assert_eq!((retry.parts(), other.status), ((200, &*first.body), 422), "{path}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_has_the_same_body_or_the_same_command() {
    async fn plain(raft: Raft, key: IdempotencyKey, amount: StrictJson<u64>) -> Result<String, Error> {
        Ok(raft.write_once(key, "ann", add("b", amount.0)).await?.to_string())
    }
    let routes = |app: &mut web::ServiceConfig| {
        let content = |raft, key: IdempotencyKey, _: String| {
            write_random(raft, key.for_content(&fastrand::u64(..)).unwrap())
        };
        app.route("/after", web::post().to(|_: String, raft, key| write_random(raft, key)));
        app.route("/content", web::post().to(content)).route("/plain", web::post().to(plain));
    };
    let node = Single::start(&[]).await;
    serving(node.raft.clone(), routes, |address| {
        for (path, body) in [("/after", "1"), ("/after", ""), ("/content", "1")] {
            assert_recognizes_retries(address, path, body);
        }
        assert_eq!(
            ["5", " 5"].map(|body| post(address, "/plain", &["idempotency-key: k"], body).body),
            ["5"; 2]
        );
    })
    .await;

    let node = Single::start(&[]).await;
    let handler = |State(raft): State<Raft>, key: IdempotencyKey, _: String| write_random(raft, key);
    let router = Router::new().route("/", routing::post(handler)).with_state(node.raft.clone());
    tokio::spawn(node.raft.clone().serve_axum(router));
    assert_recognizes_retries(&node.address, "/", "1");
}
