//! `GET /raft/v1/events`: streams the events of all nodes as server-sent events.
//!
//! `event: change` contains a [`ChangeEvent`]. `event: status` contains a [`StatusEvent`]: each node sends
//! its status 10 times per second, unless the query contains `status=false`. The first event of each node is
//! always a status, and its changes are relative to it. Repairs at startup precede every stream, so they
//! follow that status, with sequence number 0.
//!
//! A comment every second keeps the connection alive. If a client reads nothing for some seconds, the stream
//! ends.

mod words;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    convert::Infallible,
    mem,
    time::Duration,
};

use actix_web::{
    HttpResponse, rt,
    web::{self, Bytes},
};
use futures_util::stream::{StreamExt, poll_fn};
use raft_actor::{
    events::{Event, EventKind},
    types::NodeId,
};
use raft_actor_protocol::{
    ApiError, NodeStatus,
    error::ErrorKind,
    events::{ChangeEvent, StatusEvent},
};
use serde::Deserialize;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout, timeout_at},
};

use self::words::{Unreachable, Writes, narrate};
use crate::{
    answer::{Failure, json},
    rpc::{self, Question, Selection},
    state::{
        clock::{Clock, now},
        history::History,
        local::LocalNode,
    },
    target::Target,
};

/// How many events are queued per client. Further events are dropped and counted.
const QUEUE_MAX: usize = 1024;
/// How many pieces are queued for a connection.
pub(crate) const PIECES_MAX: usize = 16;
/// How many clients can receive events at the same time.
pub(crate) const LISTENERS_MAX: usize = 64;
/// How often a status is sent.
const STATUS_EVERY: Duration = Duration::from_millis(100);
const HEARTBEAT: &str = ": heartbeat\n\n";
/// How often a comment is sent to keep the connection alive.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// A stream ends if its client reads nothing for this long, or if another node sends nothing.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);
/// How often to look for members whose events are missing.
const CONNECT_EVERY: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub(crate) struct Wanted {
    #[serde(default = "yes")]
    status: bool,
    #[serde(default)]
    words: bool,
}

fn yes() -> bool {
    true
}

pub(crate) async fn listen(
    mut target: Target,
    wanted: Result<web::Query<Wanted>, actix_web::Error>,
) -> Result<HttpResponse, Failure> {
    let invalid = |error: actix_web::Error| ApiError::new(ErrorKind::Invalid, error.to_string());
    let Wanted { status, words } = wanted.map_err(invalid)?.into_inner();
    if words && target.group.is_none() {
        // The dashboard begins with the first group.
        target.group = target.shared.process.running_groups().first().copied();
    }
    let local = target.local()?;
    let permit = target.shared.listeners.clone().try_acquire_owned().map_err(|_| {
        let message = format!("{LISTENERS_MAX} clients already receive events; try again later");
        ApiError::new(ErrorKind::Unavailable, message)
    })?;
    let (pieces, mut body) = mpsc::channel(PIECES_MAX);
    rt::spawn(async move {
        let _permit = permit;
        if !words {
            return collect(&target, &local, Selection { statuses: status, details: false }, &pieces).await;
        }
        let (collected, events) = mpsc::channel(PIECES_MAX);
        tokio::select! {
            () = collect(&target, &local, Selection { statuses: true, details: true }, &collected) => {}
            () = narrate(&target.shared, local.node.group(), events, &pieces) => {}
        }
    });
    let mut response = HttpResponse::Ok();
    response.content_type("text/event-stream");
    // A proxy must neither store nor delay events.
    response
        .insert_header(("cache-control", "no-cache, no-transform"))
        .insert_header(("x-accel-buffering", "no"));
    let body = poll_fn(move |task| body.poll_recv(task));
    Ok(response.streaming(body.map(|piece: String| Ok::<_, Infallible>(Bytes::from(piece)))))
}

/// Sends the events of all nodes.
async fn collect(target: &Target, local: &LocalNode, selection: Selection, pieces: &mpsc::Sender<String>) {
    tokio::select! {
        () = send_own(local, selection, pieces, PATIENCE) => {}
        () = forward_others(target, local, selection, pieces) => {}
    }
}

