//! The HTTP API. Its paths are those of the OpenAPI document, below the base URL `/api`.

use std::process::ExitCode;

use raft_service::{Error, ErrorKind, IdempotencyKey, Queries, Service, StrictJson, web};

use crate::{
    login::Login,
    machine::{self, Answer, Command, Output, Query, State},
    user::{User, UserCommand, UserQuery},
};

pub(crate) async fn serve(raft: Service<State>, login: Login) -> ExitCode {
    let login = web::Data::new(login);
    raft.with_openapi()
        // At the framework's `/raft/v1/write`, a client could name any user.
        .with_command_check(|_, _| Err(Error::new(ErrorKind::Forbidden, "use /api/raft/v1/write")))
        // The node checks no caller below this prefix, so each handler needs the argument `User`.
        .with_public_routes("/api")
        .serve(move |app| {
            app.app_data(login.clone())
                .service(web::resource("/api/raft/v1/write").post(write))
                .service(web::resource("/api/raft/v1/query").post(query));
        })
        .await
}

async fn write(
    User(user): User,
    raft: Service<State>,
    key: IdempotencyKey,
    StrictJson(command): StrictJson<Command>,
) -> Result<web::Json<Output>, Error> {
    machine::check_command(&user, &command)?;
    raft.write_once(key, user.clone(), UserCommand { user, command }).await.map(web::Json)
}

async fn query(
    User(user): User,
    raft: Service<State>,
    StrictJson(query): StrictJson<Query>,
) -> Result<web::Json<Answer>, Error> {
    machine::check_query(&user, &query)?;
    raft.read_with_time(move |state, now| state.answer_at(now, UserQuery { user, query }))
        .await
        .map(web::Json)
}
