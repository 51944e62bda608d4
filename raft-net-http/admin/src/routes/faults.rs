//! `POST /raft/v1/fault`: stops a node, so that its users can see what happens. This route exists only on
//! nodes that `raftctl dev` has started.

use std::{process::Command, thread, time::Duration};

use actix_web::web::{self, Bytes};
use raft_actor_protocol::{
    ApiError,
    changes::{Fault, FaultKind},
    error::ErrorKind,
};

use crate::{
    answer::{Answer, parse},
    rpc::Question,
    target::Target,
};

/// How long another node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether `raftctl dev` has started this process.
pub(crate) fn are_allowed() -> bool {
    raft_actor_protocol::is_variable_on("RAFT_DEVELOPMENT")
}

pub(crate) async fn cause(target: Target, body: Bytes) -> Answer<()> {
    let Fault { node, kind } = parse(&body)?;
    if node == target.shared.process.id() {
        stop_this_process(kind)?;
    } else {
        target.ask::<()>(node, &target.member().await?.members, Question::Fault(kind), TIMEOUT).await?;
    }
    Ok(web::Json(()))
}

/// Returns immediately, and stops this process a moment later.
pub(crate) fn stop_this_process(kind: FaultKind) -> Result<(), ApiError> {
    if !are_allowed() {
        let message = "faults are possible only in a cluster that `raftctl dev` has started";
        return Err(ApiError::new(ErrorKind::Unsupported, message));
    }
    // A process that is paused can't wake itself up, so the shell does it.
    let script = match kind {
        FaultKind::Kill => "sleep 0.2; kill -KILL $PPID",
        FaultKind::Pause => "sleep 0.2; kill -STOP $PPID; sleep 5; kill -CONT $PPID",
    };
    let mut shell = Command::new("sh")
        .args(["-c", script])
        .spawn()
        .map_err(|error| ApiError::new(ErrorKind::Unavailable, format!("cannot start a shell: {error}")))?;
    thread::spawn(move || shell.wait());
    Ok(())
}
