//! `POST /raft/v1/compare`: lets every replica compute a digest of its state at the same entry.

use std::{cell::Cell, time::Duration};

use actix_web::web;
use futures_util::future::join_all;
use raft_actor::types::{ClusterTime, GroupId};
use raft_actor_protocol::{ApiError, Compared, NodeStatus, error::ErrorKind};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use crate::{answer::Answer, rpc::Question, target::Target};

/// How long a node may take. A large database takes minutes, and `raftctl` waits for ten.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(540);

/// The request must reach all nodes before they apply an entry with the chosen time.
const LEAD_TIME: Duration = Duration::from_millis(500);

/// A write can overtake the request on one node. Its digest is then from a later entry.
const ATTEMPTS_MAX: usize = 3;

/// After this time, a leader gives up waiting for its turn, and digests an entry that no follower has.
const TURN_WAIT_MAX: Duration = Duration::from_secs(100);

const POLL_MAX: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
pub(crate) struct Wanted {
    /// Whether the client understands digests from two entries, so that the leader need not pause.
    #[serde(default)]
    in_turns: bool,
}

pub(crate) async fn compare(
    target: Target,
    wanted: Result<web::Query<Wanted>, actix_web::Error>,
) -> Answer<Compared> {
    let in_turns = wanted.map_err(|error| ApiError::new(ErrorKind::Invalid, error.to_string()))?.in_turns;
    let allows_turns = Cell::new(in_turns);
    let mut compared: Compared = ask_all(&target, &allows_turns).await?;
    for _ in 1..ATTEMPTS_MAX {
        if !compared.is_aligned() && compared.failed.is_empty() {
            compared = ask_all(&target, &allows_turns).await?;
        }
    }
    Ok(web::Json(compared))
}

/// Clears `allows_turns` if another attempt with turns would fail, too.
async fn ask_all(target: &Target, allows_turns: &Cell<bool>) -> Result<Compared, ApiError> {
    let in_turns = allows_turns.get();
    let NodeStatus { members, .. } = target.member().await?;
    let group: GroupId = match target.group {
        Some(group) => group,
        None => target.local()?.node.group(),
    };
    let surveyed = Instant::now();
    let last: ClusterTime = target.shared.survey(Some(group)).await.last_log_time();
    // That time can be as old as the survey, and the request travels as long again.
    let time: ClusterTime = last.after(LEAD_TIME + 2 * surveyed.elapsed());
    let digest = async |node| match node == target.shared.process.id() {
        true => timeout(DIGEST_TIMEOUT, target.local()?.digest(time, in_turns)).await.unwrap_or_else(|_| {
            Err(ApiError::new(ErrorKind::Unavailable, format!("it took longer than {DIGEST_TIMEOUT:?}")))
        }),
        false => {
            let question = if in_turns { Question::DigestInTurn(time) } else { Question::Digest(time) };
            target.ask(node, &members, question, DIGEST_TIMEOUT).await
        }
    };
    // A witness has no state.
    let nodes = members.addresses.keys().copied().filter(|node| !members.witnesses.contains(node));
    let (mut compared, began) = (Compared::default(), Instant::now());
    for (node, outcome) in join_all(nodes.map(async |node| (node, digest(node).await))).await {
        match outcome {
            Ok(digest) => drop(compared.digests.insert(node, digest)),
            Err(error) => drop(compared.failed.insert(node, error.message)),
        }
    }
    // With a large state, the leader digests a later entry, together with a follower that may be slower.
    let deadline = Instant::now() + began.elapsed().min(POLL_MAX);
    while in_turns && !compared.is_aligned() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        compared.further = target.shared.survey(Some(group)).await.digests(group);
        for digests in compared.further.values_mut() {
            digests.retain(|digest| compared.digests.values().any(|it| it.last == digest.last));
        }
    }
    allows_turns.update(|allows| allows && began.elapsed() < TURN_WAIT_MAX);
    Ok(compared)
}
