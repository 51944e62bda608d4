//! `POST /raft/v1/size`: records the wanted number of voters. Any node passes the request on to the leader.

use actix_web::web::{self, Bytes};
use raft_actor_protocol::{ApiError, changes::SizeChange, error::ErrorKind, status::Members};

use crate::{
    answer::{Answer, parse},
    rpc::Question,
    target::Target,
};

/// The same as for the setting `voters`.
const VOTERS_MAX: u64 = 999;

pub(crate) async fn change(target: Target, body: Bytes) -> Answer<Members> {
    let invalid =
        || ApiError::new(ErrorKind::Invalid, format!("the body needs `voters`, from 1 to {VOTERS_MAX}"));
    let voters = parse::<Option<SizeChange>>(&body)?.map(|it| it.voters);
    let voters = voters.filter(|it| (1..=VOTERS_MAX).contains(it)).ok_or_else(invalid)?;
    let status = target.member().await?;
    let leader = status.leader.filter(|leader| status.members.addresses.contains_key(leader));
    Ok(web::Json(match leader.unwrap_or(status.id) {
        node if node == target.shared.process.id() => target.local()?.want_voters(voters).await?,
        node => {
            target
                .ask(
                    node,
                    &status.members,
                    Question::WantVoters(voters),
                    target.shared.process.change_timeout(),
                )
                .await?
        }
    }))
}
