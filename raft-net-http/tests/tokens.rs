//! Callers with tokens, without TLS.

use std::fs;

use actix_web::{
    App, HttpResponse,
    guard::Host,
    http::header::WWW_AUTHENTICATE,
    middleware::NormalizePath,
    test::{TestRequest, call_service, init_service, read_body},
    web,
};
use raft_actor_client::{
    CallerRole,
    tokens::{self, create},
};
use raft_net_http::{
    RequestGuard, Tokens,
    guard::{for_everyone, for_viewers},
};

use crate::support::encodings;

#[actix_web::test]
async fn each_caller_needs_a_token_with_the_right_role() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens");
    let [viewer, client, operator] =
        [CallerRole::Viewer, CallerRole::Client, CallerRole::Operator].map(|role| create(role).unwrap());
    fs::write(&file, [&*viewer.1, &*client.1, &*operator.1].join("\n")).unwrap();
    let tokens = Tokens::load(&file).unwrap();

    let guard = RequestGuard::new(["db1.example.org:7001"], "address").with_tokens(tokens.clone());
    let answer = || web::to(HttpResponse::Ok);
    // The guards of single routes do not need the tokens.
    let control = web::resource("/raft/v1/leader").wrap(RequestGuard::local().for_operators());
    let app = App::new().wrap(guard).service(control.route(answer())).default_service(answer());
    let app = init_service(app).await;
    let status = async |method: &str, path: &str, token: Option<&str>| {
        // This caller is on another machine.
        let request = TestRequest::with_uri(path).method(method.parse().unwrap());
        let request =
            request.peer_addr("10.0.0.9:5".parse().unwrap()).insert_header(("host", "10.0.0.1:7001"));
        let request = match token {
            Some(token) => request.insert_header(("authorization", format!("bearer {token}"))),
            None => request,
        };
        let answer = call_service(&app, request.to_request()).await;
        let status = answer.status().as_u16();
        assert_eq!(status == 401, answer.headers().contains_key(WWW_AUTHENTICATE));
        status
    };

    let callers = [None, Some(&*viewer.0), Some(&*client.0), Some(&*operator.0)];
    let expected = [
        ("GET", "/readyz", [200, 200, 200, 200]),
        ("GET", "/raft/v1/cluster", [401, 200, 200, 200]),
        ("POST", "/jobs", [401, 403, 200, 200]),
        ("POST", "/raft/v1/leader", [401, 403, 403, 200]),
    ];
    for (method, path, statuses) in expected {
        for (caller, expected) in callers.iter().zip(statuses) {
            assert_eq!(status(method, path, *caller).await, expected, "{method} {path} {caller:?}");
        }
    }
    assert_eq!(status("POST", "/jobs", Some("unknown")).await, 401);

    assert!(!tokens.reload().unwrap(), "the file has not changed");
    fs::write(&file, &client.1[..40]).unwrap();
    let error = tokens.reload().unwrap_err().to_string();
    assert!(error.contains("tokens: line 1 is not valid"), "{error}");
    assert_eq!(status("POST", "/jobs", Some(&client.0)).await, 200, "the old tokens stay valid");
    fs::write(&file, &viewer.1).unwrap();
    assert!(tokens.reload().unwrap());
    assert_eq!(status("POST", "/jobs", Some(&client.0)).await, 401);
    assert_eq!(status("GET", "/raft/v1/cluster", Some(&viewer.0)).await, 200);
    fs::write(&file, "").unwrap();
    assert!(tokens.reload().unwrap());
    assert_eq!(
        status("GET", "/raft/v1/cluster", Some(&viewer.0)).await,
        401,
        "the last token is revoked, too"
    );
}

/// Sends a request to an application with a wildcard route, and returns the status and the body.
async fn send(tokens: &Tokens, request: &str, token: Option<&str>) -> (u16, String) {
    let text = |path: &'static str| web::resource(path).to(move || async move { path });
    let app = App::new()
        .wrap(RequestGuard::local().with_tokens(tokens.clone()))
        .service(text("/raft/keys.txt"))
        .service(for_everyone(text("/logo.svg")))
        .service(for_viewers(text("/health")))
        .service(RequestGuard::local().operator_route(text("/reset")))
        .service(text("/{all:.*}"));
    let (method, path) = request.split_once(' ').unwrap();
    let mut request = TestRequest::with_uri(path).method(method.parse().unwrap());
    if let Some(token) = token {
        request = request.insert_header(("authorization", format!("Bearer {token}")));
    }
    let response = call_service(&init_service(app).await, request.to_request()).await;
    (response.status().as_u16(), String::from_utf8(read_body(response).await.into()).unwrap())
}

