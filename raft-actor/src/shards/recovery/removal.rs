//! Keeps a group in the cluster while it may have the last copy of a shard.
//!
//! The map removes a leaving group as soon as it names no shard there, and the nodes then delete its files.
//! Released nodes apply that rule too. So this check precedes the two commands that can trigger it: the leave
//! itself, and the end of the last move.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, future::join_all, stream};

use super::missing::{look, search};
use crate::{
    error::WriteError,
    runtime::{Backoff, sleep, timeout},
    shards::{
        RETRY_MAX, RETRY_MIN,
        requests::{Owner, Reply, Request, Target, write_error},
        routing::Router,
        state::{GroupState, MapError, Placement, ShardMap, Stage},
    },
    types::{GroupId, ShardId},
};

const PROBES_MAX: usize = 128;

fn whole(group: GroupId) -> Target {
    Target { owner: Owner { generation: 0, group }, ..Target::NODE }
}

fn unconfirmed(cause: &str) -> String {
    format!("no other group confirms that it has the shard ({cause}); see `raftctl health`")
}

/// Fails if `group` may have a copy of a shard that the map expects elsewhere, but that is not there.
pub(crate) async fn check_removal(router: &Router, group: GroupId) -> Result<(), MapError> {
    let reply = router.send_to_group(whole(group), Request::Stages);
    let reply = timeout(router.runtime(), attempt_timeout(router), reply).await;
    let is_older = matches!(&reply, Some(Err(error)) if error.is_unknown_request());
    let stages: Option<BTreeMap<ShardId, (u64, Stage)>> = match reply {
        Some(Ok(Reply::Stages(bytes))) => postcard::from_bytes(&bytes).ok(),
        // The group is unavailable, or runs an older release. It may have a copy of any shard.
        _ => None,
    };
    // This map is at least as new as the stages.
    let map = &router.read_map().await.map_err(write_error)?;
    let Some(state) = map.groups.get(&group).map(|it| it.state) else { return Ok(()) };
    let silence = if stages.is_none() { "does not list its copies, so it " } else { "" };
    let refusal = |shard: ShardId, reason: &str| {
        MapError::Refused(format!(
            "group {group} {silence}may have the last copy of shard {shard}, and can't leave: {reason}"
        ))
    };
    // Older releases delete a copy without any confirmation, and a new group has none.
    let exempt = match is_older || state == GroupState::Starting {
        true => older_groups(router, map).await,
        false => BTreeSet::new(),
    };
    let mut copies = Vec::new();
    for (shard, placement) in map.placements().filter(|(_, it)| it.has_data()) {
        match stages.as_ref().map(|it| it.get(&shard)) {
            _ if placement.group == group || placement.moving_to == Some(group) => {}
            None if exempt.contains(&placement.group) => {}
            Some(Some(&(generation, Stage::Serving))) if generation > placement.generation => {
                return Err(refusal(shard, "the map has lost the move to it; try again in a moment"));
            }
            Some(Some((_, Stage::Serving | Stage::Frozen { .. }))) | None => copies.push(shard),
            Some(_) => {}
        }
    }
    let probe = |shard| async move { confirm(router, map, shard).await.map_err(|it| refusal(shard, &it)) };
    stream::iter(copies).map(probe).buffered(PROBES_MAX).try_collect().await
}

/// An operator must get the refusal before the request times out.
fn attempt_timeout(router: &Router) -> Duration {
    router.config.request_timeout / 4
}

/// Looks for a shard several times, because its group may be starting, or have a member that hangs.
async fn confirm(router: &Router, map: &ShardMap, shard: ShardId) -> Result<(), String> {
    let (runtime, placement) = (router.runtime(), map.placement(shard)?);
    let deadline = runtime.now().after(2 * attempt_timeout(router));
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    loop {
        let found = timeout(runtime, attempt_timeout(router), find(router, map, shard, placement)).await;
        match found.unwrap_or_else(|| Err(unconfirmed("the request has timed out"))) {
            Err(_) if runtime.now() < deadline => sleep(runtime, backoff.next(runtime.random())).await,
            result => return result,
        }
    }
}

/// Fails with the reason unless the shard is where the map expects it, or has moved on.
async fn find(router: &Router, map: &ShardMap, shard: ShardId, placement: Placement) -> Result<(), String> {
    // Unlike a search, this request takes no snapshot.
    let owner = Target { shard, owner: placement.owner(), waits: false };
    if let Ok(Reply::Index(_)) = router.send_to_group(owner, Request::Index(None)).await {
        return Ok(());
    }
    match search(router, map, shard, placement).await {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err("that shard is missing; if its copy has no group to move to, start one with \
                            `raftctl shard join`; see `raftctl health`"
            .to_owned()),
        Err(error) if error.downcast_ref() == Some(&WriteError::LEGACY_REPLY) => {
            Err("a node with release 0.1.1 can't report that shard; upgrade all nodes".to_owned())
        }
        Err(error) => Err(unconfirmed(&error.to_string())),
    }
}

/// Returns the groups that work, but run only releases before 0.1.3. To confirm all of its shards, such a
/// group would have to take a snapshot of each.
async fn older_groups(router: &Router, map: &ShardMap) -> BTreeSet<GroupId> {
    let is_older = |group| async move {
        let nothing = Target::without_shard(group);
        let read = look(router, nothing.shard, nothing.owner).await;
        read.err().is_none_or(|error| error.is_unknown_request())
            && router.send_to_group(nothing, Request::Index(None)).await.is_err()
    };
    let probes = map.groups.keys().map(|&group| async move {
        timeout(router.runtime(), attempt_timeout(router), is_older(group)).await?.then_some(group)
    });
    join_all(probes).await.into_iter().flatten().collect()
}
