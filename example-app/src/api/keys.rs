//! The routes under `/v3/kv/`: put, range, deleterange, txn and compaction.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use actix_web::{HttpRequest, rt, web};
use raft_actor::{Consistency, Node, Sessions, sessions::SessionOutput};
use raft_actor_client::{parse_consistency, requests::CONSISTENCY_HEADER};
use raft_net_http::api::SessionHeaders;
use tokio::{
    sync::{Mutex, Semaphore},
    time::timeout,
};

use super::{
    Answer, Api,
    body::Body,
    error::ApiError,
    outgoing::Outgoing,
    own_writes::OwnWrites,
    space::{Space, compact_before},
    watch::{self, Watches},
};
use crate::store::{Command, Compact, DeleteRange, Put, Range, Reply, Response, Scan, Store, Txn};

/// How many reads of many keys can run at the same time. Each can hold an answer of the maximum size.
const LONG_READS_MAX: usize = 16;
/// How long such a read waits until it can start.
const LONG_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The data that the routes for keys share.
pub struct Keys {
    pub(super) api: web::Data<Api<Sessions<Store>>>,
    pub(super) space: Space,
    pub(super) watches: Arc<Watches>,
    pub(super) outgoing: Outgoing,
    own_writes: Arc<OwnWrites>,
    long_reads: Semaphore,
    /// Held during one step of a long read, so that only one such step runs at a time.
    step: Mutex<()>,
}

pub(super) async fn put(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    let put: Put = body.decode()?;
    keys.write(&http, Command::Put(put)).await
}

pub(super) async fn range(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    let range: Range = body.decode()?;
    range.check()?;
    let consistency = consistency(&http, range.serializable)?;
    let response = keys.api.unless_rejected(keys.read(range, consistency)).await?;
    keys.answer_read(response).await
}

pub(super) async fn delete_range(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    let delete: DeleteRange = body.decode()?;
    keys.write(&http, Command::DeleteRange(delete)).await
}

pub(super) async fn txn(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    let txn: Txn = body.decode()?;
    if !txn.only_reads() {
        return keys.write(&http, Command::Txn(txn)).await;
    }
    let consistency = consistency(&http, txn.is_serializable())?;
    let read = keys.node().read_with(consistency, move |store| store.machine().read_txn(&txn));
    let response = keys.api.unless_rejected(read).await?;
    keys.answer_read(response).await
}

/// Answers when this node has deleted the old versions, regardless of `physical`.
pub(super) async fn compaction(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    let compact: Compact = body.decode()?;
    SessionHeaders::read(http.headers()).map_err(ApiError::invalid)?;
    // A large compaction takes several writes, so any of them can fail after the first has succeeded.
    let has_begun = compact_before(keys.node(), compact.revision).await.map_err(ApiError::maybe_done)?;
    let answer = keys.write(&http, Command::Compact(compact)).await;
    if has_begun { answer.map_err(ApiError::maybe_done) } else { answer }
}

impl Keys {
    /// Creates the API for keys. Call this function in an actix runtime. If the store would need more than
    /// `bytes_max` bytes of memory, writes are rejected. If `revisions` is above 0, the leader deletes older
    /// revisions.
    pub fn new(api: web::Data<Api<Sessions<Store>>>, bytes_max: u64, revisions: u64) -> Keys {
        let watches = Arc::default();
        rt::spawn(watch::notify(api.node.clone(), Arc::clone(&watches)));
        let own_writes: Arc<OwnWrites> = Arc::default();
        rt::spawn(Arc::clone(&own_writes).follow(api.node.clone()));
        Keys {
            api,
            space: Space::new(bytes_max, revisions),
            watches,
            outgoing: Outgoing::default(),
            own_writes,
            long_reads: Semaphore::new(LONG_READS_MAX),
            step: Mutex::new(()),
        }
    }

    pub(super) fn node(&self) -> &Node<Sessions<Store>> {
        &self.api.node
    }

    /// Submits a command, in the session that the headers name, if any.
    pub(super) async fn write(&self, http: &HttpRequest, command: Command) -> Answer {
        let session = SessionHeaders::read(http.headers()).map_err(ApiError::invalid)?;
        command.check()?;
        self.check_space(&command).await?;
        let keeps_revision: bool = matches!(command, Command::Compact(_) | Command::Alarm(_));
        match self.api.unless_rejected(session.write(self.node(), command)).await? {
            SessionOutput::Output(Response { revision, result }) => {
                let reply: Reply = result?;
                // A leader has the output from its own store. A follower's store can still lack the write.
                if !self.api.leader.is_this_node.load(Ordering::Relaxed) {
                    match keeps_revision {
                        true => self.api.barrier().await.map_err(|_| ApiError::timed_out())?,
                        false => self.own_writes.reach(revision).await?,
                    }
                }
                self.outgoing
                    .send_applied(self.api.header(revision), reply)
                    .await
                    .map_err(ApiError::maybe_done)
            }
            SessionOutput::Refused(error) => Err(error.into()),
            // Cannot happen: the state machine returns an output of the matching kind for each command.
            _ => Err(ApiError::internal("the store returned no answer to a command")),
        }
    }

    /// Reads a range in steps, so that the node can do other work in between.
    async fn read(&self, range: Range, consistency: Consistency) -> Result<Response, ApiError> {
        let mut scan = self.read_step(Scan::new(range), consistency).await?;
        if !scan.is_complete() {
            let permit = timeout(LONG_READ_TIMEOUT, self.long_reads.acquire()).await;
            let _permit = permit.map_err(|_| ApiError::overloaded())?;
            while !scan.is_complete() {
                scan.trim()?;
                let _turn = self.step.lock().await;
                // Only the first step needs a quorum, because all steps read the same revision.
                scan = self.read_step(scan, Consistency::Local).await?;
            }
        }
        Ok(scan.into_response())
    }

    async fn read_step(&self, mut scan: Scan, consistency: Consistency) -> Result<Scan, ApiError> {
        let step = move |store: &Sessions<Store>| scan.step(store.machine()).map(|()| scan);
        Ok(self.node().read_with(consistency, step).await??)
    }

    pub(super) async fn answer_read(&self, response: Response) -> Answer {
        self.outgoing.send(self.api.header(response.revision), response.result?).await
    }
}

/// Returns the consistency of a read. The header `Raft-Consistency` overrides `serializable` in the body.
fn consistency(http: &HttpRequest, serializable: bool) -> Result<Consistency, ApiError> {
    let Some(value) = http.headers().get(CONSISTENCY_HEADER) else {
        return Ok(if serializable { Consistency::Local } else { Consistency::Linearizable });
    };
    let invalid =
        |advice| ApiError::invalid(format!("the header {CONSISTENCY_HEADER} is not valid: {advice}"));
    parse_consistency(value.to_str().unwrap_or_default()).map_err(invalid)
}
