//! Keeps a group in the cluster while it may have the last copy of a shard.
//!
//! The map removes a leaving group as soon as it names no shard there, and the nodes then delete its files.
//! Released nodes apply that rule too. So this check precedes the two commands that can trigger it: the leave
//! itself, and the end of the last move.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::{
    data_group::{Owner, Stage},
    map::{MapError, Placement, ShardMap},
    migration::{RETRY_MAX, RETRY_MIN},
    requests::{Reply, Request},
    routing::{Router, Target, write_error},
};
use crate::{
    error::WriteError,
    runtime::{Backoff, sleep, timeout},
    types::{GroupId, ShardId},
};

const PROBES_MAX: usize = 128;

impl Router {
    /// Fails if `group` may have a copy of a shard that the map expects elsewhere, but that is not there.
    pub(super) async fn check_removal(&self, group: GroupId) -> Result<(), MapError> {
        let holder = Target { owner: Owner { generation: 0, group }, ..Target::NODE };
        let reply = self.send_to_group(holder, Request::Stages);
        let stages = match timeout(self.runtime(), self.attempt_timeout(), reply).await {
            Some(Ok(Reply::Stages(stages))) => Some(stages),
            // The group is unavailable, or runs an older release. It may have a copy of any shard.
            _ => None,
        };
        // This map is at least as new as the stages.
        let map = &self.read_map().await.map_err(write_error)?;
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
        let probe = |shard| async move { self.confirm(map, shard).await.map_err(|it| refusal(shard, &it)) };
        stream::iter(copies).map(probe).buffered(PROBES_MAX).try_collect().await
    }

    /// An operator must get the refusal before the request times out.
    fn attempt_timeout(&self) -> Duration {
        self.config.request_timeout / 4
    }

    /// Looks for a shard several times, because its group may be starting, or have a member that hangs.
    async fn confirm(&self, map: &ShardMap, shard: ShardId) -> Result<(), String> {
        let (runtime, placement) = (self.runtime(), map.placement(shard)?);
        let deadline = runtime.now().after(2 * self.attempt_timeout());
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let found = timeout(runtime, self.attempt_timeout(), self.find(map, shard, placement)).await;
            match found.unwrap_or_else(|| Err(unavailable(placement, "it does not respond"))) {
                Err(_) if runtime.now() < deadline => sleep(runtime, backoff.next(runtime.random())).await,
                result => return result,
            }
        }
    }

    /// Fails with the reason unless the shard is where the map expects it, or has moved on.
    async fn find(&self, map: &ShardMap, shard: ShardId, placement: Placement) -> Result<(), String> {
        let owner = Target { shard, owner: placement.owner(), waits: false };
        // Unlike a search, this request takes no snapshot. Releases before 0.1.3 do not know it.
        let is_redirected = match self.send_to_group(owner, Request::Index(None)).await {
            Ok(Reply::Index(_)) => return Ok(()),
            outcome => outcome.is_ok(),
        };
        match self.search(map, shard, placement).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err("that shard is missing; if its copy has no group to move to, start one with \
                                `raftctl shard join`; see `raftctl health`"
                .to_owned()),
            Err(error) => match error.downcast_ref() {
                // Release 0.1.1 knows neither request, and must not block every leave during an upgrade.
                Some(WriteError::Malformed | WriteError::Rejected { .. }) if !is_redirected => Ok(()),
                _ => Err(unavailable(placement, &error.to_string())),
            },
        }
    }
}

fn unavailable(placement: Placement, cause: &str) -> String {
    format!("that shard is unavailable in group {} ({cause}); see `raftctl health`", placement.group)
}
