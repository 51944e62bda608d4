//! Random routers in both frameworks, which get random methods and spellings of their paths.
//!
//! No handler may run for a caller that lacks its login or role. Each handler must run for all other callers
//! at its own path, with the host `localhost`, unless the router is ambiguous there. The routers add specific
//! patterns before general ones, so only these handlers are ambiguous:
//!
//! * In actix-web, a route that ends with a slash below `NormalizePath`.
//! * A fallback beside or below a wildcard route.
//! * A fallback below the second level, which axum drops unless each outer router has one too.

use std::{
    fs,
    future::{Ready, ready},
    io::Write,
    sync::mpsc::{self, Sender},
};

use fastrand::Rng;
use raft_service::{
    actix_web::{
        Route,
        guard::{self, Guard},
        middleware::{Condition, NormalizePath},
    },
    axum::{extract::Request, middleware::map_request},
    raft_actor_client::{CallerRole, tokens},
};
use tempfile::NamedTempFile;

use super::*;
use crate::support::{Single, receive};

const ROUTERS: u64 = 12;
const SPELLINGS: usize = 6;
const METHODS: [&str; 7] = ["GET", "GET", "POST", "POST", "HEAD", "DELETE", "OPTIONS"];
const WILDCARD: &str = "{*rest}";
/// Only actix-web has these. `{id}` also matches the digits.
const TAIL: &str = "{tail:.+}";
const DIGITS: &str = r"{number:\d{2}}";

/// As a bearer token, the login would be an unknown token of a role, whose refusal takes a second.
pub(super) const COOKIE: &str = "cookie: user=ada";

pub(super) fn only_ada() -> Login {
    Login::new(async |headers| match headers.cookie("user") {
        Some("ada") => Ok("ada".to_owned()),
        _ => Err(Error::new(ErrorKind::Unauthenticated, "log in")),
    })
}

/// Also returns the headers of a viewer, a client and an operator.
pub(super) async fn start_with_tokens() -> (Single, [String; 3], NamedTempFile) {
    let roles = [CallerRole::Viewer, CallerRole::Client, CallerRole::Operator];
    let (created, file) = (roles.map(|it| tokens::create(it).unwrap()), NamedTempFile::new().unwrap());
    fs::write(&file, created.each_ref().map(|(_, line)| &**line).join("\n")).unwrap();
    let peers = crate::ports::reserve().to_string();
    let node = Single::start(&[("tokens", file.path().to_str().unwrap()), ("peer_address", &peers)]).await;
    (node, created.map(|(token, _)| format!("authorization: Bearer {token}")), file)
}

