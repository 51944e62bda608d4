//! What a node does for old releases: it completes their promotions, and locks them out of its log.

use crate::{
    entry::{LogState, SnapshotMeta},
    membership::{ChangeError, MembershipChange, MembershipError},
    node::Node,
    runtime::{Affinity, Runtime as _, sleep},
    state_machine::BatchStateMachine,
    storage::{LogStorage, StorageError},
    types::{LogId, NodeId},
};

/// The response of an older leader to [`MembershipChange::promote_when_ready`].
const UNSUPPORTED: Result<LogId, ChangeError> = Err(ChangeError::Invalid(MembershipError::ZeroNodeId));

impl<S: BatchStateMachine> Node<S> {
    /// Keeps a requested promotion alive while release 0.1.1 leads, which neither records nor completes it.
    /// In that case, the promotion lasts only as long as the node that has received the request.
    pub(crate) async fn change_with_promotions(
        &self,
        change: MembershipChange,
    ) -> Result<LogId, ChangeError> {
        let outcome = self.submit_change(change.clone()).await;
        let is_recorded = outcome != UNSUPPORTED;
        let added = match is_recorded {
            true => outcome?,
            false => self.submit_change(change.without_requested_promotions()).await?,
        };
        for learner in change.requested_promotions() {
            let task = self.clone().watch_promotion(learner, added, is_recorded);
            self.0.runtime.spawn("promotion", Affinity::Group(self.0.group), Box::pin(task));
        }
        Ok(added)
    }

    async fn watch_promotion(self, learner: NodeId, added: LogId, mut is_recorded: bool) {
        while !self.0.consensus.is_closed() {
            sleep(&*self.0.runtime, self.0.config.heartbeat_interval).await;
            let status = self.status().await;
            if status.commit_index < added.index.max(status.membership_log_id.index) {
                continue;
            }
            if !status.membership.learners().contains(&learner) {
                return;
            }
            // Recording it twice could undo a cancellation.
            let request = match is_recorded {
                true => MembershipChange::probe_of_promotions(),
                false => MembershipChange::new().promote_when_ready(learner),
            };
            match self.submit_change(request).await {
                outcome if outcome == UNSUPPORTED => {
                    is_recorded = false;
                    // This fails until the learner has caught up.
                    let _ = self.submit_change(MembershipChange::new().promote(learner)).await;
                }
                Ok(_) if is_recorded && !status.membership.pending_promotions().contains(&learner) => return,
                Ok(_) => is_recorded = true,
                Err(_) => {}
            }
        }
    }
}

/// If the node has data in the first layout, keeps older releases from opening its log.
pub(crate) async fn exclude_older_releases(
    log: &mut dyn LogStorage,
    state: &LogState,
    newest: Option<&SnapshotMeta>,
) -> Result<(), StorageError> {
    let has_first_layout = state.memberships.iter().any(|(_, membership)| membership.is_first_layout())
        || newest.is_some_and(|snapshot| snapshot.membership.is_first_layout());
    if has_first_layout { log.exclude_older_releases().await } else { Ok(()) }
}
