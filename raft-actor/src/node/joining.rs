//! When an empty node asks to join, and what the response means. The caller carries the requests, and the
//! leader decides, see [`MembershipChange::join`].

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::AnyNode;
use crate::model::{
    membership::{ChangeError, MembershipChange, MembershipError},
    status::Status,
    types::{LogIndex, NodeId},
};

const ASK_EVERY: Duration = Duration::from_secs(1);

const NEEDS_OPERATOR: &str = "the leader lacks `self_repair`, or it needs the setting `join` to be sure that \
    its cluster is the only one; turn these on there, or use `raftctl member add`";

const FIRST_START: &str = "if the cluster does not exist yet, create it with `raftctl init`";

const NEW_WITNESS: &str = "the cluster has no witness with this id; use `raftctl member add --witness`";

/// The response to a request to join. A refusal contains its cause.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub enum Admission {
    Member,
    NotYet(String),
    /// The node soon stops asking. Otherwise, a duplicate would replace the member in its next outage.
    Never(String),
}

/// Passes the request of the authenticated node `from` through `member` to the leader.
pub(crate) async fn admit(member: &dyn AnyNode, from: NodeId, address: &str, is_witness: bool) -> Admission {
    // The leader adds an unknown id as a full member.
    if is_witness && !member.membership().await.is_witness(from) {
        return Admission::NotYet(NEW_WITNESS.to_owned());
    }
    match member.change_membership(MembershipChange::join(from, address)).await {
        Ok(_) => Admission::Member,
        Err(ChangeError::Invalid(MembershipError::NotAMember(_))) => {
            Admission::NotYet(NEEDS_OPERATOR.to_owned())
        }
        Err(ChangeError::Invalid(error)) => Admission::Never(error.to_string()),
        Err(error) => Admission::NotYet(error.to_string()),
    }
}

/// Runs on every node with `self_repair`, and asks once the node is empty and has evidence of its cluster.
/// Ends when the cluster has committed the node's incarnation, because a new leader can drop the entry that
/// adds the node. `ask_members` returns what [`admit`] has returned on each member in the node's settings.
pub(crate) async fn ask_to_join<A: Future<Output = Vec<Admission>>, S: Future>(
    node: Arc<dyn AnyNode>,
    election_timeout_max: Duration,
    ask_members: impl Fn() -> A,
    sleep: impl Fn(Duration) -> S,
) {
    let (mut asks, mut logged, mut refusals) = (false, None, 0);
    loop {
        let status = node.status().await;
        if node.has_stopped() || is_recorded(&status) {
            return;
        }
        asks |= awaits_cluster(&status);
        if asks && status.leader.is_none() {
            let admission = match combine(ask_members().await) {
                // For an election timeout, the leader takes a frozen member for one that responds.
                Admission::Never(cause) if ASK_EVERY * refusals <= election_timeout_max.saturating_mul(2) => {
                    refusals += 1;
                    Admission::NotYet(cause)
                }
                admission => admission,
            };
            if logged.as_ref() != Some(&admission) {
                log(&status, &admission);
            }
            if let Admission::Never(_) = logged.insert(admission) {
                return;
            }
        }
        sleep(ASK_EVERY).await;
    }
}

fn combine(responses: Vec<Admission>) -> Admission {
    let mut causes = Vec::new();
    for admission in responses {
        let Admission::NotYet(cause) = admission else { return admission };
        causes.push(cause);
    }
    causes.dedup();
    Admission::NotYet(causes.join("; "))
}

/// Called when an empty node starts with `join`.
pub(super) fn log_wait(node: NodeId, self_repair: bool) {
    let awaited = if self_repair { "a running cluster" } else { "`raftctl member add`" };
    tracing::info!(
        %node, "this node is empty, so it waits for {awaited}; {FIRST_START}; a program with several groups \
                or without admin routes needs one start with `--join=false` instead"
    );
}

fn log(Status { id: node, addresses, .. }: &Status, admission: &Admission) {
    let printable = |cause: &str| cause.replace(char::is_control, " ");
    match admission {
        Admission::Member => tracing::info!(
            %node, address = addresses.get(node), "this node is a member, and waits for the leader to connect"
        ),
        Admission::NotYet(cause) => {
            let cause = printable(cause);
            tracing::warn!(%node, "this node can't join yet: {cause}; {FIRST_START}");
        }
        Admission::Never(cause) => {
            let cause = printable(cause);
            tracing::error!(
                %node, "this node stops asking to join until its next start: {cause}"
            );
        }
    }
}

/// Without evidence, an empty node writes itself into its log as a voter, and has no fence. Any other log may
/// be that of a replaced disk, or of a node that was removed before the cluster recorded removals.
fn awaits_cluster(Status { id, incarnation, membership, last_log_id, fence, .. }: &Status) -> bool {
    let is_unrecorded = *incarnation != 0 && membership.unrecorded().any(|node| node == *id);
    last_log_id.index == LogIndex(0) || (is_unrecorded && (fence.is_some() || !membership.is_voter(*id)))
}

fn is_recorded(Status { id, incarnation, membership, membership_log_id, commit_index, .. }: &Status) -> bool {
    membership.contains(*id)
        && membership.incarnation(*id) == *incarnation
        && membership_log_id.index <= *commit_index
}
