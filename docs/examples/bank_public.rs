// A service with a public API and settings of its own.

#[path = "../tests/guides/state_machine.rs"]
#[expect(unreachable_pub, reason = "the page shows it as part of the reader's own crate")]
mod state_machine;

use state_machine::{Bank, Command};

// ANCHOR: program
use std::{collections::HashSet, process::ExitCode};

use raft_service::actix_web::{HttpRequest, HttpResponse, http::Method, middleware::DefaultHeaders};
use raft_service::{Defaults, Definition, Error, ErrorKind, IdempotencyKey, Service, tokio, web};

const OWN: [Definition; 2] = [
    Definition::new("site", "https://app.example.com", "The origin whose pages may use the API."),
    Definition::required("api_keys", "key1,key2", "The keys of the API's users."),
];

struct Own {
    site: String,
    api_keys: HashSet<String>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let builder = Service::builder(Bank::default()).defaults(Defaults::V2);
    let (builder, own) = builder.read_settings(&OWN, |values| Own {
        site: values.text("site"),
        api_keys: values.list("api_keys").into_iter().collect(),
    });
    let own = web::Data::new(own);
    let raft = builder.start_or_exit().await.with_public_routes("/api");
    raft.serve(move |app| {
        let cors = DefaultHeaders::new()
            .add(("access-control-allow-origin", own.site.as_str()))
            .add(("access-control-allow-headers", "authorization, content-type, idempotency-key"));
        let deposit = web::resource("/deposit/{account}/{amount}")
            .route(web::method(Method::OPTIONS).to(HttpResponse::NoContent))
            .post(deposit);
        app.service(web::scope("/api").app_data(own.clone()).wrap(cors).service(deposit));
    })
    .await
}

async fn deposit(
    raft: Service<Bank>,
    own: web::Data<Own>,
    request: HttpRequest,
    key: IdempotencyKey,
    path: web::Path<(String, u64)>,
) -> Result<String, Error> {
    let header = request.headers().get("authorization").and_then(|value| value.to_str().ok());
    let user = header.and_then(|it| own.api_keys.get(it.strip_prefix("Bearer ")?));
    let user = user.ok_or_else(|| Error::new(ErrorKind::Unauthenticated, "send your API key"))?;
    let (account, amount) = path.into_inner();
    let output = raft.write_once(key, user, Command::Deposit(account, amount)).await?;
    Ok(format!("{}\n", output.map_err(|reason| Error::new(ErrorKind::Conflict, reason))?))
}
// ANCHOR_END: program
