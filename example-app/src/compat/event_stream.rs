//! `GET /raft/events`: the events of this node only, as server-sent events. The first event is a status.

use std::{
    convert::Infallible,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use actix_web::{
    HttpResponse,
    web::{self, Bytes},
};
use raft_actor::{
    BatchStateMachine, NodeId, Status,
    events::{Event, EventKind, Events},
    types::Time,
};
use serde::Deserialize;
use serde_json::json;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep_until},
};

use super::{json::change, routes::status_json};
use crate::api::{Answer, Api, error::ApiError};

/// How many events wait for one client. The node drops and counts further events.
const QUEUE_MAX: usize = 1024;
const STREAMS_MAX: usize = 64;
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

static STREAMS: Semaphore = Semaphore::const_new(STREAMS_MAX);

#[derive(Deserialize)]
pub(super) struct Options {
    status: Option<bool>,
}

pub(super) async fn open<S: BatchStateMachine>(
    api: web::Data<Api<S>>,
    options: Result<web::Query<Options>, actix_web::Error>,
) -> Answer {
    let busy =
        |_| ApiError::unavailable(format!("{STREAMS_MAX} clients already receive events; try again later"));
    let stream = Stream {
        repeats_status: options?.status.unwrap_or(true),
        _permit: STREAMS.try_acquire().map_err(busy)?,
        events: api.node.events(QUEUE_MAX),
        api,
        start: None,
        sequence: 0,
        status_due: Instant::now() + STATUS_INTERVAL,
        heartbeat_due: Instant::now() + HEARTBEAT_INTERVAL,
    };
    let body = futures_util::stream::unfold(stream, |mut stream| async {
        Some((Ok::<_, Infallible>(Bytes::from(stream.next().await?)), stream))
    });
    Ok(HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header(("cache-control", "no-cache, no-transform"))
        .insert_header(("x-accel-buffering", "no"))
        .streaming(body))
}

struct Stream<S: BatchStateMachine> {
    api: web::Data<Api<S>>,
    events: Events,
    repeats_status: bool,
    _permit: SemaphorePermit<'static>,
    /// The time of the first event, on the node's clock and on the wall clock.
    start: Option<(Time, SystemTime)>,
    /// The sequence number of the last event.
    sequence: u64,
    status_due: Instant,
    heartbeat_due: Instant,
}

impl<S: BatchStateMachine> Stream<S> {
    async fn next(&mut self) -> Option<String> {
        Some(tokio::select! {
            biased;
            event = self.events.next() => self.event(event?).await,
            () = sleep_until(self.status_due), if self.repeats_status && self.start.is_some() => {
                self.status_due = Instant::now() + STATUS_INTERVAL;
                self.status(SystemTime::now(), &self.api.node.status().await, &[]).await
            }
            () = sleep_until(self.heartbeat_due), if self.start.is_some() => {
                self.heartbeat_due = Instant::now() + HEARTBEAT_INTERVAL;
                ": heartbeat\n\n".to_owned()
            }
        })
    }

    async fn event(&mut self, event: Event) -> String {
        let (start, wall_clock) = *self.start.get_or_insert((event.time, SystemTime::now()));
        let time = wall_clock + event.time.since(start);
        self.sequence = event.sequence;
        match event.change {
            EventKind::Current { status, unreachable } => {
                return self.status(time, &status, &Vec::from_iter(unreachable)).await;
            }
            EventKind::Dropped { count } => self.sequence += count - 1,
            _ => {}
        }
        let (time, change) = (unix_milliseconds(time), change(&event.change));
        let data = json!({ "sequence": event.sequence, "time": time, "node": event.node, "change": change });
        format!("id: {}\nevent: change\ndata: {data}\n\n", self.sequence)
    }

    async fn status(&self, time: SystemTime, status: &Status, unreachable: &[NodeId]) -> String {
        let mut data =
            json!({ "sequence": self.sequence, "time": unix_milliseconds(time), "node": status.id });
        data["status"] = status_json(&self.api, status).await;
        if !unreachable.is_empty() {
            data["unreachable"] = json!(unreachable);
        }
        format!("event: status\ndata: {data}\n\n")
    }
}

fn unix_milliseconds(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
