//! `POST /raft/v1/members`: adds, changes and removes members.

use std::sync::Arc;

use actix_web::web::{self, Bytes};
use raft_actor::{
    internal::ProblemKind, membership::MembershipChange, node::AnyNode, shards::MAP_GROUP, status::Cause,
    types::NodeId,
};
use raft_actor_protocol::{
    ApiError, Cluster, Placeholder, changes::MembersChange, error::ErrorKind, internal::is_same_address,
    status::Members,
};

use crate::{
    answer::{Answer, Failure, change_error, parse},
    rpc::Question,
    survey::Judged,
    target::Target,
};

pub(crate) async fn change(target: Target, body: Bytes) -> Answer<Members> {
    let request: MembersChange =
        parse::<MembersChange>(&body)?.normalize(target.shared.endpoint.has_tls())?;
    let takes_votes = !request.remove.is_empty() || !request.demote.is_empty();
    if takes_votes && !request.force {
        check_voters(target.judged().await?, &request)?;
        if target.shared.process.is_sharded() && target.group == Some(MAP_GROUP) && !request.remove.is_empty()
        {
            check_data_groups(&target, &request.remove).await?;
        }
    }
    let member = target.member().await?;
    if !request.force {
        check_addresses(&member.members, &request)?;
    }
    if member.id == target.shared.process.id() {
        return Ok(web::Json(carry_out(&target.local()?.node, request).await?));
    }
    let question = Question::ChangeMembers(Box::new(request));
    Ok(web::Json(
        target.ask(member.id, &member.members, question, target.shared.process.change_timeout()).await?,
    ))
}

/// Makes a change through a node of this process, and returns the new members.
pub(crate) async fn carry_out(node: &Arc<dyn AnyNode>, request: MembersChange) -> Result<Members, ApiError> {
    node.change_membership(MembershipChange::try_from(request)?).await.map_err(change_error)?;
    // Wait until this node has applied the change. If it can't confirm that, return what it knows.
    if node.membership().await.contains(node.id()) {
        let _ = node.catch_up().await;
    }
    Ok(Members::new(&node.status().await))
}

/// Returns an error if a new node has the address of a member that keeps it. That node would never respond.
fn check_addresses(members: &Members, change: &MembersChange) -> Result<(), ApiError> {
    let added = [&change.voters, &change.witnesses, &change.learners].into_iter().flatten();
    let is_real = |node: &NodeId| Placeholder::of(*node).is_none();
    let stays = |node: &NodeId| {
        is_real(node) && !change.remove.contains(node) && !change.addresses.contains_key(node)
    };
    for (node, address) in added.filter(|(node, _)| is_real(node) && !members.addresses.contains_key(node)) {
        let mut kept = members.addresses.iter().filter(|(other, _)| stays(other));
        if let Some((other, _)) = kept.find(|(_, known)| is_same_address(known, address)) {
            let message = format!(
                "node {other} already has the address {address}; use another address, or stop node {other} \
                 for good and run `raftctl member replace {other} {node} {address}`"
            );
            return Err(ApiError::new(ErrorKind::Conflict, message));
        }
    }
    Ok(())
}

/// Returns an error if too few voters would work after a change, so that the cluster would stop. The leader
/// also checks this, but only notices a failed node after a while.
fn check_voters(judged: Judged<Cluster>, change: &MembersChange) -> Result<(), Failure> {
    let Judged { state: cluster, health } = judged;
    let mut after = cluster.after(change);
    // The reports do not show these causes. A partition between followers matters in an election.
    let loses_leader: bool = cluster.leader.is_some_and(|leader| !after.members.voters.contains(&leader));
    let hidden = [Cause::LostData, Cause::ReplicationStalled]
        .into_iter()
        .chain(loses_leader.then_some(Cause::Partitioned))
        .map(Cause::name)
        // Lost data has this name while it heals by itself.
        .chain([ProblemKind::SelfRepair.name()]);
    for problem in health.problems.iter().filter(|it| hidden.clone().any(|name| name == it.name)) {
        after.nodes.retain(|node, _| !problem.nodes.contains(node));
    }
    // Without a leader, the change fails anyway. A change that does not affect the voters can do no harm.
    let is_harmless = cluster.leader.is_none() || after.members.voters == cluster.members.voters;
    if is_harmless || after.failures_tolerated(None).is_some() {
        return Ok(());
    }
    if after.members.voters.is_empty() {
        let message = "this change would leave no voter; add another voter first";
        return Err(ApiError::new(ErrorKind::Conflict, message).into());
    }
    let message = format!(
        "after this change, too few voters respond, so the cluster would stop; start the other voters first, \
         repair their connections, or use `force`. {}",
        cluster.summary
    );
    Err(ApiError::new(ErrorKind::Conflict, message).into())
}

/// Returns an error if one of these nodes still runs a data group. The other nodes can reach its shards only
/// while it is in the group of the shard map.
async fn check_data_groups(target: &Target, removed: &[NodeId]) -> Result<(), ApiError> {
    target.local()?.node.catch_up().await?;
    let overview = target.shared.survey(None).await.overview().state;
    let Some(groups) = target.shared.process.groups() else { return Ok(()) };
    let map = groups.evidence().await.layout.unwrap_or_default().members;
    if map.is_empty() {
        let message = "this node has no shard map yet; try again in a moment";
        return Err(ApiError::new(ErrorKind::Unavailable, message));
    }
    for (id, mut members) in map {
        if let Some(group) = overview.groups.get(&id) {
            // The map follows a group only after a moment, so its leader knows better.
            if group.leader.is_some() {
                members.clear();
            }
            members.extend(group.members.addresses.keys());
        }
        if let Some(node) = removed.iter().find(|node| members.contains(node)) {
            let message = format!("node {node} is still a member of data group {id}; remove it there first");
            return Err(ApiError::new(ErrorKind::Conflict, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
