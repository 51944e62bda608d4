//! Decides when group 0 may repair a node that has returned without its data groups.
//!
//! The node may only lack its volume. After the repair, group 0 rejects that volume, so the data groups on it
//! never start again. The repair therefore waits while one of them has no leader.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    environment::{
        runtime::{on_worker, sleep},
        storage::{GroupStorage, StorageError},
    },
    model::{
        status::{Evidence, Status, missing::Method},
        types::{GroupId, NodeId, Role},
    },
    node::{AnyNode, Responses, groups::Groups},
    shards::{MAP_GROUP, routing::Router, state::ShardMap},
};

const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Returns false if the storage can't tell.
pub(crate) async fn lacks_data_groups(groups: &Groups, storage: Arc<dyn GroupStorage>) -> bool {
    let missing = groups.missing().clone();
    let stored = move || {
        // A storage that protects replicas may need to read its files for this.
        if missing.contains(Method::ProtectReplicas) {
            missing.or_default(Method::Damage, storage.damage(MAP_GROUP));
        }
        let stored = storage.stored_groups();
        missing.add_if(matches!(stored, Err(StorageError::Unsupported)), Method::StoredGroups);
        stored
    };
    let stored = on_worker(groups.runtime(), "storage", stored).await;
    stored.and_then(Result::ok).is_some_and(|stored| stored.iter().all(|group| *group == MAP_GROUP))
}

/// The task of the map's leader.
pub(crate) async fn allow_repairs(router: Arc<Router>) {
    let mut reported: BTreeSet<NodeId> = BTreeSet::new();
    loop {
        sleep(router.runtime(), CHECK_EVERY).await;
        let Status { empty_peers, addresses, .. } = router.map_node.status().await;
        reported.retain(|node| empty_peers.contains(node));
        if empty_peers.is_empty() {
            continue;
        }
        let others = router.groups.survey(&router.config).with_members(addresses).ask().await;
        let (own, map) = (router.groups.evidence().await, router.map.get());
        for node in empty_peers {
            let Some(group) = group_in_need(node, &map, &own, &others) else {
                router.map_node.allow_repair(node);
                continue;
            };
            if reported.insert(node) {
                let action = format!(
                    "does not repair node {node} yet, because group {group} has no leader and may need its \
                     volume{}",
                    others.describe_errors()
                );
                tracing::warn!(
                    node = %router.groups.id(), "self-repair: this node {action}"
                );
                router.map_node.publish_self_repair(action);
            }
        }
    }
}

/// Returns a data group that may need the former volume of a node.
fn group_in_need(node: NodeId, map: &ShardMap, own: &Evidence, others: &Responses) -> Option<GroupId> {
    let recorded = own.groups.get(&MAP_GROUP).map(|it| it.membership.incarnation(node));
    // A node that has lost only group 0 needs the repair before it can start its data groups.
    let lacks_only_map = |process: &Evidence| {
        !process.lacks_data_groups
            && process.groups.get(&MAP_GROUP).is_some_and(|it| Some(it.incarnation) != recorded)
            && process.layout.is_some()
    };
    let may_lack_volume = !others.is_unsupported() && !others.of_node(node).any(lacks_only_map);
    let leads = |status: &Status| status.role == Role::Leader;
    let has_leader = |id: &GroupId| others.statuses(*id).chain(own.groups.get(id)).any(leads);
    // A group that has never had a leader has no data, and may need the node for its first election.
    let groups = map.groups.iter().filter(|(_, it)| it.members.contains(&node) && it.members_index.is_some());
    groups.map(|(id, _)| *id).find(|id| may_lack_volume && !has_leader(id))
}
