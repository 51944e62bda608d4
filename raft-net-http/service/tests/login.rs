//! A service with a login, in each form of state and with both web frameworks.

mod clients;
mod pages;
mod random_routers;
mod routes;
mod starts;
mod wallets;
mod wrong_guesses;

use std::{
    convert::Infallible,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{Stream, stream};
use raft_service::{
    Caller, Error, ErrorKind, Login, Service, Settings, ShardedService,
    actix_web::{
        HttpResponse,
        dev::{AppService, HttpServiceFactory, ResourceDef, ServiceRequest, fn_service},
    },
    axum::{Router, body::Body, routing},
    raft_net_http::{
        RequestGuard,
        guard::{for_everyone, for_viewers},
    },
    store,
    testing::Cluster,
    web,
};

use self::wallets::{Balance, Deposit, StoredWallets, User, Wallets, command_of, query_of};
use crate::support::{FRAMEWORKS, Framework, Response, connect, eventually, exchange, patient};

const ADA: &str = "authorization: Bearer ada.1";
const BOB: &str = "authorization: bearer bob.1";
const JSON: &str = "content-type: application/json";
const WRITE: &str = "POST /raft/v1/write";
const QUERY: &str = "POST /raft/v1/query";
const DEPOSIT: &str = r#"{"bank":"a","cents":10}"#;
const BALANCE: &str = r#"{"bank":"a"}"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Form {
    Memory,
    Store,
    Shards,
}

const FORMS: [Form; 3] = [Form::Memory, Form::Store, Form::Shards];

/// A token is `NAME.NUMBER`, in the header or in a cookie. `has_expired` ends those with the number 0.
fn login(has_expired: Arc<AtomicBool>) -> Login {
    let login = Login::new(async move |headers| {
        let token = headers.cookie("token").map_or_else(|| headers.bearer(), Ok)?;
        match token.split_once('.') {
            Some(("panic", _)) => panic!("a secret"),
            Some(("hang", _)) => pending().await,
            Some(("down", _)) => Err(Error::new(ErrorKind::Unknown, "the provider is down")),
            Some((name, number)) if number != "0" || !has_expired.load(Ordering::Relaxed) => {
                Ok(User { name: name.to_owned(), token: token.to_owned() })
            }
            _ => Err(Error::new(ErrorKind::Unauthenticated, "the token is unknown")),
        }
    });
    let open = ["/api/rooms/{id}", "/assets/{*file}", "/nested/{id}"];
    open.into_iter()
        .fold(login, |login, it| login.with_anonymous("GET", it))
        .with_origins(["https://app.example"])
}

async fn me(Caller(user): Caller<User>) -> String {
    user.name
}

async fn fail() -> &'static str {
    panic!("the handler fails")
}

fn ticks() -> impl Stream<Item = Result<web::Bytes, Infallible>> {
    stream::unfold((), async |()| {
        tokio::time::sleep(Duration::from_millis(200)).await;
        Some((Ok("tick\n".into()), ()))
    })
}

/// Responds to all paths below a prefix, as the crate actix-files does.
struct Files(&'static str);

impl HttpServiceFactory for Files {
    fn register(self, app: &mut AppService) {
        let respond = fn_service(async |it: ServiceRequest| Ok(it.into_response(HttpResponse::Ok())));
        app.register_service(ResourceDef::root_prefix(self.0), None, respond, None);
    }
}

fn open_routes(app: &mut web::ServiceConfig) {
    app.service(
        web::scope("/api").service(web::resource("/rooms/{id}").get(async || "room").head(async || "")),
    )
    .service(Files("/assets"))
    .service(for_everyone(web::resource("/health").get(async || "health")))
    .service(for_viewers(web::resource("/report").get(async || "report")))
    .service(RequestGuard::local().operator_route(web::resource("/reset").post(async || "reset")));
}

fn actix_routes(app: &mut web::ServiceConfig) {
    let rooms = web::scope("/api")
        .service(web::resource("/rooms/mine").get(async || "mine"))
        .service(web::resource("/rooms/{id}").post(async || "booked"));
    app.service(rooms)
        .route("/me", web::get().to(me))
        .route("/fail", web::get().to(fail))
        .route("/ticks", web::get().to(async || HttpResponse::Ok().streaming(ticks())))
        .default_service(web::to(async || "fallback"));
}

fn router() -> Router {
    let rooms = Router::new()
        .route("/rooms/mine", routing::get(async || "mine"))
        .route("/rooms/{id}", routing::get(async || "room").post(async || "booked"));
    Router::new()
        .nest("/api", rooms)
        .nest_service("/assets", routing::any(async || "fallback"))
        .nest_service("/nested", Router::new().route("/mine", routing::get(async || "mine")))
        .nest("/inner", Router::new().fallback(async || "inner"))
        .route("/me", routing::get(me))
        .route("/fail", routing::get(fail))
        .route("/ticks", routing::get(async || Body::from_stream(ticks())))
        .fallback(async || "fallback")
}

async fn serve(
    (form, framework): (Form, Framework),
    settings: Settings,
    login: Login,
) -> Result<(), Box<dyn std::error::Error>> {
    macro_rules! spawn {
        ($builder:expr) => {{
            let raft = $builder.settings(settings).start().await?.with_openapi_for::<Deposit, Balance>();
            let raft = raft.with_write_requests(command_of).with_query_requests(query_of).with_login(login);
            match framework {
                Framework::Actix => tokio::spawn(raft.with_open_routes(open_routes).serve(actix_routes)),
                Framework::Axum => tokio::spawn(raft.serve_axum(router())),
            }
        }};
    }
    match form {
        Form::Memory => spawn!(Service::builder(Wallets::default())),
        Form::Store => spawn!(store::builder::<StoredWallets>()),
        Form::Shards => spawn!(ShardedService::<Wallets>::builder().shards(4).initial_groups(1)),
    };
    Ok(())
}

fn cluster(form: Form, framework: Framework, login: Login) -> Cluster<()> {
    Cluster::start(async move |settings| serve((form, framework), patient(settings), login.clone()).await)
}

/// Repeats a request while the cluster has no leader.
fn call(address: &str, request: &str, headers: &[&str], body: &str) -> Response {
    eventually(|| Some(exchange(connect(address), request, headers, body)).filter(|it| it.status < 503))
}
