//! Keeps a group in the cluster while it may have the last copy of a shard.
//!
//! The map removes a leaving group as soon as it names no shard there, and the nodes then delete its files.
//! Every replay applies that rule. So this check precedes the two commands that can trigger it: the leave
//! itself, and the end of the last move.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt, TryStreamExt, stream};

use super::missing::search;
use crate::{
    environment::runtime::{Backoff, sleep, timeout},
    model::types::{GroupId, ShardId},
    shards::{
        RETRY_MAX, RETRY_MIN,
        requests::{Owner, Reply, Request, Target, write_error},
        routing::Router,
        state::{MapError, Placement, ShardMap, Stage},
    },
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
    let stages: Option<BTreeMap<ShardId, (u64, Stage)>> = match reply {
        Some(Ok(Reply::Stages(bytes))) => postcard::from_bytes(&bytes).ok(),
        // The group is unavailable, and may have a copy of any shard.
        _ => None,
    };
    // This map is at least as new as the stages.
    let map = &router.read_map().await.map_err(write_error)?;
    if !map.groups.contains_key(&group) {
        return Ok(());
    }
    let silence = if stages.is_none() { "does not list its copies, so it " } else { "" };
    let refusal = |shard: ShardId, reason: &str| {
        MapError::Refused(format!(
            "group {group} {silence}may have the last copy of shard {shard}, and can't leave: {reason}"
        ))
    };
    let mut copies = Vec::new();
    for (shard, placement) in map.placements().filter(|(_, it)| it.has_data()) {
        match stages.as_ref().map(|it| it.get(&shard)) {
            _ if placement.group == group || placement.moving_to == Some(group) => {}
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
        Err(error) => Err(unconfirmed(&error.to_string())),
    }
}
