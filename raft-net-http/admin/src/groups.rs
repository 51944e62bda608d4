//! `GET /raft/v1/groups`: the state of all Raft groups on all nodes.

use std::collections::BTreeMap;

use actix_web::web;
use futures_util::future::join_all;
use raft_actor::{groups::Groups, types::GroupId};
use raft_actor_client::{ApiError, Cluster, error::ErrorKind, groups::Overview};

use crate::{Shared, peers::Question};

pub(crate) async fn overview(shared: web::Data<Shared>) -> web::Json<Option<Overview>> {
    match shared.process.groups() {
        Some(groups) => {
            let mut overview = shared.overview().await;
            if let Some(expected) = groups.data_groups() {
                overview.expect_data_groups(&expected);
            }
            web::Json(Some(overview))
        }
        None => web::Json(None),
    }
}

impl Shared {
    /// Asks all known nodes for the status of their groups. If these groups have further members, asks them
    /// too.
    pub(crate) async fn overview(&self) -> Overview {
        let mut addresses = self.process.groups().map(Groups::addresses).unwrap_or_default();
        let mut answers = BTreeMap::from([(self.process.id(), Ok(self.process.report().await))]);
        loop {
            let mut statuses: Vec<_> = answers.values().flatten().flat_map(BTreeMap::values).collect();
            // A node without a leader may have old addresses, so the others overwrite them.
            statuses.sort_by_key(|status| status.leader.is_some());
            addresses.extend(statuses.iter().flat_map(|status| status.members.addresses.clone()));
            let missing = addresses.iter().filter(|(node, _)| !answers.contains_key(node));
            let asked = missing
                .map(async |(node, address)| (*node, self.status_of(*node, address, Question::Groups).await));
            let more = join_all(asked).await;
            if more.is_empty() {
                return Overview::new(&addresses, &answers);
            }
            answers.extend(more);
        }
    }

    /// Returns the state of a group, whichever nodes run it.
    pub(crate) async fn find(&self, group: GroupId) -> Result<Cluster, ApiError> {
        self.overview().await.groups.remove(&group).ok_or_else(|| {
            let message = format!("none of the nodes that respond runs group {group}; check the number");
            ApiError::new(ErrorKind::Conflict, message)
        })
    }
}
