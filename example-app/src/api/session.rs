//! Exactly-once writes over HTTP. `POST /raft/session` opens a session. If a write has the headers
//! `Raft-Session` and `Raft-Sequence`, it is applied only once, even if the client sends it several times.
//!
//! The header `Raft-Lowest-Awaited` contains the lowest sequence number whose response the client still
//! needs. Without this header, the service keeps the responses of the newest 1,024 sequence numbers, or fewer
//! if they are large.

use actix_web::{HttpResponse, web};
use raft_actor::{
    client::Connection,
    sessions::{SessionCommand, SessionLimits, SessionOutput},
};
use serde_json::json;

use super::{Answer, Keys, error::ApiError};
use crate::store::limits::COMMAND_ANSWER_BYTES_MAX;

pub(super) async fn open(keys: web::Data<Keys>) -> Answer {
    let limits = SessionLimits::default().with_answer_bytes_max(COMMAND_ANSWER_BYTES_MAX);
    // Unlike `Node::write`, the connection keeps new sessions from evicting each other.
    match Connection::write(keys.node(), SessionCommand::Open(limits)).await? {
        SessionOutput::Opened(session) => {
            Ok(HttpResponse::Ok().json(json!({ "session": session.0.to_string() })))
        }
        SessionOutput::Refused(refused) => Err(refused.into()),
        // Cannot happen: the state machine returns an output of the matching kind for each command.
        _ => Err(ApiError::internal("the store returned no session")),
    }
}
