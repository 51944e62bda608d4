//! A service with a login, whose path names the scope of a key. `.ci/compatibility.sh` builds this file as a
//! program of the baseline, so it must compile with both releases. After a change, rename the cache there.

use std::{process::ExitCode, time::SystemTime};

use raft_service::{Error, IdempotencyKey, Login, Position, Service, StateMachine, StrictJson, web};
use serde::{Deserialize, Serialize};

/// Counts the commands, each of which is a date.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Vouchers(u64);

impl StateMachine for Vouchers {
    type Command = SystemTime;
    type Output = u64;

    fn apply(&mut self, _: Position, _: SystemTime) -> u64 {
        self.0 += 1;
        self.0
    }
}

async fn issue(
    raft: Service<Vouchers>,
    key: IdempotencyKey,
    scope: web::Path<String>,
    _: StrictJson<String>,
) -> Result<String, Error> {
    Ok(raft.write_once(key, scope.as_str(), SystemTime::now()).await?.to_string())
}

/// A token is the id of its user.
pub(crate) async fn serve(raft: Service<Vouchers>) -> ExitCode {
    let login = Login::new(async |headers| Ok(headers.bearer()?.to_owned()));
    raft.with_login(login).serve(|app| _ = app.route("/{scope}", web::post().to(issue))).await
}

#[cfg(not(test))]
#[tokio::main]
async fn main() -> ExitCode {
    serve(Service::start(Vouchers::default()).await).await
}
