//! Who reaches which route.

use std::{
    io::{Read, Write},
    process::ExitCode,
};

use raft_service::{Consistency, raft_actor_client::CallerRole};

use super::*;
use crate::{
    public_routes::{connect_anonymously, create_certificates, token_file},
    support::{Counters, Single, add, head, read_until, settings},
};

/// Each route for clients, with its body, and the status for a caller with a login.
const ROUTES: [(&str, &str, u16); 17] = [
    (WRITE, DEPOSIT, 200),
    ("POST /%72aft/v1/%77rite", DEPOSIT, 200),
    (QUERY, BALANCE, 200),
    ("POST /raft/v1/session", "{}", 403),
    ("GET /raft/v1/login", "", 200),
    ("GET /raft/v1/is-leader", "", 200),
    ("GET /raft/v1/openapi.json", "", 200),
    ("GET /me", "", 200),
    ("GET /nested/mine", "", 200),
    ("GET /api/rooms/mine", "", 200),
    ("POST /api/rooms/7", "", 200),
    ("GET /assets/../other", "", 200),
    ("GET /assets/%2e%2e/other", "", 200),
    ("GET /%61ssets/file", "", 200),
    ("POST /assets/file", "", 200),
    ("OPTIONS /other", "", 200),
    ("GET //raft/v1/status", "", 200),
];