#[actix_web::test]
async fn only_a_route_that_declares_it_is_public_and_a_refusal_names_the_role_of_the_route() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let [viewer, client, operator] =
        [CallerRole::Viewer, CallerRole::Client, CallerRole::Operator].map(|role| create(role).unwrap());
    fs::write(&file, [&*viewer.1, &*client.1, &*operator.1].join("\n")).unwrap();
    let tokens = Tokens::load(&file).unwrap();
    let callers = [None, Some(&*viewer.0), Some(&*client.0), Some(&*operator.0)];
    let roles = ["", "viewer", "client", "operator"];
    for (request, needed) in [
        ("GET /logo.svg", 0),
        ("POST /logo.svg", 2),
        ("GET /raft/keys.txt", 1),
        ("GET /raft/page.js", 1),
        ("GET /raft/", 1),
        ("GET /raft", 2),
        ("GET /health", 1),
        ("POST /health", 2),
        ("GET /health/more", 2),
        ("POST /reset", 3),
        ("POST /r%65set", 3),
        ("POST /raft/v1/leader", 3),
        ("GET /raft/v1/backup", 3),
    ] {
        for (role, token) in callers.into_iter().enumerate() {
            let (status, body) = send(&tokens, request, token).await;
            assert_eq!(status == 200, role >= needed, "{request} as {role}: {body}");
            assert!(status == 200 || body.contains(&format!("needs the role {},", roles[needed])), "{body}");
        }
    }
    for request in ["GET /raft/v1/link", "POST /raft/v1/request"] {
        assert_eq!(send(&tokens, request, None).await, (404, String::new()));
    }
}

#[actix_web::test]
async fn a_lower_role_that_a_guard_or_middleware_leads_to_a_private_route_gets_a_refusal() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let [viewer, client] = [CallerRole::Viewer, CallerRole::Client].map(|role| create(role).unwrap());
    fs::write(&file, [&*viewer.1, &*client.1].join("\n")).unwrap();
    let pages = || web::resource("/{page:.*}").get(async || "page");
    let report = |path| web::resource(path).get(async || "report");
    let api = web::scope("/api").service(report("/report")).service(for_viewers(pages()));
    let app = App::new()
        .wrap(RequestGuard::local().with_tokens(Tokens::load(&file).unwrap()))
        .service(web::scope("/site").guard(Host("www.example")).service(for_everyone(pages())))
        .service(report("/site/report"))
        .service(api.wrap(NormalizePath::trim()));
    let app = init_service(app).await;
    for (host, path, token, status, text) in [
        ("www.example", "/site/report", None, 200, "page"),
        ("localhost", "/site/report", None, 401, "needs the role client"),
        ("localhost", "/site/report", Some(&client.0), 200, "report"),
        ("localhost", "/api/other/", Some(&viewer.0), 200, "page"),
        ("localhost", "/api/report/", Some(&viewer.0), 403, "needs the role client"),
        ("localhost", "/api/report/", Some(&client.0), 200, "report"),
    ] {
        let mut request = TestRequest::with_uri(path).insert_header(("host", host));
        if let Some(token) = token {
            request = request.insert_header(("authorization", format!("Bearer {token}")));
        }
        let response = call_service(&app, request.to_request()).await;
        assert_eq!(response.status().as_u16(), status, "{host}{path}");
        let body = String::from_utf8(read_body(response).await.into()).unwrap();
        assert!(body.contains(text), "{host}{path}: {body}");
    }
}

#[actix_web::test]
async fn token_files_can_have_any_encoding() {
    let (file, (token, line)) =
        (tempfile::NamedTempFile::new().unwrap(), create(CallerRole::Client).unwrap());
    let lists = encodings().map(|encode| encode(&format!("# Zoë 上 海\n{line} # a\n")));
    for list in lists.into_iter().chain([[b"# Zo\xeb\n", line.as_bytes()].concat()]) {
        fs::write(&file, list).unwrap();
        assert_eq!(send(&Tokens::load(&file).unwrap(), "GET /a", Some(&token)).await.0, 200);
    }
    for encode in encodings() {
        fs::write(&file, encode(&format!("{token}\n"))).unwrap();
        assert_eq!(tokens::read(file.path()).unwrap(), token);
    }
}

#[actix_web::test]
async fn without_a_readable_file_no_token_is_valid_until_it_returns() {
    let directory = tempfile::tempdir().unwrap();
    let (file, (token, line)) = (directory.path().join("tokens"), create(CallerRole::Client).unwrap());
    fs::write(&file, &line).unwrap();
    let tokens = Tokens::load(&file).unwrap();
    let statuses =
        async || [send(&tokens, "GET /a", Some(&token)).await.0, send(&tokens, "GET /a", None).await.0];
    fs::remove_file(&file).unwrap();
    assert!(tokens.reload().unwrap_err().reason.contains("no token is valid"));
    assert_eq!(statuses().await, [401, 401]);
    fs::create_dir(&file).unwrap();
    tokens.reload().unwrap_err();
    assert_eq!(statuses().await, [401, 401]);
    fs::remove_dir(&file).unwrap();
    fs::write(&file, format!("clinet abc\n{line}\n")).unwrap();
    assert!(tokens.reload().unwrap_err().reason.starts_with("line 1 is not valid"));
    assert_eq!(statuses().await, [200, 401]);
    fs::write(&file, format!("{}\n", &line[..40])).unwrap();
    tokens.reload().unwrap_err();
    assert_eq!(statuses().await, [401, 401], "a complete line with a wrong hash is no torn write");
}
