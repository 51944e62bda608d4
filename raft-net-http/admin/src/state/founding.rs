//! This node's part in the creation of a cluster. The [route](crate::routes::init) coordinates the nodes.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use raft_actor::{
    internal::{
        backups::{Chosen, Overview},
        has_history,
    },
    membership::Membership,
    node::AnyNode,
    types::{LogId, NodeId},
};
use raft_actor_protocol::{ApiError, error::ErrorKind};
use raft_net_http::internal::InitSettings;
use serde::{Deserialize, Serialize};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::process::Process;

/// What a node knows about a possible new cluster.
#[derive(Serialize, Deserialize)]
pub(crate) struct Candidacy {
    /// The initial members in its settings, or why it has none.
    pub(crate) members: Result<Membership, String>,
    pub(crate) join: bool,
    pub(crate) witness: bool,
    pub(crate) has_restore: bool,
    /// A node with data that has rejected this one.
    pub(crate) refused_by: Option<NodeId>,
    pub(crate) incarnation: u64,
    /// The end of its log and its genesis, unless it is empty.
    pub(crate) history: Option<(LogId, u64)>,
    pub(crate) chosen: Option<Result<Chosen, String>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Founding {
    /// The initial members with their incarnations. `None` only offers the backup to shards that await it.
    pub(crate) members: Option<Membership>,
    pub(crate) backup: Option<String>,
}

impl Process {
    pub(crate) async fn candidacy(&self, backup: Option<String>) -> Result<Candidacy, ApiError> {
        let (node, settings) = self.founder()?;
        // An existing cluster needs a moment to reach a node that has just started without its data.
        let contact_time: Duration = self.longest(|config| config.election_timeout_max).saturating_mul(2);
        sleep(contact_time.saturating_sub(self.serving_since.get().map_or(Duration::ZERO, Instant::elapsed)))
            .await;
        let status = node.status().await;
        let history = has_history(&status).then(|| (status.last_log_id, status.membership.genesis()));
        let read = spawn_blocking(move || Candidacy {
            join: settings.join,
            witness: settings.witness,
            has_restore: settings.has_restore,
            refused_by: status.refused_by,
            incarnation: status.incarnation,
            history,
            chosen: backup.map(|backup| settings.read(&backup)),
            members: settings.members,
        });
        read.await.map_err(|error| self.refusal(&error.to_string()))
    }

    /// Reads `backup_to`, for as long as that responds.
    pub(crate) async fn histories(&self) -> Result<Overview, ApiError> {
        let histories = self.founder()?.1.histories(self.change_timeout()).await;
        histories.map_err(|error| ApiError::new(ErrorKind::Conflict, format!("node {} {error}", self.id())))
    }

    /// Returns whether this call has founded the cluster. With shards, it lasts until they have their data.
    pub(crate) async fn found(&self, Founding { members, backup }: Founding) -> Result<bool, ApiError> {
        // Two downloads would share a file.
        let _turn = self.founding.lock().await;
        let (node, settings) = self.founder()?;
        let fetched = spawn_blocking(move || backup.map(|backup| settings.fetch(&backup)).transpose()).await;
        let fetched =
            fetched.unwrap_or_else(|error| Err(error.to_string())).map_err(|it| self.refusal(&it))?;
        let file: Option<PathBuf> = fetched.clone().map(|(file, _)| file);
        let founded: Result<bool, String> = match (self.groups(), members) {
            (Some(groups), members) => groups.found_shards(members, file).await,
            (None, Some(members)) => node.found_cluster(members, file).await,
            (None, None) => Ok(false),
        };
        if let Some(groups) = self.groups().filter(|_| founded.is_ok() && fetched.is_some()) {
            groups.shards_restored().await;
        }
        if let Some((download, true)) = fetched {
            // The next start deletes a file that stays.
            let _ = spawn_blocking(move || fs::remove_file(download)).await;
        }
        founded.map_err(|reason| self.refusal(&reason))
    }

    fn founder(&self) -> Result<(Arc<dyn AnyNode>, InitSettings), ApiError> {
        let node = self.host.main_group().filter(|_| self.groups().is_none() || self.is_sharded());
        node.zip(self.resources.init_settings().cloned()).ok_or_else(|| {
            let message = "`raftctl init` needs a program with `Settings`, and with one Raft group or \
                           shards; start the initial members once with `--join=false`";
            ApiError::new(ErrorKind::Conflict, message)
        })
    }

    fn refusal(&self, reason: &str) -> ApiError {
        ApiError::new(ErrorKind::Conflict, format!("node {} has created nothing: {reason}", self.id()))
    }
}
