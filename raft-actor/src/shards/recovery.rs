//! Finds and restores the shards that a group or the map has lost.

pub(super) mod missing;
mod removal;

use bytes::Bytes;

use self::missing::{Absence, latest_copy, look, search};
pub(super) use self::{
    missing::{MissingShards, is_current},
    removal::check_removal,
};
use super::{
    backup::{RETRY_AFTER, Restores, awaiting, install, open, read_placement, remove_mark},
    requests::{BackupRequest, CopyInfo, Owner, Reply, Request, Target, problem, unreachable, write_error},
    routing::Router,
    state::{MapChange, MapCommand, MapError, ShardMap},
    versions::probe,
};
use crate::{
    environment::runtime::{BoxFuture, sleep},
    model::types::{GroupId, NodeId, ShardId, Time},
    node::Consistency,
};

/// Returns where a shard must be restored if it is [`missing`]. If its own group is unavailable, it does not
/// count as missing, so that a caller can send all shards of a backup.
///
/// The data comes from the group `holder`, or else from a backup. Only one source gets a target, so that
/// two can't open different generations: the latest copy, or a backup if no copy is left.
pub(super) async fn lost(
    router: &Router,
    shard: ShardId,
    holder: Option<GroupId>,
) -> Result<Option<Target>, MapError> {
    let placement = read_placement(router, shard).await?;
    let target = Target { shard, owner: placement.owner(), waits: false };
    let is_redirected =
        async || matches!(router.send_to_group(target, Request::Index(None)).await, Ok(Reply::Redirect(_)));
    if !placement.has_data() || !is_redirected().await {
        return Ok(None);
    }
    let map = router.read_map().await.map_err(write_error)?;
    let Ok(Some(Absence::Lost(last))) = search(router, &map, shard, placement).await else {
        return Ok(None);
    };
    let latest = latest_copy(router, &map, shard).await.map_err(MapError::Refused)?;
    let is_usable =
        |it: &Owner| it.generation < placement.generation || placement.moving_to == Some(it.group);
    match latest.filter(is_usable).map(|it| it.group) {
        source if source == holder => {}
        Some(group) if holder.is_none() => {
            return Err(MapError::Refused(format!(
                "shard {shard} needs no backup, because it continues from a copy in group {group}; wait \
                 for that, and if nothing changes, give it a further group with `raftctl shard join`"
            )));
        }
        _ => return Ok(None),
    }
    // The first part would replace the holder's copy.
    if last == target.owner && holder != Some(last.group) {
        return Ok(Some(target));
    }
    // A move can't be cancelled. This one ends without data, and the next attempt finds another group.
    if let Some(group) = holder.filter(|it| placement.moving_to == Some(*it)) {
        let generation = placement.generation + 1;
        let arrived = MapCommand::Diverted { shard, generation, group, frozen_for: group };
        return router.map_node.write(arrived).await?.map(|()| None).map_err(MapError::Refused);
    }
    // The group can't open this generation, so the shard must move on.
    let no_group = || format!("no group can take shard {shard}; start one with `raftctl shard join`");
    let others = map.active_groups().filter(|it| *it != placement.group && holder != Some(*it));
    let to = placement.moving_to.or(others.min_by_key(|it| *it != last.group));
    let to = to.ok_or_else(|| MapError::Refused(no_group()))?;
    let change = MapCommand::Change(MapChange::Move { shard, to });
    router.map_node.write(change).await?.map_err(MapError::Refused)?;
    Ok(Some(Target { owner: Owner { generation: placement.generation + 1, group: to }, ..target }))
}

