//! What a sharded node adds to its [`Groups`]: a mailbox for requests, evidence for the health model, and
//! backups.

use std::{
    any::Any,
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, Weak, atomic::Ordering},
};

use tokio::sync::mpsc;

use super::{
    backup::{ShardedBackup, found, restored},
    components::Components,
    moves::Arrivals,
    replicas::{CHECK_EVERY, prepare_stop},
    routing::Router,
    state::ShardMap,
};
use crate::{
    environment::{
        runtime::{BoxFuture, Watch, on_worker, sleep},
        storage::GroupStorage,
    },
    model::{
        error::ReadError,
        membership::Membership,
        message::Envelope,
        status::{Alarm, Evidence, ShardLayout, problems::ProblemKind},
        types::{ClusterId, GroupId},
    },
    node::{AnyNode, Consistency, groups::Groups, running_groups::Extension},
};

const SHARD_MESSAGES_MAX: usize = 1 << 16;

pub(super) struct ShardExtension {
    /// Receives the requests for shards and their replies. If it is full, they are dropped and time out.
    mailbox: mpsc::Sender<Envelope>,
    layout: Watch<(Arc<ShardLayout>, Option<Alarm>)>,
    /// The router owns the groups, and they own this extension.
    source: Weak<Router>,
    components: Weak<Components>,
    /// A stopped node must release its files.
    storage: Weak<dyn GroupStorage>,
    /// Whether the node has started without the files of any data group.
    began_empty: bool,
}

impl ShardExtension {
    /// Adds the extension to the router's groups. Also returns the other end of its mailbox.
    pub(super) fn attach(
        router: &Arc<Router>,
        components: &Arc<Components>,
        storage: Weak<dyn GroupStorage>,
        began_empty: bool,
    ) -> (Arc<ShardExtension>, mpsc::Receiver<Envelope>) {
        let (mailbox, messages) = mpsc::channel(SHARD_MESSAGES_MAX);
        let (layout, source, components) =
            (Watch::default(), Arc::downgrade(router), Arc::downgrade(components));
        let extension =
            Arc::new(ShardExtension { mailbox, layout, source, components, storage, began_empty });
        router.groups.set_extension(extension.clone());
        (extension, messages)
    }

    fn upgrade(&self) -> Option<(Arc<Router>, Arc<Components>)> {
        self.source.upgrade().zip(self.components.upgrade())
    }

    fn follow(&self, map: &ShardMap) {
        let alarm: Option<Alarm> = map.awaiting_backup().next().map(|_| match map.restores {
            Some(_) => ProblemKind::RestoreInProgress.alarm(
                "The cluster is restoring a backup. `raftctl shard list` counts the missing shards. If they \
                 don't get fewer, run `raftctl init --restore` with that backup, and read the nodes' logs.",
            ),
            None => ProblemKind::ShardsAwaitBackup
                .alarm("The shards of a lost group have no data. Run `raftctl shard recover` again."),
        });
        self.layout.set((Arc::new(map.into()), alarm));
    }
}

/// Updates the router's copy of the map.
pub(super) async fn follow_map(router: Arc<Router>, arrivals: Arc<Arrivals>, extension: Arc<ShardExtension>) {
    // Catch up first. An old map could start a group that has left, or start it with its initial members
    // although this node was replaced since then.
    while router.map_node.read(|_| ()).await.is_err() {
        sleep(router.runtime(), CHECK_EVERY).await;
    }
    router.peers.set_nodes(router.map_node.membership().await);
    loop {
        let known = router.map.get().revision;
        match router.map_node.wait_for(move |map| (map.0.revision > known).then(|| map.0.clone())).await {
            Ok(map) => {
                router.peers.follow(&map);
                extension.follow(&map);
                arrivals.follow(&map, router.runtime().now());
                if router.config.self_repair {
                    router.map_node.set_data_nodes(map.data_nodes());
                }
                router.map.set(Arc::new(map));
            }
            Err(_) => sleep(router.runtime(), CHECK_EVERY).await,
        }
    }
}

