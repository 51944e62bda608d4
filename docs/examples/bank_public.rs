// A service with a login and settings of its own.

#[path = "../tests/guides/state_machine.rs"]
#[expect(unreachable_pub, reason = "the page shows it as part of the reader's own crate")]
mod state_machine;

use state_machine::{Bank, Command};

// ANCHOR: program
use std::{collections::HashMap, process::ExitCode};

use raft_service::{Caller, Definition, Error, ErrorKind, IdempotencyKey, Login, Service, tokio, web};

const OWN: [Definition; 2] = [
    Definition::new("site", "https://app.example.com", "The origin whose pages may use the API."),
    Definition::required("api_keys", "anna=KEY1,ben=KEY2", "The API's users and their keys."),
];

#[tokio::main]
async fn main() -> ExitCode {
    let builder = Service::builder(Bank::default());
    let (builder, (site, keys)) =
        builder.read_settings(&OWN, |it| (it.origins("site"), it.named_secrets("api_keys")));
    let users: HashMap<String, String> = keys.into_iter().map(|(user, key)| (key, user)).collect();
    let login = Login::new(async move |headers| {
        let user = users.get(headers.bearer()?).cloned();
        user.ok_or_else(|| Error::new(ErrorKind::Unauthenticated, "the key is unknown"))
    });
    let raft = builder.start_or_exit().await;
    raft.with_login(login.with_origins(site).with_anonymous("GET", "/about"))
        .with_open_routes(|app| _ = app.route("/about", web::get().to(async || "A bank\n")))
        .serve(|app| _ = app.route("/deposit/{amount}", web::post().to(deposit)))
        .await
}

async fn deposit(
    raft: Service<Bank>,
    Caller(user): Caller<String>,
    key: IdempotencyKey,
    amount: web::Path<u64>,
) -> Result<String, Error> {
    let output = raft.write_once(key, &user, Command::Deposit(user.clone(), *amount)).await?;
    Ok(format!("{}\n", output.map_err(|reason| Error::new(ErrorKind::Conflict, reason))?))
}
// ANCHOR_END: program
