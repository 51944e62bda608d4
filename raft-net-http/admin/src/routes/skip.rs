//! `POST /raft/v1/skip`: skips a failed command. Any node passes the request on to the leader.

use actix_web::web::{self, Bytes};
use raft_actor_protocol::{
    ApiError,
    changes::{CommandSkip, CommandSkipped},
    error::ErrorKind,
};

use crate::{
    answer::{Answer, parse},
    rpc::Question,
    target::Target,
};

pub(crate) async fn skip(target: Target, body: Bytes) -> Answer<CommandSkipped> {
    let missing = || ApiError::new(ErrorKind::Invalid, "the body needs the `index` of the command");
    let CommandSkip { index, .. } = parse::<Option<CommandSkip>>(&body)?.ok_or_else(missing)?;
    let status = target.member().await?;
    let leader = status.leader.filter(|leader| status.members.addresses.contains_key(leader));
    Ok(web::Json(match leader.unwrap_or(status.id) {
        node if node == target.shared.process.id() => target.local()?.skip_command(index).await?,
        node => {
            target
                .ask(
                    node,
                    &status.members,
                    Question::SkipCommand(index),
                    target.shared.process.change_timeout(),
                )
                .await?
        }
    }))
}
