//! `POST /raft/v1/leader`: transfers leadership. Any node passes the request on to the leader.

use std::time::Duration;

use actix_web::web::{self, Bytes};
use raft_actor::types::NodeId;
use raft_actor_protocol::changes::{LeaderChange, LeaderChanged};
use tokio::time::{Instant, sleep};

use crate::{
    answer::{Answer, parse},
    rpc::Question,
    target::Target,
};

/// How long to wait until this node knows the new leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn transfer(target: Target, body: Bytes) -> Answer<LeaderChanged> {
    let LeaderChange { to } = parse(&body)?;
    let status = target.member().await?;
    let leader = status.leader.filter(|leader| status.members.addresses.contains_key(leader));
    match leader.unwrap_or(status.id) {
        node if node == target.shared.process.id() => target.local()?.transfer_leadership(to).await?,
        node => {
            let question = Question::TransferLeadership { to };
            target.ask::<()>(node, &status.members, question, target.shared.process.change_timeout()).await?;
        }
    }
    let leader = target.leader_after(status.leader.filter(|_| status.leader != to)).await;
    Ok(web::Json(LeaderChanged { leader }))
}

impl Target {
    /// Waits until this node knows another leader than `previous`.
    async fn leader_after(&self, previous: Option<NodeId>) -> Option<NodeId> {
        let until = Instant::now() + ELECTION_TIMEOUT;
        loop {
            let leader = self.member().await.ok()?.leader;
            if leader.is_some() && leader != previous {
                return leader;
            }
            if Instant::now() >= until {
                return None;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}