/// Sends the events of this node until it stops, until the client closes the connection, or until the client
/// reads nothing for `patience`.
pub(crate) async fn send_own(
    local: &LocalNode,
    Selection { statuses, details }: Selection,
    pieces: &mpsc::Sender<String>,
    patience: Duration,
) {
    let mut events = local.node.events(QUEUE_MAX);
    let mut format = Format { local, clock: Clock::at(events.now()), sequence: 0 };
    let mut history: Option<&History> = details.then_some(&*local.history);
    let (mut status_due, mut heartbeat_due) =
        (Instant::now() + STATUS_EVERY, Instant::now() + HEARTBEAT_EVERY);
    let mut repairs = local.startup_repairs.events();
    loop {
        let due = if statuses { status_due.min(heartbeat_due) } else { heartbeat_due };
        let mut earlier: Vec<ChangeEvent> = Vec::new();
        let piece = match timeout_at(due, events.next()).await {
            // The history follows the subscription, so that no event falls between the two.
            Ok(Some(event)) if let Some(history) = history.take() => {
                format.clock = history.catch_up(event.sequence).await.unwrap_or(format.clock);
                earlier = history.events();
                // The history of a stopped node ends with that stop, at its true time.
                let is_told: bool = !matches!(event.change, EventKind::Current { .. }) && !earlier.is_empty();
                if is_told { HEARTBEAT.to_owned() } else { format.event(event) }
            }
            Ok(Some(event)) => format.event(event),
            Ok(None) => return,
            Err(_) if statuses && due == status_due => {
                status_due = Instant::now() + STATUS_EVERY;
                format.status(now(), local.status().await, Vec::new())
            }
            Err(_) => {
                heartbeat_due = Instant::now() + HEARTBEAT_EVERY;
                match local.node.meters().await.filter(|meters| details && meters.write_apply.count() > 0) {
                    Some(meters) => {
                        format!("event: writes\ndata: {}\n\n", json(&Writes::new(local.node.id(), &meters)))
                    }
                    None => HEARTBEAT.to_owned(),
                }
            }
        };
        let repairs = if piece.starts_with("event: status") { mem::take(&mut repairs) } else { Vec::new() };
        for piece in earlier.iter().map(change_piece).chain([piece]).chain(repairs.iter().map(change_piece)) {
            // An error means that the client has closed the connection, or reads nothing.
            let Ok(Ok(())) = timeout(patience, pieces.send(piece)).await else { return };
        }
    }
}

/// Forwards the events of all other members until the client closes the connection. If the connection to a
/// member breaks, opens a new one.
async fn forward_others(
    target: &Target,
    local: &LocalNode,
    selection: Selection,
    pieces: &mpsc::Sender<String>,
) {
    let node = &local.node;
    let mut tasks = JoinSet::new();
    let mut forwarded: BTreeMap<(NodeId, String), AbortHandle> = BTreeMap::new();
    while !pieces.is_closed() {
        let members = local.status().await.members.addresses;
        forwarded.retain(|(node, address), task| {
            let is_member = members.get(node) == Some(address);
            if !is_member {
                task.abort();
            }
            is_member && !task.is_finished()
        });
        for (peer, address) in members.into_iter().filter(|(peer, _)| *peer != node.id()) {
            if let Entry::Vacant(entry) = forwarded.entry((peer, address.clone())) {
                let (target, pieces) = (target.clone(), pieces.clone());
                entry.insert(tasks.spawn(forward(target, peer, address, selection, pieces)));
            }
        }
        while tasks.try_join_next().is_some() {}
        sleep(CONNECT_EVERY).await;
    }
}

/// Forwards the events of one member until a connection breaks.
async fn forward(
    target: Target,
    peer: NodeId,
    address: String,
    selection: Selection,
    pieces: mpsc::Sender<String>,
) {
    let question = Question::Events(selection).about(target.group);
    let error: String = match rpc::open(&target.shared, peer, &address, question).await {
        Ok(mut answers) => {
            while let Ok(Some(piece)) = timeout(PATIENCE, answers.next()).await {
                // Skip comments, because this node sends its own.
                if !piece.starts_with(':') && pieces.send(piece).await.is_err() {
                    return;
                }
            }
            format!("the events of node {peer} have ended")
        }
        Err(error) => error.to_string(),
    };
    if selection.details {
        let unreachable = Unreachable { node: peer, error };
        // The client may have closed the connection. That is not an error.
        let _ = pieces.send(format!("event: unreachable\ndata: {}\n\n", json(&unreachable))).await;
    }
}

/// Writes the events of one node as server-sent events.
struct Format<'a> {
    local: &'a LocalNode,
    clock: Clock,
    /// The sequence number of the last event.
    sequence: u64,
}

impl Format<'_> {
    fn event(&mut self, event: Event) -> String {
        let Event { sequence, time, node, change, .. } = event;
        let unix = self.clock.unix(time);
        self.sequence = sequence;
        if let EventKind::Current { status, unreachable } = change {
            let status = NodeStatus::new(self.local.cluster_id, &status);
            return self.status(unix, status, unreachable.into_iter().collect());
        }
        if let EventKind::Dropped { count } = &change {
            self.sequence = sequence + count - 1;
        }
        change_piece(&ChangeEvent { sequence, time: unix, node, change })
    }

    fn status(&self, time: u64, status: NodeStatus, unreachable: Vec<NodeId>) -> String {
        let event = StatusEvent { sequence: self.sequence, time, node: status.id, status, unreachable };
        format!("event: status\ndata: {}\n\n", json(&event))
    }
}

fn change_piece(event: &ChangeEvent) -> String {
    format!("event: change\ndata: {}\n\n", json(event))
}

#[cfg(test)]
mod tests;