impl Extension for ShardExtension {
    fn deliver(&self, envelope: Envelope) -> bool {
        self.mailbox.try_send(envelope).is_ok()
    }

    fn prepare_shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some((router, components)) = self.upgrade() {
                prepare_stop(&router, &components.lifecycle.is_leaving).await;
            }
        })
    }

    fn stored_groups(&self) -> BoxFuture<'_, Result<Vec<GroupId>, String>> {
        Box::pin(async {
            const STOPPED: &str = "the node has stopped";
            let (router, storage) = self.source.upgrade().zip(self.storage.upgrade()).ok_or(STOPPED)?;
            let groups = on_worker(router.runtime(), "storage", move || storage.stored_groups()).await;
            groups.ok_or(STOPPED)?.map_err(|error| format!("`GroupStorage::stored_groups` fails: {error}"))
        })
    }

    fn evidence(&self) -> Evidence {
        let (layout, alarm): (Arc<ShardLayout>, Option<Alarm>) = self.layout.get();
        let mut evidence = Evidence {
            lacks_data_groups: self.began_empty && layout.members.is_empty(),
            layout: Some(Arc::unwrap_or_clone(layout)),
            alarms: Vec::from_iter(alarm),
            ..Evidence::default()
        };
        if let Some((router, components)) = self.upgrade() {
            evidence.settings = router.config.common_settings();
            evidence.is_starting_groups =
                !self.began_empty && !components.lifecycle.has_started_replicas.load(Ordering::Relaxed);
            for (group, _) in router.replicas.all().iter().filter(|(_, it)| !it.has_stopped()) {
                components.missing.add_to(&mut evidence, *group);
            }
            let leads = |group: &GroupId| router.reported_leader(*group) == Some(router.groups.id());
            evidence.alarms.extend(components.arrivals.alarms(router.runtime().now(), leads));
        }
        evidence
    }
}

impl Groups {
    /// Returns the data groups of a sharded cluster, including those on other nodes. The set is empty until
    /// this node has the shard map. Returns `None` if the application is not sharded.
    pub fn data_groups(&self) -> Option<BTreeSet<GroupId>> {
        let extension: Arc<dyn Any> = self.extension()?;
        Some(extension.downcast_ref::<ShardExtension>()?.layout.get().0.members.keys().copied().collect())
    }

    /// Does the same as [`ShardedNode::backup`](super::ShardedNode::backup), for tools that don't know the
    /// type of the state machine.
    ///
    /// # Errors
    ///
    /// Also [`ReadError::Stopped`] if no sharded node runs in these groups.
    pub async fn backup_shards(
        &self,
        cluster_id: ClusterId,
        consistency: Consistency,
    ) -> Result<ShardedBackup, ReadError> {
        ShardedBackup::begin(self.router().ok_or(ReadError::Stopped)?.0, cluster_id, consistency).await
    }

    /// Does the same as `AnyNode::found_cluster` for group 0. Without `members`, it only offers the backup to
    /// a restore that has begun. Keep that file until `shards_restored` returns. Both methods are public only
    /// for the admin routes.
    #[doc(hidden)]
    pub fn found_shards(
        &self,
        members: Option<Membership>,
        backup: Option<PathBuf>,
    ) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            let (router, components) = self.router().ok_or("it has stopped")?;
            found(&router, &components.restores, members, backup).await
        })
    }

    #[doc(hidden)]
    pub fn shards_restored(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some((router, _)) = self.router() {
                restored(&router).await;
            }
        })
    }

    fn router(&self) -> Option<(Arc<Router>, Arc<Components>)> {
        let extension: Arc<dyn Any> = self.extension()?;
        extension.downcast_ref::<ShardExtension>()?.upgrade()
    }
}