/// Returns the group for which a shard was frozen, or `None` if the source has lost this generation.
pub(super) async fn frozen_for(router: &Router, source: Target) -> Result<Option<GroupId>, String> {
    let take = BackupRequest::look(Consistency::Local);
    for node in router.members(source.owner.group) {
        match router.send_to_node(node, source, Request::Backup(take.clone())).await {
            Ok(Reply::Copy(CopyInfo { generation, frozen_for: Some(group), .. }))
                if generation == source.owner.generation =>
            {
                return Ok(Some(group));
            }
            _ => {}
        }
    }
    match look(router, source.shard, source.owner).await {
        Ok(Reply::Redirect(_)) => Ok(None),
        _ => Err("no member of that group reports the frozen shard".to_owned()),
    }
}

/// Returns whether a member can serve a linearizable read, or leads the group. Reads also fail if the
/// group is overloaded, and this node may have no connection to the leader.
async fn has_quorum(router: &Router, group: GroupId, responding: &[NodeId]) -> Result<bool, MapError> {
    let (nothing, read) = (Target::without_shard(group), BackupRequest::look(Consistency::Linearizable));
    let members: Vec<NodeId> =
        router.members(group).into_iter().filter(|it| responding.contains(it)).collect();
    let deadline: Time = router.runtime().now().after(router.config.request_timeout);
    for &node in &members {
        if router.send_to_node(node, nothing, Request::Backup(read.clone())).await.is_ok() {
            return Ok(true);
        }
    }
    loop {
        for &node in &members {
            match router.send_to_node(node, Target::NODE, Request::Leads(group)).await {
                Ok(Reply::Leads(true)) => return Ok(true),
                Ok(Reply::Leads(false)) => {}
                other => return Err(unreachable(format!("node {node}: {}", problem(other))).into()),
            }
        }
        // A read that was rejected has not waited for an election.
        if members.is_empty() || router.runtime().now() >= deadline {
            return Ok(false);
        }
        sleep(router.runtime(), RETRY_AFTER).await;
    }
}

/// This future and the next two are boxed, because an application would otherwise compile them again.
pub(super) fn give_up_group(router: &Router, group: GroupId) -> BoxFuture<'_, Result<(), MapError>> {
    Box::pin(async move {
        let map: ShardMap = router.read_map().await.map_err(write_error)?;
        if map.lost_groups.contains(&group) {
            return Ok(());
        }
        // The members of the groups come from this node's copy.
        router.map.wait_for(|copy| copy.revision >= map.revision).await;
        let mut responding: Vec<NodeId> = Vec::new();
        for node in router.map_node.membership().await.nodes().collect::<Vec<_>>() {
            responding.extend(probe(router, node).await.map(|_| node));
        }
        if has_quorum(router, group, &responding).await? {
            return Err(MapError::Refused(format!("group {group} has a quorum, so it needs no recovery")));
        }
        let mut targets: Vec<GroupId> = Vec::new();
        for other in map.active_groups().filter(|other| *other != group).collect::<Vec<_>>() {
            if has_quorum(router, other, &responding).await? {
                targets.push(other);
            }
        }
        router.map_node.write(MapCommand::GiveUp { group, targets }).await?.map_err(MapError::Refused)?;
        tracing::warn!(
            %group, "a group was given up; its shards await their data from a backup"
        );
        Ok(())
    })
}

pub(super) fn install_shard<'a>(
    router: &'a Router,
    restores: &'a Restores,
    shard: ShardId,
    is_first: bool,
    part: Bytes,
) -> BoxFuture<'a, Result<(), MapError>> {
    Box::pin(async move {
        let target = match lost(router, shard, None).await? {
            None => awaiting(router, shard).await?,
            target => target,
        };
        let Some(target) = target else { return Ok(()) };
        install(router, restores, target, is_first, part).await
    })
}

pub(super) fn open_shard(
    router: &Router,
    shard: ShardId,
    version: u32,
    checksum: u32,
) -> BoxFuture<'_, Result<(), MapError>> {
    Box::pin(async move {
        if let Some(target) = lost(router, shard, None).await? {
            return open(router, target, version, checksum).await;
        }
        let Some(target) = awaiting(router, shard).await? else { return Ok(()) };
        open(router, target, version, checksum).await?;
        remove_mark(router, target).await
    })
}
