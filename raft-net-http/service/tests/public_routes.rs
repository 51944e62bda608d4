//! Routes that check their own callers, next to those of the framework.

use std::{
    convert::Infallible,
    env, fs,
    io::{Read, Write},
    net::TcpStream,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    process::{Command, ExitCode, Stdio},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use raft_harness::process::Process;
use raft_service::{
    Service, ShardedService,
    actix_web::{
        self, HttpMessage, HttpRequest, HttpResponse,
        dev::Service as _,
        error::ErrorUnauthorized,
        middleware::{DefaultHeaders, NormalizePath},
    },
    axum::{self, Router, body::Body, http::HeaderMap},
    raft_actor::{ClusterId, NodeId},
    raft_actor_client::{
        CallerRole,
        certificates::{self, Certificates},
        tokens,
    },
    raft_net_http::RequestGuard,
    web,
};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tokio::{sync::watch, time::timeout};

use crate::support::{
    Counters, FRAMEWORKS, Framework, Response, Single, TIMEOUT, connect, eventually, exchange, head,
    read_until, receive, settings,
};

/// The headers of a page from another site, whose user has logged in to the application.
const BROWSER: &str =
    "host: api.example.com\r\norigin: https://app.example.com\r\nauthorization: Bearer  Own.token=\r\n";

/// What the application responds to that browser.
const ECHO: (u16, &str) = (200, "Bearer  Own.token=");

fn browse(mut stream: impl Read + Write, request: &str) -> Response {
    let request = format!("{request} HTTP/1.1\r\n{BROWSER}connection: close\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    receive(stream)
}

/// Responds to every path with the header `authorization`, behind middleware.
fn echo_routes(app: &mut web::ServiceConfig) {
    let echo = async |request: HttpRequest| {
        request.headers().get("authorization").map(|it| it.as_bytes().to_vec()).unwrap_or_default()
    };
    let cors = DefaultHeaders::new().add(("access-control-allow-origin", "*"));
    app.service(web::scope("").wrap(NormalizePath::trim()).wrap(cors).route("/{all:.*}", web::to(echo)));
}

fn echo_router() -> Router {
    let echo = async |headers: HeaderMap| {
        headers.get("authorization").map(|it| it.as_bytes().to_vec()).unwrap_or_default()
    };
    let cors = async |response: axum::response::Response| ([("access-control-allow-origin", "*")], response);
    Router::new().fallback(echo).layer(axum::middleware::map_response(cors))
}

fn serve_echo(framework: Framework, raft: Service<Counters>) {
    match framework {
        Framework::Actix => tokio::spawn(raft.serve(echo_routes)),
        Framework::Axum => tokio::spawn(raft.serve_axum(echo_router())),
    };
}

/// Returns the path of a file with one token, and the header with that token.
pub(crate) fn token_file(directory: &Path, role: CallerRole) -> (String, String) {
    let (file, (token, line)) = (directory.join("tokens"), tokens::create(role).unwrap());
    fs::write(&file, line).unwrap();
    (file.display().to_string(), format!("authorization: bearer {token}"))
}

/// Returns the directory of node 1.
pub(crate) fn create_certificates(directory: &Path) -> String {
    let nodes = [(NodeId(1), vec!["localhost".to_owned()])].into();
    certificates::create(directory, ClusterId(1), &nodes).unwrap();
    directory.join("node-1").display().to_string()
}

/// Connects with TLS, and without a client certificate.
pub(crate) fn connect_anonymously(address: &str, certs: &Path) -> impl Read + Write + use<> {
    let config = ClientConfig::builder_with_provider(Certificates::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(Certificates::read(&certs.join("client")).unwrap().roots().unwrap())
        .with_no_client_auth();
    let connection = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    StreamOwned::new(connection, connect(address))
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_paths_below_a_public_prefix_are_open_to_other_sites() {
    for framework in FRAMEWORKS {
        let node = Single::start(&[]).await;
        serve_echo(framework, node.raft.clone().with_public_routes("/api").with_public_routes("/v2/open/"));
        for request in [
            "POST /api",
            "OPTIONS /api/add",
            "GET /api/?q=/raft/",
            "DELETE /api//%41",
            "GET /v2/open",
            "GET http://api.example.com/api/add",
        ] {
            let response = browse(connect(&node.address), request);
            assert_eq!(response.parts(), ECHO, "{framework:?} {request}");
            assert!(response.head.contains("access-control-allow-origin: *"), "{response:?}");
        }
        for path in
            ["/", "/apis", "/API", "/v2", "//api", "/%61pi", "/api%2Fadd", "/api/../own", "/api/%2e%2E/own"]
        {
            let response = browse(connect(&node.address), &format!("POST {path}"));
            assert_eq!(response.status, 403, "{framework:?} {path}");
        }
        let refused = node.send("POST /own", &["origin: https://app.example.com"], "");
        assert!(refused.status == 403 && refused.body.contains("with_public_routes"), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_spelling_of_a_path_opens_a_route_of_the_framework() {
    for framework in FRAMEWORKS {
        let node = Single::start(&[]).await;
        serve_echo(framework, node.raft.clone().with_public_routes("/"));
        for request in [
            "POST /raft/v1/write",
            "POST /%72aft/v1/write",
            "POST /raft/v1/%6dembers",
            "POST http://localhost/raft/v1/write",
            "POST /own/../raft/v1/write",
            "GET /raft",
            "GET /raft/",
            "GET /raft/other",
            "GET /metric%73",
            "GET /livez",
            "GET /readyz?a",
        ] {
            assert_eq!(browse(connect(&node.address), request).status, 403, "{framework:?} {request}");
        }
        // Only the application gets these, even though its middleware turns some into reserved paths.
        for path in ["/", "//raft/v1/write", "/raft%2Fv1/write", "/%2572aft/v1/write", "/metrics/", "/rafts"]
        {
            let response = browse(connect(&node.address), &format!("POST {path}"));
            assert_eq!(response.parts(), ECHO, "{framework:?} {path}");
        }
        let link = browse(connect(&node.address), "GET /raft/v1/link");
        assert!(link.status >= 400, "{link:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_tls_and_tokens_only_the_public_routes_need_no_credentials() {
    let directory = tempfile::tempdir().unwrap();
    let certs = create_certificates(directory.path());
    let (tokens, _) = token_file(directory.path(), CallerRole::Client);
    for framework in FRAMEWORKS {
        let peers = crate::ports::reserve().to_string();
        let node = Single::start(&[("certs", &certs), ("tokens", &tokens), ("peer_address", &peers)]).await;
        serve_echo(framework, node.raft.clone().with_public_routes("/api"));
        let open = |address: &str| connect_anonymously(address, directory.path());
        assert_eq!(browse(open(&node.address), "POST /api/add").parts(), ECHO, "{framework:?}");
        for request in ["POST /own", "POST /raft/v1/write", "GET /metrics", "POST /raft/v1/members"] {
            assert_eq!(exchange(open(&node.address), request, &[], "").status, 401, "{request}");
        }
        assert_eq!(exchange(open(&peers), "POST /api/add", &[], "").status, 401);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_own_client_api_and_a_guarded_route_stay_protected_below_a_public_prefix() {
    let directory = tempfile::tempdir().unwrap();
    let (tokens, operator) = token_file(directory.path(), CallerRole::Operator);
    let peers = crate::ports::reserve().to_string();
    let node = Single::start(&[("tokens", &tokens), ("peer_address", &peers)]).await;
    let raft = node.raft.clone().with_public_routes("/").with_client_api(|app| {
        app.route("/v3/{key}", web::post().to(async || "own API")).default_service(web::to(async || "own"));
    });
    tokio::spawn(raft.serve(|app| {
        app.service(RequestGuard::local().operator_route(web::resource("/reset").to(async || "reset")))
            .route("/open", web::to(async || "open"));
    }));
    for (request, body) in [("POST /v3/a", "own API"), ("POST /v%33/a", "own API"), ("POST /reset", "reset")]
    {
        assert_eq!(node.send(request, &[], "").status, 401, "{request}");
        assert_eq!(node.send(request, &[&operator], "").parts(), (200, body));
    }
    assert_eq!(node.send("POST /open", &[], "").parts(), (200, "open"));
    assert_eq!(node.send("POST /other", &[], "").status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn beside_an_own_client_api_only_middleware_of_a_scope_misses_the_pattern_of_a_public_route() {
    let node = Single::start(&[]).await;
    tokio::spawn(node.raft.clone().with_public_routes("/api").with_client_api(|_| {}).serve(|app| {
        let seen = async |request: HttpRequest| request.extensions().get::<String>().unwrap().clone();
        let user = web::resource("/users/{name}").to(seen).wrap_fn(|request, service| {
            *request.extensions_mut().get_mut::<String>().unwrap() += &request.match_pattern().unwrap();
            service.call(request)
        });
        app.service(web::scope("/api").service(user).wrap_fn(|request, service| {
            request.extensions_mut().insert(format!("{} ", request.match_info().as_str()));
            service.call(request)
        }));
    }));
    assert_eq!(node.send("GET /api/%75sers/ada", &[], "").parts(), (200, "/api/users/ada /api/users/{name}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_visitors_of_a_public_api_leave_connections_for_operators() {
    const OPEN_FILES_MAX: usize = 256;
    if let Ok(task) = env::var("CROWDED_TASK") {
        let (data, address): (&Path, &str) = serde_json::from_str(&task).unwrap();
        let builder = Service::builder(Counters::default()).settings(settings(data, &[("address", address)]));
        _ = builder.start().await.unwrap().with_public_routes("/api").serve(echo_routes).await;
        return;
    }
    let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
    let mut command = Command::new("sh");
    command.args(["-c", &format!(r#"ulimit -n {OPEN_FILES_MAX} && exec "$0" "$@""#)]);
    command.arg(env::current_exe().unwrap());
    command.args(["--exact", "public_routes::idle_visitors_of_a_public_api_leave_connections_for_operators"]);
    command.env("CROWDED_TASK", serde_json::to_string(&(directory.path(), &address)).unwrap());
    let _node = Process::spawn(command.stdout(Stdio::null())).unwrap();
    // A browser asks for the icon by itself, and keeps the connection although the request is rejected.
    let visit = |number: usize| {
        let (mut stream, path) = (connect(&address), ["/api", "/favicon.ico", "/livez"][number % 3]);
        stream.write_all(format!("GET {path} HTTP/1.1\r\n{BROWSER}\r\n").as_bytes()).unwrap();
        read_until(&mut stream, "\r\n\r\n");
        stream
    };
    let _visitors: Vec<TcpStream> = (0..OPEN_FILES_MAX / 4 * 3).map(visit).collect();
    assert_eq!(browse(connect(&address), "GET /api").status, 503);
    // The server needs a moment to release the last connections.
    eventually(|| (exchange(connect(&address), "GET /raft/", &[], "").status == 200).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_service_has_public_routes_and_an_own_client_api() {
    for framework in FRAMEWORKS {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(directory.path(), &[]);
        let address = settings.address.clone();
        let builder = ShardedService::<Counters>::builder().initial_groups(1).shards(4).settings(settings);
        let raft = builder.start().await.unwrap().with_public_routes("/").with_client_api(|app| {
            app.route(
                "/raft/own",
                web::post().to(async |raft: ShardedService<Counters>| format!("{raft:?}")),
            );
        });
        let serving = match framework {
            Framework::Actix => tokio::spawn(raft.clone().serve(echo_routes)),
            Framework::Axum => tokio::spawn(raft.clone().serve_axum(echo_router())),
        };
        assert_eq!(browse(connect(&address), "POST /add").parts(), ECHO, "{framework:?}");
        for request in ["POST /raft/own", "GET /raft/v1/shards"] {
            assert_eq!(browse(connect(&address), request).status, 403, "{request}");
        }
        let send = |request: &str| exchange(connect(&address), request, &[], "");
        assert_eq!(send("POST /raft/own").parts(), (200, "ShardedService(1)"));
        eventually(|| (send("GET /raft/v1/shards").status == 200).then_some(()));
        for request in ["POST /raft/v1/write", "POST /raft/v1/query", "POST /raft/v1/session"] {
            assert_eq!(send(request).status, 404, "{request}");
        }
        raft.groups().shutdown().await;
        assert_eq!(timeout(TIMEOUT, serving).await.unwrap().unwrap(), ExitCode::SUCCESS);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_must_be_a_plain_path_of_the_application() {
    let node = Single::start(&[]).await;
    let plain = ["", "api", "//", "/api//v1", "/{tenant}", "/api/*", "/a%20b", "/api/..", "/ä"];
    let reserved = ["/raft", "/raft/", "/raft/own", "/metrics", "/readyz/"];
    for (prefixes, cause) in [(&plain[..], "not a plain path"), (&reserved, "belongs to the framework")] {
        for prefix in prefixes {
            let panic = catch_unwind(AssertUnwindSafe(|| node.raft.clone().with_public_routes(prefix)));
            let message = panic.unwrap_err().downcast::<String>().unwrap();
            assert!(message.contains(cause) && message.contains(prefix), "{message}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_for_bodies_apply_to_public_routes() {
    for framework in FRAMEWORKS {
        let node = Single::start(&[("body_bytes_max", "100")]).await;
        tokio::spawn(framework.serve(node.raft.clone().with_public_routes("/")));
        let send = |bytes: usize| node.send("POST /add", &["origin: https://a.example"], &"a".repeat(bytes));
        assert_eq!([send(100).status, send(101).status], [200, 413], "{framework:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_of_middleware_closes_a_connection_whose_body_never_ends() {
    let node = Single::start(&[]).await;
    tokio::spawn(node.raft.clone().with_public_routes("/").serve(|app| {
        app.service(web::scope("/api").wrap_fn(|_, _| async {
            Err::<actix_web::dev::ServiceResponse, _>(ErrorUnauthorized("log in"))
        }));
    }));
    let mut stream = connect(&node.address);
    stream
        .write_all(b"POST /api HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n")
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the server closes the connection");
    assert!(response.starts_with("HTTP/1.1 401") && response.ends_with("log in"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_stream_outlasts_every_timeout_but_ends_with_the_node() {
    let (sender, numbers) = watch::channel(0);
    let events = move || {
        let next = |mut numbers: watch::Receiver<u32>| async move {
            numbers.changed().await.ok()?;
            let number = *numbers.borrow_and_update();
            Some((number, numbers))
        };
        let numbers = stream::iter([0]).chain(stream::unfold(numbers.clone(), next));
        numbers.map(|number| Ok::<_, Infallible>(web::Bytes::from(format!("data: {number}\n\n"))))
    };
    let flags = [("idle_timeout_ms", "100"), ("request_timeout_ms", "1s"), ("shutdown_timeout_ms", "1h")];
    let (mut nodes, mut streams): (Vec<_>, Vec<TcpStream>) = (Vec::new(), Vec::new());
    for framework in FRAMEWORKS {
        let (node, events) = (Single::start(&flags).await, events.clone());
        let raft = node.raft.clone().with_public_routes("/");
        let serving = match framework {
            Framework::Actix => tokio::spawn(raft.serve(move |app| {
                let events = events.clone();
                let respond =
                    move || HttpResponse::Ok().content_type("text/event-stream").streaming(events());
                app.default_service(web::to(move || std::future::ready(respond())));
            })),
            Framework::Axum => {
                let respond = move || ([("content-type", "text/event-stream")], Body::from_stream(events()));
                tokio::spawn(raft.serve_axum(Router::new().fallback(move || std::future::ready(respond()))))
            }
        };
        for request in [head("GET /", &[]), head("POST /", &["content-length: 2"]) + "{}"] {
            let mut stream = connect(&node.address);
            stream.write_all(request.as_bytes()).unwrap();
            read_until(&mut stream, "data: 0\n\n");
            streams.push(stream);
        }
        nodes.push((node, serving));
    }
    // The timeout for a request body is the longest one, 10 s.
    tokio::time::sleep(Duration::from_secs(11)).await;
    sender.send_replace(1);
    for stream in &mut streams {
        read_until(stream, "data: 1\n\n\r\n");
    }
    for (node, serving) in nodes {
        node.raft.node().shutdown().await;
        assert_eq!(timeout(TIMEOUT, serving).await.unwrap().unwrap(), ExitCode::SUCCESS);
    }
    for stream in &mut streams {
        let mut rest = String::new();
        // The server may reset the connection.
        let _ = stream.read_to_string(&mut rest);
        assert_eq!(rest, "", "the last chunk must be missing");
    }
}
