//! `POST /raft/v1/snapshot`: takes a snapshot on every node, which shortens their logs.

use std::{collections::BTreeSet, time::Duration};

use actix_web::web;
use futures_util::future::join_all;
use raft_actor_protocol::{NodeStatus, changes::SnapshotsTaken};

use crate::{answer::Answer, rpc::Question, target::Target};

/// How long the other nodes may take. A large state takes minutes.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) async fn take(target: Target) -> Answer<SnapshotsTaken> {
    let NodeStatus { id, members, .. } = target.member().await?;
    // This node may not be a member yet. A witness has no state.
    let mut nodes: BTreeSet<_> = members.addresses.keys().copied().chain([id]).collect();
    nodes.retain(|node| !members.witnesses.contains(node));
    let take = async |node| match node == target.shared.process.id() {
        true => target.local()?.take_snapshot().await,
        false => target.ask(node, &members, Question::TakeSnapshot, SNAPSHOT_TIMEOUT).await,
    };
    let outcomes = join_all(nodes.into_iter().map(async |node| (node, take(node).await))).await;
    let mut answer = SnapshotsTaken::default();
    for (node, outcome) in outcomes {
        match outcome {
            Ok(taken) => drop(answer.taken.insert(node, taken)),
            Err(error) => drop(answer.failed.insert(node, error.message)),
        }
    }
    Ok(web::Json(answer))
}
