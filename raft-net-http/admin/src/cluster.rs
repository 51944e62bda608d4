//! `GET /raft/v1/cluster` and `GET /raft/v1/status`: the state of the cluster, and of this node.

use std::{collections::BTreeMap, time::Duration};

use actix_web::web;
use futures_util::future::join_all;
use raft_actor::types::NodeId;
use raft_actor_client::{ApiError, Cluster, NodeStatus, cluster::NodeReport};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::{
    Shared,
    answer::Answer,
    peers::{self, Question},
    target::Target,
};

/// How long to wait for the status of another node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn cluster(target: Target) -> Answer<Cluster> {
    Ok(web::Json(target.cluster().await?))
}

pub(crate) async fn status(target: Target) -> Answer<NodeStatus> {
    Ok(web::Json(target.local()?.status().await))
}

impl Target {
    /// Asks all other members for their status.
    pub(crate) async fn cluster(&self) -> Result<Cluster, ApiError> {
        if let Some(group) = self.remote_group().await {
            return self.shared.find(group).await;
        }
        let own = self.local()?.status().await;
        let others = own.members.addresses.iter().filter(|(node, _)| **node != own.id);
        let reports = others.map(async |(node, address)| {
            let status = self.shared.status_of(*node, address, Question::Status.about(self.group)).await;
            (*node, NodeReport { error: status.as_ref().err().cloned(), status: status.ok() })
        });
        let mut nodes: BTreeMap<NodeId, NodeReport> = join_all(reports).await.into_iter().collect();
        let (cluster_id, id) = (own.cluster_id, own.id);
        nodes.insert(id, NodeReport { status: Some(own), error: None });
        Ok(Cluster::new(cluster_id, id, nodes))
    }
}

impl Shared {
    /// Asks another node for a status. The error says why the node has not sent it.
    pub(crate) async fn status_of<T: DeserializeOwned>(
        &self,
        node: NodeId,
        address: &str,
        question: Question,
    ) -> Result<T, String> {
        // The time for the connection counts, too. A process that hangs does not even accept one.
        match timeout(STATUS_TIMEOUT, peers::ask(self, node, address, question, STATUS_TIMEOUT)).await {
            Ok(status) => status.map_err(|error| error.message),
            Err(_) => Err(format!("node {node} did not answer within {STATUS_TIMEOUT:?}")),
        }
    }
}
