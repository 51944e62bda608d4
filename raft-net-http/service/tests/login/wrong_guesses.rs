//! Routers in which a path looks open, but leads to a private handler.

use raft_service::{
    actix_web::{Route, guard::Host, middleware::NormalizePath},
    axum::{http::StatusCode, routing::get},
};

use super::{
    random_routers::{COOKIE, Folder, only_ada, start_with_tokens},
    *,
};

/// The statuses of the two handlers.
const PUBLIC: u16 = 200;
const PRIVATE: u16 = 202;

/// The statuses without and with the login.
const OPEN: [u16; 2] = [PUBLIC, PUBLIC];
const CLOSED: [u16; 2] = [401, PRIVATE];

enum App {
    /// The open routes, and the private ones.
    Actix(fn(&mut web::ServiceConfig), fn(&mut web::ServiceConfig)),
    Axum(Router),
}

/// `anonymous` is a method and a pattern, or empty.
async fn check(anonymous: &str, app: App, requests: &[(&str, [u16; 2])]) {
    let (node, ..) = start_with_tokens().await;
    let login = anonymous.split_once(' ').map_or_else(only_ada, |it| only_ada().with_anonymous(it.0, it.1));
    let raft = node.raft.clone().with_login(login);
    match app {
        App::Actix(open, private) => tokio::spawn(raft.with_open_routes(open).serve(private)),
        App::Axum(router) => tokio::spawn(raft.serve_axum(router)),
    };
    for (request, expected) in requests {
        let statuses = [&[][..], &[COOKIE]].map(|caller| node.send(request, caller, "").status);
        assert_eq!(statuses, *expected, "{request} with the anonymous route {anonymous:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_axum_a_pattern_opens_nothing_below_or_beside_it() {
    let (public, private) = (get(StatusCode::OK), get(StatusCode::ACCEPTED));
    let inner = Router::new().route("/", public.clone()).route("/report", private.clone());
    let docs = Router::new().nest_service("/docs", inner.clone());
    check("GET /docs", App::Axum(docs), &[("GET /docs", OPEN), ("GET /docs/report", CLOSED)]).await;

    let older = Router::new().route("/rooms/guests", private.clone());
    let api = Router::new().route("/rooms", public.clone()).fallback_service(older);
    let requests = [("GET /api/rooms", OPEN), ("GET /api/rooms/guests", CLOSED)];
    check("GET /api/rooms", App::Axum(Router::new().nest("/api", api)), &requests).await;

    for prefix in ["/admin", "/admin/"] {
        let pages = Router::new().route("/{page}", public.clone()).nest_service(prefix, inner.clone());
        let requests = [("GET /about", OPEN), ("GET /admin/report", CLOSED), ("GET /admin/", [401, PUBLIC])];
        check("GET /{page}", App::Axum(pages), &requests).await;
    }

    let files = Router::new().route("/", private).fallback_service(public);
    check("GET /{*file}", App::Axum(files), &[("GET /app.js", OPEN), ("GET /", CLOSED)]).await;
}

fn public() -> Route {
    web::to(HttpResponse::Ok)
}

fn private() -> Route {
    web::to(HttpResponse::Accepted)
}

fn pages() -> impl HttpServiceFactory {
    for_everyone(web::resource("/{page:.*}").route(public()))
}

#[tokio::test(flavor = "multi_thread")]
async fn in_actix_web_a_pattern_opens_nothing_below_or_beside_it() {
    let docs = App::Actix(|app| _ = app.service(Folder("/docs", public())), |_| {});
    check("GET /docs", docs, &[("GET /docs", OPEN), ("GET /docs/report", [401, PUBLIC])]).await;

    let rooms = App::Actix(
        |app| _ = app.route("/rooms/{id}", web::post().to(HttpResponse::Ok)),
        |app| {
            app.route("/rooms/{id}", web::get().to(HttpResponse::Accepted)).route("/rooms/gift", private());
        },
    );
    // actix-web names only the first private pattern of a path, so the open route gets the gift.
    let requests = [("POST /rooms/7", OPEN), ("GET /rooms/7", CLOSED), ("POST /rooms/gift", OPEN)];
    check("POST /rooms/{id}", rooms, &requests).await;

    let about = App::Actix(
        |app| _ = app.route("/about", web::get().to(HttpResponse::Ok)),
        |app| _ = app.default_service(private()),
    );
    let requests = [("GET /about", OPEN), ("HEAD /about", [405; 2]), ("GET /other", CLOSED)];
    check("GET /about", about, &requests).await;

    let misplaced = App::Actix(|_| {}, |app| _ = app.service(pages()));
    check("", misplaced, &[("GET /about", [401, PUBLIC])]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_actix_web_no_guard_or_middleware_leads_to_a_private_handler() {
    let trimmed = App::Actix(
        |app| _ = app.service(web::scope("").wrap(NormalizePath::trim()).service(pages())),
        |app| _ = app.service(web::scope("").wrap(NormalizePath::trim()).route("/report", private())),
    );
    check("", trimmed, &[("GET /report", CLOSED), ("GET /report/", OPEN), ("GET //report", OPEN)]).await;

    let jobs = App::Actix(
        |app| _ = app.route("/{all:.*}", public()),
        |app| _ = app.service(web::scope("/api").wrap(NormalizePath::trim()).route("/jobs", private())),
    );
    check("GET /{all:.*}", jobs, &[("GET /about", OPEN), ("POST /api/jobs/", CLOSED)]).await;

    let hosts = App::Actix(
        |app| _ = app.service(web::scope("").guard(Host("www.example")).service(pages())),
        |app| _ = app.route("/report", private()).default_service(private()),
    );
    check("", hosts, &[("GET /report", CLOSED), ("GET /about", [401; 2])]).await;

    let operators = App::Actix(
        |app| {
            let reset = RequestGuard::local().operator_route(web::resource("/{name}").route(private()));
            let scope = web::scope("").service(reset).route("/{all:.*}", public());
            app.service(scope.wrap(NormalizePath::trim()));
        },
        |_| {},
    );
    // Without its slash, the last path is one of the framework.
    let requests = [("POST /a/b", OPEN), ("POST /a/", [401; 2]), ("POST /metrics/", [401; 2])];
    check("POST /{all:.*}", operators, &requests).await;
}