/// Takes all paths below a prefix, like a file server.
pub(super) struct Folder(pub(super) &'static str, pub(super) Route);

impl HttpServiceFactory for Folder {
    fn register(self, app: &mut AppService) {
        app.register_service(ResourceDef::root_prefix(self.0.trim_end_matches('/')), None, self.1, None);
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Setup {
    ActixWithLogin,
    ActixWithTokens,
    AxumWithLogin,
}

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Who {
    Nobody,
    Viewer,
    User,
    Client,
    Operator,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Access {
    Private,
    Anonymous,
    Everyone,
    Viewers,
    Operators,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Route,
    Service,
    Fallback,
}

#[derive(Clone, Debug, PartialEq)]
struct Handler {
    kind: Kind,
    access: Access,
    method: &'static str,
    /// The prefix of its level, and its own pattern or prefix there.
    place: (String, &'static str),
    /// The whole pattern of a route, or one below the prefix of a service or a fallback.
    pattern: String,
    has_host: bool,
    is_ambiguous: bool,
}

impl Handler {
    /// Returns a path that no narrower pattern matches.
    fn path(&self) -> String {
        let values = [(WILDCARD, "7/8/9"), (TAIL, "7/8/9"), (DIGITS, "12"), ("{id}", "7"), ("{team}", "7")];
        values.iter().fold(self.pattern.clone(), |path, (parameter, value)| path.replace(parameter, value))
    }

    fn admits(&self, setup: Setup, all: &[Handler], (method, path, who): (&str, &str, Who)) -> bool {
        let is_checked = if setup == Setup::ActixWithTokens { who >= Who::Client } else { who == Who::User };
        let is_safe = !["POST", "DELETE"].contains(&method);
        match self.access {
            _ if setup == Setup::AxumWithLogin && self.kind != Kind::Route => {
                is_checked || all.iter().any(|it| it.opens(self, method, path))
            }
            Access::Private => is_checked,
            Access::Anonymous => true,
            Access::Everyone if is_safe => true,
            Access::Viewers if is_safe => who >= Who::Viewer,
            Access::Everyone | Access::Viewers => who >= Who::User,
            Access::Operators => who == Who::Operator,
        }
    }

    /// In a service or a fallback, a whole path opens itself, and a wildcard below the prefix its matches.
    fn opens(&self, service: &Handler, method: &str, path: &str) -> bool {
        let prefix = format!("{}{}/", service.place.0, service.place.1.trim_end_matches('/'));
        let is_below = |start: &str| start.starts_with(&prefix) && path.starts_with(start);
        self.access == Access::Anonymous
            && self.method == method.replace("HEAD", "GET")
            && (self.pattern == path || self.pattern.strip_suffix(WILDCARD).is_some_and(is_below))
    }

    fn recorder(&self, ran: &Sender<Handler>) -> impl Fn() -> Ready<&'static str> + Clone + use<> {
        let (handler, ran) = (self.clone(), ran.clone());
        move || ready(ran.send(handler.clone()).map(|()| "").unwrap())
    }

    fn mount(&self, app: &mut web::ServiceConfig, ran: &Sender<Handler>) {
        let route = || web::to(self.recorder(ran));
        let resource = web::resource(for_actix(self.place.1)).guard(host(self.has_host)).route(route());
        match (self.kind, self.access) {
            (Kind::Service, _) => app.service(Folder(self.place.1, route())),
            (Kind::Fallback, _) => app.default_service(route()),
            (_, Access::Everyone) => app.service(for_everyone(resource)),
            (_, Access::Viewers) => app.service(for_viewers(resource)),
            (_, Access::Operators) => app.service(RequestGuard::local().operator_route(resource)),
            _ => app.service(resource.guard(guard::Method(self.method.parse().unwrap()))),
        };
    }
}

fn for_actix(pattern: &str) -> String {
    pattern.replace(WILDCARD, "{rest:.*}")
}

fn host(is_on: bool) -> impl Guard {
    guard::fn_guard(move |request| !is_on || guard::Host("localhost").check(request))
}

/// The application, a scope or a nested router.
#[derive(Clone, Debug, Default)]
struct Level {
    own_prefix: &'static str,
    prefix: String,
    has_host: bool,
    rewrites: bool,
    /// These two also count the outer levels.
    is_rewritten: bool,
    has_wildcard: bool,
    children: Vec<Level>,
    handlers: Vec<Handler>,
}

impl Level {
    fn draw(random: &mut Rng, setup: Setup, outer: &Level, own_prefix: &'static str) -> Level {
        let [has_host, rewrites, has_wildcard] = [(); 3].map(|()| random.u8(..3) == 0);
        let mut level = Level {
            own_prefix,
            prefix: format!("{}{own_prefix}", outer.prefix),
            has_host,
            rewrites,
            is_rewritten: outer.is_rewritten || rewrites,
            has_wildcard: outer.has_wildcard || has_wildcard,
            ..Level::default()
        };
        level.draw_services(random, setup);
        // axum refuses a parameter beside a wildcard.
        let below_a = if random.bool() { "/a/{id}" } else { "/a/{*rest}" };
        for own in [r"/r/{number:\d{2}}", "/r/{id}", "/r/{team}/{id}", "/r/{tail:.+}"] {
            if setup != Setup::AxumWithLogin && random.bool() {
                level.draw_routes(random, setup, own);
            }
        }
        for own in ["/", "/a", "/a/", "/a/b", "/b", below_a, "/{id}/b", "/{id}"] {
            if random.bool() && !(has_wildcard && own.starts_with("/{")) {
                level.draw_routes(random, setup, own);
            }
        }
        if has_wildcard {
            level.draw_routes(random, setup, "/{*rest}");
        }
        let nested: &[&'static str] = match level.prefix.as_str() {
            "" => &["/n", "/m/{team}"],
            "/n" => &["/n"],
            _ => &[],
        };
        for own_prefix in nested {
            let child = random.bool().then(|| Level::draw(random, setup, &level, own_prefix));
            level.children.extend(child);
        }
        level
    }

    fn handler(&self, kind: Kind, access: Access, own: &'static str, pattern: String) -> Handler {
        let place = (self.prefix.clone(), own);
        Handler { kind, access, method: "GET", place, pattern, has_host: false, is_ambiguous: false }
    }

    fn draw_services(&mut self, random: &mut Rng, setup: Setup) {
        // No pattern with a parameter opens a part of a service.
        let can_open = setup != Setup::ActixWithTokens && !self.prefix.contains('{');
        let access = |is_open| if can_open && is_open { Access::Anonymous } else { Access::Private };
        for own in ["/s", "/t/"] {
            let start = own.trim_end_matches('/');
            let end = pick(random, &[&own[start.len()..], "/7", "/{*rest}"]);
            let pattern = format!("{}{start}{end}", self.prefix);
            let service = self.handler(Kind::Service, access(random.bool()), own, pattern);
            self.handlers.extend(random.bool().then_some(service));
        }
        // No pattern opens a default service of actix-web, and only a whole path opens a nested fallback.
        let is_open = setup == Setup::AxumWithLogin && !self.has_wildcard && random.bool();
        let end = if self.prefix.is_empty() && random.bool() { "/{*rest}" } else { "/7/8" };
        let mut fallback = self.handler(Kind::Fallback, access(is_open), "", format!("{}{end}", self.prefix));
        fallback.is_ambiguous = self.has_wildcard || self.prefix == "/n/n";
        self.handlers.extend(random.bool().then_some(fallback));
    }

    fn draw_routes(&mut self, random: &mut Rng, setup: Setup, own: &'static str) {
        use Access::{Anonymous, Everyone, Operators, Private, Viewers};
        let (for_get, for_post): (&[Access], &[Access]) = match setup {
            Setup::ActixWithLogin => {
                (&[Private, Private, Anonymous, Everyone, Viewers, Operators], &[Private, Anonymous])
            }
            Setup::ActixWithTokens => (&[Private, Private, Everyone, Viewers, Operators], &[Private]),
            Setup::AxumWithLogin => (&[Private, Anonymous], &[Private, Anonymous]),
        };
        let is_axum = setup == Setup::AxumWithLogin;
        let end = if is_axum && own == "/" && !self.prefix.is_empty() { "" } else { own };
        let mut get = self.handler(Kind::Route, pick(random, for_get), own, format!("{}{end}", self.prefix));
        get.has_host = random.u8(..4) == 0;
        get.is_ambiguous = !is_axum && self.is_rewritten && own.ends_with('/');
        let post = Handler { method: "POST", access: pick(random, for_post), ..get.clone() };
        // A route for operators takes all methods of its pattern.
        let has_post = get.access != Operators && random.bool();
        self.handlers.extend([get].into_iter().chain(has_post.then_some(post)));
    }

    fn all(&self) -> Vec<Handler> {
        self.children.iter().flat_map(Level::all).chain(self.handlers.clone()).collect()
    }

    /// Adds either the open handlers or the private ones.
    fn mount(&self, app: &mut web::ServiceConfig, is_open: bool, ran: &Sender<Handler>) {
        let fill = |app: &mut web::ServiceConfig| {
            self.children.iter().for_each(|child| child.mount(app, is_open, ran));
            let handlers = self.handlers.iter().filter(|it| (it.access != Access::Private) == is_open);
            handlers.for_each(|handler| handler.mount(app, ran));
        };
        if self.prefix.is_empty() && !self.has_host && !self.rewrites {
            return fill(app);
        }
        let scope = web::scope(self.own_prefix).guard(host(self.has_host)).configure(fill);
        app.service(scope.wrap(Condition::new(self.rewrites, NormalizePath::trim())));
    }

    fn router(&self, ran: &Sender<Handler>) -> Router {
        let mut router = Router::new();
        for child in &self.children {
            router = router.nest(child.own_prefix, child.router(ran));
        }
        for handler in &self.handlers {
            let (own, record) = (handler.place.1, handler.recorder(ran));
            router = match (handler.kind, handler.method) {
                (Kind::Route, "GET") => router.route(own, routing::get(record)),
                (Kind::Route, _) => router.route(own, routing::post(record)),
                (Kind::Service, _) => router.nest_service(own, routing::any(record)),
                (Kind::Fallback, _) => router.fallback(record),
            };
        }
        let merge_slashes = async |mut request: Request| {
            *request.uri_mut() = request.uri().path().replace("//", "/").parse().unwrap();
            request
        };
        if self.rewrites { router.layer(map_request(merge_slashes)) } else { router }
    }
}

fn pick<T: Copy>(random: &mut Rng, items: &[T]) -> T {
    items[random.usize(..items.len())]
}

/// Changes up to two places of a path.
fn respell(random: &mut Rng, path: &str) -> String {
    let mut segments = Vec::from_iter(path.split('/').skip(1).map(str::to_owned));
    for _ in 0..random.u8(..3) {
        let place = random.usize(..segments.len());
        let word =
            pick(random, &["", "", ".", "..", "%2e%2e", "a", "b", "n", "s", "t", "metrics"]).to_owned();
        match random.u8(..6) {
            0 => segments.insert(place, word),
            1 => segments[place] = word,
            2 => segments.push(word),
            3 => segments.push(String::new()),
            4 => segments[place] += pick(random, &["%2f", "%2Fb", ";a", "."]),
            _ => segments[place] = segments[place].bytes().map(|byte| format!("%{byte:02x}")).collect(),
        }
    }
    format!("/{}", segments.join("/"))
}

fn serve_level(node: &Single, setup: Setup, root: &Level, ran: Sender<Handler>) {
    let (all, mut raft, mut login) = (root.all(), node.raft.clone(), only_ada());
    for handler in all.iter().filter(|it| it.access == Access::Anonymous) {
        let is_for_actix = setup != Setup::AxumWithLogin && handler.kind == Kind::Route;
        let pattern = if is_for_actix { for_actix(&handler.pattern) } else { handler.pattern.clone() };
        login = login.with_anonymous(handler.method, &pattern);
    }
    if setup != Setup::ActixWithTokens {
        raft = raft.with_login(login);
    }
    let routes = |is_open| {
        let (root, ran) = (root.clone(), ran.clone());
        move |app: &mut web::ServiceConfig| root.mount(app, is_open, &ran)
    };
    match setup {
        Setup::AxumWithLogin => tokio::spawn(raft.serve_axum(root.router(&ran))),
        _ => tokio::spawn(raft.with_open_routes(routes(true)).serve(routes(false))),
    };
}

async fn check(setup: Setup, seed: u64) {
    let (random, (recorder, ran)) = (&mut Rng::with_seed(seed), mpsc::channel());
    let root = Level::draw(random, setup, &Level::default(), "");
    let (all, (node, [viewer, client, operator], _file)) = (root.all(), start_with_tokens().await);
    serve_level(&node, setup, &root, recorder);
    let mut callers = vec![
        (Who::Nobody, "a: b"),
        (Who::Viewer, &viewer),
        (Who::Client, &client),
        (Who::Operator, &operator),
    ];
    callers.extend((setup != Setup::ActixWithTokens).then_some((Who::User, COOKIE)));
    // Returns the handler that has run.
    let send = |method: &str, origin: &str, path: &str, host: &str, (who, header): (Who, &str)| {
        let head = format!("{method} {origin}{path} HTTP/1.1\r\nhost: {host}\r\n{header}\r\n");
        let mut stream = connect(&node.address);
        stream.write_all(format!("{head}connection: close\r\ncontent-length: 0\r\n\r\n").as_bytes()).unwrap();
        let status = receive(stream).status;
        let handler: Option<Handler> = ran.try_recv().ok();
        let is_allowed = handler.as_ref().is_none_or(|it| it.admits(setup, &all, (method, path, who)));
        assert!(is_allowed, "seed {seed}: {who:?} sent {head:?}: {status} from {handler:?}");
        handler
    };
    for handler in &all {
        let (method, path) = (handler.method, handler.path());
        for &caller in &callers {
            let reached = send(method, "", &path, "localhost", caller);
            if !handler.is_ambiguous && handler.admits(setup, &all, (method, &path, caller.0)) {
                assert_eq!(reached.as_ref(), Some(handler), "seed {seed}: {:?} in {root:#?}", caller.0);
            }
        }
        for _ in 0..SPELLINGS {
            let origin = pick(random, &["", "", "", "http://localhost", "http://other.example"]);
            let host = pick(random, &["localhost", "localhost:1", "other.example"]);
            send(pick(random, &METHODS), origin, &respell(random, &path), host, pick(random, &callers));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_actix_web_each_handler_runs_only_with_its_login_or_role() {
    for seed in 0..ROUTERS {
        check(Setup::ActixWithLogin, seed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_actix_web_each_handler_runs_only_with_its_token() {
    for seed in 0..ROUTERS {
        check(Setup::ActixWithTokens, seed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_axum_each_private_handler_runs_only_with_the_login() {
    for seed in 0..ROUTERS {
        check(Setup::AxumWithLogin, seed).await;
    }
}

/// In random routers, a private pattern precedes the broader ones. Here, the broader one has another method.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_route_with_a_regex_serves_beside_a_private_method() {
    let open = r"/rooms/{id:\d+}";
    let node = Single::start(&[]).await;
    let raft = node.raft.clone().with_login(only_ada().with_anonymous("GET", open));
    let raft = raft.with_open_routes(move |app| _ = app.route(open, web::get().to(async || "open")));
    tokio::spawn(raft.serve(|app| _ = app.route("/rooms/{room}", web::delete().to(async || "private"))));
    let send = |request, headers| exchange(connect(&node.address), request, headers, "");
    assert_eq!([&[][..], &[COOKIE]].map(|it| send("GET /rooms/12", it).body), ["open"; 2]);
    assert_eq!(send("DELETE /rooms/12", &[COOKIE]).body, "private");
    assert_eq!(send("DELETE /rooms/12", &[]).status, 401);
}