#[tokio::test(flavor = "multi_thread")]
async fn every_route_for_clients_needs_the_login_and_keeps_users_apart() {
    for setup in FORMS.into_iter().flat_map(|form| FRAMEWORKS.map(|it| (form, it))) {
        let directory = tempfile::tempdir().unwrap();
        let (certs, data) = (directory.path().join("certs"), directory.path().join("data"));
        let (tokens, operator) = token_file(directory.path(), CallerRole::Operator);
        let settings = settings(&data, &[("certs", &create_certificates(&certs)), ("tokens", &tokens)]);
        let address = settings.address.clone();
        serve(setup, settings, login(Arc::default())).await.unwrap();
        let send = |request, headers: &[&str], body| {
            let headers = [&[JSON, "idempotency-key: 1"], headers].concat();
            let once = || exchange(connect_anonymously(&address, &certs), request, &headers, body);
            eventually(|| Some(once()).filter(|it| it.status != 503))
        };
        let count = (setup.0 == Form::Shards).then_some(("POST /raft/v1/shards/count", "", 200));
        for (request, body, status) in ROUTES.into_iter().chain(count) {
            for wrong in
                [&[][..], &["authorization: Bearer wrong"], &["authorization: Basic ada.1"], &[ADA, BOB]]
            {
                let refusal = send(request, wrong, body);
                assert_eq!(refusal.status, 401, "{setup:?} {request} {wrong:?}");
                assert!(refusal.head.contains("www-authenticate: Bearer") && refusal.json()["done"] == "no");
            }
            let is_for_roles = ["is-leader", "openapi.json", "count"].iter().any(|it| request.ends_with(it));
            assert_eq!(send(request, &[&operator], body).status, if is_for_roles { 200 } else { 401 });
            assert_eq!(send(request, &[ADA], body).status, status, "{setup:?} {request}");
        }
        assert_eq!(send("GET /me", &[BOB], "").body, "bob");
        assert_eq!([ADA, BOB].map(|user| send(QUERY, &[user], BALANCE).body), ["10\n", "0\n"]);
        // The id owns a key, whatever the token, and a retry can be spelled differently.
        assert_eq!(send(WRITE, &[BOB], r#"{"bank":"a","cents":3}"#).body, "3\n");
        assert_eq!(send(WRITE, &["cookie: a=b; token=ada.2"], r#"{"cents":10.0, "bank":"a"}"#).body, "10\n");
        assert_eq!(send(WRITE, &[ADA], r#"{"bank":"a","cents":3}"#).status, 422);

        for request in ["GET /api/rooms/7", "HEAD /api/rooms/7", "GET /assets/a/b.js", "GET /livez"] {
            assert_eq!(send(request, &[], "").status, 200, "{setup:?} {request}");
        }
        for request in ["POST /livez", "POST /%6detrics", "POST /raft/other", "POST /%72aft"] {
            assert_ne!(send(request, &[&operator], "").body, "fallback", "{setup:?} {request}");
        }
        assert_eq!(send("GET /health", &[], "").status == 200, matches!(setup.1, Framework::Actix));
        let own = [("GET /report", 200), ("POST /reset", 401)];
        let own = own.into_iter().filter(|_| matches!(setup.1, Framework::Actix));
        for (request, status) in own.chain([("GET /raft/v1/status", 401), ("GET /metrics", 401)]) {
            let request = if request.contains("status") && setup.0 == Form::Shards {
                "GET /raft/v1/groups"
            } else {
                request
            };
            let statuses = [&[][..], &[ADA], &[&operator]].map(|caller| send(request, caller, "").status);
            assert_eq!(statuses, [401, status, 200], "{setup:?} {request}");
        }
    }
}

#[test]
fn each_request_passes_its_conversion_and_none_gets_a_session() {
    for form in FORMS {
        let cluster = cluster(form, Framework::Actix, login(Arc::default()));
        let send = |request, headers: &[&str], body: &str| {
            call(&cluster.address(2), request, &[&[ADA], headers].concat(), body)
        };
        let (keyed, lines) = ([JSON, "idempotency-key: 1"], "content-type: application/x-ndjson");
        let as_bob = |request| format!(r#"{{"user":"bob","token":"","request":{request}}}"#);
        let in_session = format!(r#"{{"body":{DEPOSIT},"session":1,"sequence":1}}"#);
        for (request, headers, body, cause) in [
            (WRITE, &[JSON][..], DEPOSIT, "needs the header Idempotency-Key"),
            (WRITE, &[JSON, "raft-session: 1", "raft-sequence: 1"], DEPOSIT, "gets no session"),
            ("GET /me", &["raft-session: 1", "raft-sequence: 1"], "", "gets no session"),
            (WRITE, &[lines], &in_session, "send single requests"),
            (WRITE, &[lines, keyed[1]], &format!(r#"{{"body":{DEPOSIT}}}"#), "send single requests"),
            (WRITE, &keyed, r#"{"bank":"a","cents":0}"#, "deposit a cent"),
            (WRITE, &keyed, &as_bob(DEPOSIT), "cannot read the request"),
            (QUERY, &[JSON], &as_bob(BALANCE), "is unknown"),
            (QUERY, &[JSON], r#"{"bank":"broken"}"#, "panicked; see the logs"),
        ] {
            let refusal = send(request, headers, body).body;
            assert!(refusal.contains(cause) && !refusal.contains("secret"), "{form:?} {body}: {refusal}");
        }
        assert_eq!(send(WRITE, &keyed, DEPOSIT).body, "10\n");
        let items = ["a", "closed", "broken"].map(|bank| format!("{{\"body\":{{\"bank\":\"{bank}\"}}}}\n"));
        let results = send(QUERY, &[lines], &items.concat()).body;
        let parts = [r#""result":10"#, "that bank is closed", "panicked"];
        assert!(parts.iter().all(|it| results.contains(it)) && !results.contains("secret"), "{results}");

        let document = send("GET /raft/v1/openapi.json", &[], "");
        assert!(document.body.contains("cents") && !document.body.contains("\"user\""), "{}", document.body);
        assert_eq!(document.json()["paths"]["/raft/v1/write"]["post"]["parameters"][0]["required"], true);
        assert_eq!(document.json()["components"]["securitySchemes"]["token"]["scheme"], "bearer");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_conversion_opens_a_route_and_a_login_that_cannot_decide_gives_503() {
    let node = Single::start(&[("request_timeout_ms", "2s")]).await;
    let raft = node.raft.clone().with_login(login(Arc::default())).with_queries().with_client_routes();
    let raft = raft.with_open_routes(|app| _ = app.route("/api/rooms/{id}", web::get().to(me)));
    tokio::spawn(raft.with_command_check(|_, _| Ok(())).serve(|app| {
        app.route("/api/rooms/{id}", web::post().to(me))
            .route("/api/rooms/mine", web::get().to(async || "a secret"))
            .route(
                "/api/rooms/add",
                web::get().to(async |raft: Service<Counters>| raft.write(add("a", 1)).await.map(|_| "")),
            )
            .route("/text", web::get().to(async |user: Caller<String>| user.0));
    }));
    let command = r#"{"type":"Add","key":"a","amount":1}"#;
    for (request, body, status, cause) in [
        (WRITE, command, 403, "with_write_requests"),
        (QUERY, r#""a""#, 403, "with_query_requests"),
        ("GET /api/rooms/7", "", 401, "no login runs"),
        // These follow a private route with the open pattern, so the open route gets their requests.
        ("GET /api/rooms/mine", "", 401, "no login runs"),
        ("GET /api/rooms/add", "", 401, "no login runs"),
        ("GET /text", "", 501, "another type"),
    ] {
        let refusal = node.send(request, &[ADA, JSON, "idempotency-key: 1"], body);
        assert!(refusal.status == status && refusal.body.contains(cause), "{refusal:?}");
    }
    crate::sharded::until(async || node.raft.write(add("b", 1)).await.is_ok()).await;
    assert!(
        node.raft.read_with(Consistency::Local, |it| !it.0.contains_key("a")).await.unwrap(),
        "the hidden handler has not run"
    );
    for (token, cause) in [("down", "provider is down"), ("panic", "panicked"), ("hang", "more than 2s")] {
        let refusal = node.send("GET /text", &[&format!("authorization: Bearer {token}.1")], "");
        assert!(refusal.status == 503 && refusal.json()["done"] == "no", "{refusal:?}");
        assert!(refusal.body.contains(cause) && !refusal.body.contains("secret"), "{refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wildcard_at_the_root_opens_only_the_files_of_a_page() {
    for framework in FRAMEWORKS {
        let node = Single::start(&[]).await;
        let raft = node.raft.clone().with_login(login(Arc::default()).with_anonymous("GET", "/{*file}"));
        let open = |app: &mut web::ServiceConfig| _ = app.configure(open_routes).service(Files(""));
        match framework {
            Framework::Axum => tokio::spawn(raft.serve_axum(router())),
            Framework::Actix => tokio::spawn(raft.with_open_routes(open).serve(|app| {
                actix_routes(
                    app.service(Files("/nested"))
                        .service(web::scope("/inner").default_service(web::to(async || "inner"))),
                );
            })),
        };
        let status = |path| node.send(&format!("GET {path}"), &[], "").status;
        assert_eq!(
            ["/", "/app.js", "/a/b.css", "/assets/a/b.js", "/health"].map(status),
            [200; 5],
            "{framework:?}"
        );
        assert_eq!(
            ["/fail", "/nested/mine", "/nested/", "/nested/a/b"].map(status),
            [401; 4],
            "{framework:?}"
        );
        // In actix-web, the open service wins over a private default service.
        let inner = node.send("GET /inner/a", &[], "");
        assert!(inner.status == 401 || inner.parts() == (200, ""), "{framework:?} {inner:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_whose_parts_would_bypass_the_login_does_not_start() {
    type Raft = Service<Wallets>;
    let changes: [fn(Raft, Login) -> Raft; 6] = [
        |raft, login| raft.with_login(login).with_public_routes("/api"),
        |raft, login| raft.with_client_api(|_| {}).with_login(login),
        |raft, _| raft.with_write_requests(command_of),
        |raft, _| raft.with_query_requests(query_of).with_login(Login::new(async |_| Ok(String::new()))),
        |raft, login| raft.with_login(login).with_write_requests(command_of).with_openapi(),
        |raft, login| raft.with_login(login),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let directory = tempfile::tempdir().unwrap();
        let builder = Service::builder(Wallets::default()).settings(settings(directory.path(), &[]));
        // An anonymous pattern would be a second reason for the refusal.
        let login = Login::new(async |_| Ok(User { name: String::new(), token: String::new() }));
        let raft = change(builder.start().await.unwrap(), login);
        let serving = async {
            match number {
                5 => raft.serve_mounted(|_| pending::<Result<(), String>>()).await,
                _ => raft.serve(|_| {}).await,
            }
        };
        assert_eq!(tokio::time::timeout(crate::support::TIMEOUT, serving).await, Ok(ExitCode::FAILURE));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_login_also_guards_the_routes_beside_another_server() {
    let node = Single::start(&[]).await;
    let raft = node
        .raft
        .clone()
        .with_login(login(Arc::default()))
        .with_open_routes(open_routes)
        .with_query_requests(|user: User, ()| Ok(user.name));
    tokio::spawn(raft.serve_beside(|stop| futures_util::FutureExt::map(stop, Ok::<(), String>)));
    assert_eq!(node.send(QUERY, &[JSON], "null").status, 401);
    assert_eq!(node.send("GET /api/rooms/7", &[], "").parts(), (200, "room"));
    assert_eq!(call(&node.address, QUERY, &[JSON, ADA], "null").parts(), (200, "null\n"));
}

/// Takes a minute, because that is the promised interval.
#[test]
fn a_stream_ends_after_its_token() {
    let has_expired = Arc::new(AtomicBool::new(false));
    let clusters = FRAMEWORKS.map(|it| cluster(Form::Memory, it, login(has_expired.clone())));
    let open = |cluster: &Cluster<()>, token| {
        let mut stream = connect(&cluster.address(1));
        stream.write_all(head("GET /ticks", &[token]).as_bytes()).unwrap();
        read_until(&mut stream, "tick\n");
        stream
    };
    let streams = clusters.each_ref().map(|it| [open(it, ADA), open(it, "authorization: Bearer ada.0")]);
    has_expired.store(true, Ordering::Relaxed);
    for [mut valid, expired] in streams {
        // The limit is more than two minutes of ticks.
        let mut rest = String::new();
        let _ = expired.take(7000).read_to_string(&mut rest);
        assert!(rest.len() < 7000 && !rest.ends_with("0\r\n\r\n"), "the stream breaks off");
        valid.read_exact(&mut vec![0; rest.len() + 100]).unwrap();
    }
}
