//! `GET /raft/v1/backup`: a copy of the whole state, in the format of [`raft_actor::backup`].

use std::{
    io::{self, Write},
    thread,
    time::Duration,
};

use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::stream::{StreamExt, iter, try_unfold, unfold};
use raft_actor::{Groups, error::SnapshotError, node::Consistency, shards::ShardedBackup};
use raft_actor_protocol::{ApiError, error::ErrorKind};
use serde::Deserialize;
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc},
    time::{sleep, timeout},
};

use crate::{answer::Failure, state::shared::Shared, target::Target};

/// The maximum number of backups that a node sends at the same time.
pub(crate) const BACKUPS_MAX: usize = 2;

/// The maximum number of pieces that wait for the client. Each of them has up to 256 KiB. When the queue is
/// full, the thread that reads the state waits.
const PIECES_MAX: usize = 4;

/// How long the response waits for the first piece of the state. Until then, an error has a status and a
/// body.
const START_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
pub(crate) struct Wanted {
    /// Whether the state of this node is good enough, even if no leader can confirm that it is current.
    #[serde(default)]
    stale: bool,
    /// Whether the backup of a sharded cluster ends after its header, which identifies the cluster.
    #[serde(default)]
    header_only: bool,
}

pub(crate) async fn save(
    target: Target,
    request: HttpRequest,
    wanted: Result<web::Query<Wanted>, actix_web::Error>,
) -> Result<HttpResponse, Failure> {
    let invalid = |error: actix_web::Error| ApiError::new(ErrorKind::Invalid, error.to_string());
    let Wanted { stale, header_only } = wanted.map_err(invalid)?.into_inner();
    let consistency = if stale { Consistency::Local } else { Consistency::Linearizable };
    let client: Option<String> = request.peer_addr().map(|address| address.ip().to_string());
    if let Some(groups) = target.shared.process.groups().filter(|_| target.shared.process.is_sharded()) {
        if header_only {
            return header_of_shards(&target, groups).await;
        }
        return save_shards(&target, groups, consistency, client).await;
    }
    let (node, shared) = (target.local()?.node, target.shared);
    let permit: OwnedSemaphorePermit = permit(&shared)?;
    if node.membership().await.is_witness(node.id()) {
        let message = format!("node {} is a witness and has no state; use another node", node.id());
        return Err(ApiError::new(ErrorKind::Unavailable, message).into());
    }
    let backup = node.backup(consistency).await?;
    let (pieces, mut body) = mpsc::channel(PIECES_MAX);
    *shared.last_backup.error() = None;
    let group: u32 = node.group().0;
    let write = move || {
        let _permit = permit;
        let index: u64 = backup.last().index.0;
        match backup.write_to(shared.process.cluster_id, &mut Pieces(&pieces)) {
            Ok(()) => {
                tracing::info!(group, index, stale, client, "sent a backup");
                shared.last_backup.set_to_now();
            }
            Err(error) => {
                tracing::warn!(%error, "a backup was not completed");
                if let Some(error) = SnapshotError::of_view(&error) {
                    *shared.last_backup.error() = Some(error.to_string());
                }
                // This closes the connection. The client may have closed it already.
                let _ = pieces.blocking_send(Err(error));
            }
        }
    };
    // The state machine can take as long as it wants, so it gets a thread of its own.
    let thread = thread::Builder::new().name("raft-backup".to_owned()).spawn(write);
    thread
        .map_err(|error| ApiError::new(ErrorKind::Unavailable, format!("cannot start a thread: {error}")))?;
    let header: Option<io::Result<web::Bytes>> = body.recv().await;
    let first: Option<io::Result<web::Bytes>> = timeout(START_TIMEOUT, body.recv()).await.ok().flatten();
    if let Some(error) = first.as_ref().and_then(|piece| SnapshotError::of_view(piece.as_ref().err()?)) {
        return Err(error.clone().into());
    }
    let rest = unfold(body, async |mut body| body.recv().await.map(|piece| (piece, body)));
    let body = iter(header.into_iter().chain(first)).chain(rest);
    Ok(HttpResponse::Ok().content_type("application/octet-stream").streaming(body))
}

async fn header_of_shards(target: &Target, groups: &Groups) -> Result<HttpResponse, Failure> {
    let backup = groups.backup_shards(target.shared.process.cluster_id, Consistency::Local).await;
    let header = backup.map_err(ApiError::from)?.next_piece().await.map_err(ApiError::from)?;
    Ok(HttpResponse::Ok().content_type("application/octet-stream").body(header.unwrap_or_default()))
}

async fn save_shards(
    target: &Target,
    groups: &Groups,
    consistency: Consistency,
    client: Option<String>,
) -> Result<HttpResponse, Failure> {
    if target.group.is_some() {
        let message = "one group of a sharded cluster can't be restored; name no group, and save all shards";
        return Err(ApiError::new(ErrorKind::Conflict, message).into());
    }
    let shared: web::Data<Shared> = target.shared.clone();
    let permit: OwnedSemaphorePermit = permit(&shared)?;
    let backup: ShardedBackup =
        groups.backup_shards(shared.process.cluster_id, consistency).await.map_err(ApiError::from)?;
    *shared.last_backup.error() = None;
    let stale: bool = consistency == Consistency::Local;
    let state = (backup, shared, client, permit);
    let body = try_unfold(state, move |(mut backup, shared, client, permit)| async move {
        match backup.next_piece().await {
            Ok(Some(piece)) => Ok(Some((piece, (backup, shared, client, permit)))),
            Ok(None) => {
                let skipped = backup.skipped_members();
                tracing::info!(stale, ?skipped, client, "sent a backup");
                if stale {
                    shared.last_backup.skipped().clone_from(skipped);
                }
                shared.last_backup.set_to_now();
                Ok(None)
            }
            Err(error) => {
                tracing::warn!(%error, "a backup was not completed");
                *shared.last_backup.error() = Some(error.to_string());
                // Without a pause, the server would close the connection before it has sent the status.
                sleep(START_TIMEOUT).await;
                Err(error)
            }
        }
    });
    Ok(HttpResponse::Ok().content_type("application/octet-stream").streaming(body))
}

fn permit(shared: &Shared) -> Result<OwnedSemaphorePermit, ApiError> {
    shared.backups.clone().try_acquire_owned().map_err(|_| {
        let message = format!("this node already sends {BACKUPS_MAX} backups; try again later");
        ApiError::new(ErrorKind::Unavailable, message)
    })
}

/// `GET /raft/v1/backup/error`: why the node has ended the last backup. A response that has begun can
/// only break off, so the client asks for the cause afterwards.
pub(crate) async fn last_error(shared: web::Data<Shared>) -> web::Json<Option<String>> {
    web::Json(shared.last_backup.error().clone())
}

/// `GET /raft/v1/backup/skipped`: the members that this node's last stale backup of shards has skipped.
pub(crate) async fn last_skipped(shared: web::Data<Shared>) -> HttpResponse {
    HttpResponse::Ok().json(&*shared.last_backup.skipped())
}

/// Sends what is written to the client.
struct Pieces<'a>(&'a mpsc::Sender<io::Result<web::Bytes>>);

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(web::Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::Error::other("the client has closed the connection"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
