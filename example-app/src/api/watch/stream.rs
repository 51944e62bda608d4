//! The messages for a client that watches keys. A client can have several watches on one connection.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use actix_web::web;
use raft_actor::{Sessions, node::Consistency};
use serde::Serialize;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::{
    WatchRequest,
    notifier::{STOPPED, Subscription},
    requests::Create,
};
use crate::{
    api::{
        Keys,
        error::ApiError,
        leader::Leader,
        response::{self, Header, Message, PairJson},
    },
    store::{
        Event, Page, Store, Summary,
        json::{is_default, write_number},
    },
};

/// After this time without an event, a watch with `progress_notify` gets the current revision.
const PROGRESS_EVERY: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 600_000 });

/// With `fragment`, the maximum size of the keys and values in a message.
const FRAGMENT_BYTES: usize = 1 << 20;

/// The maximum number of watches on one connection.
const WATCHES_MAX: usize = 1_000;

/// The `watch_id` of messages that are not about a single watch.
const NO_WATCH: i64 = -1;

/// The watches of one connection.
pub(super) struct WatchStream {
    keys: web::Data<Keys>,
    watches: BTreeMap<i64, Watch>,
    /// Notified when there is something new for one of the watches.
    wake: Arc<Notify>,
    /// Messages that can be sent at once.
    ready: VecDeque<String>,
    /// The `watch_id` of each message about progress that is due.
    progress: VecDeque<i64>,
    /// The lowest id that the node may still choose for a watch.
    next_id: i64,
    /// Set after an error, which is the last message.
    has_failed: bool,
    /// Whether the stream fails if the node loses its leader.
    requires_leader: bool,
}

struct Watch {
    subscription: Subscription,
    /// When to report progress, if the client has set `progress_notify`.
    progress_due: Option<Instant>,
    fragment: bool,
}

/// etcd's `WatchResponse`.
#[derive(Default, Serialize)]
struct WatchJson<'a> {
    header: Header,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    watch_id: i64,
    #[serde(skip_serializing_if = "is_default")]
    created: bool,
    #[serde(skip_serializing_if = "is_default")]
    canceled: bool,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    compact_revision: i64,
    #[serde(skip_serializing_if = "is_default")]
    cancel_reason: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    fragment: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    events: Vec<EventJson<'a>>,
}

#[derive(Serialize)]
struct EventJson<'a> {
    #[serde(rename = "type", skip_serializing_if = "is_default")]
    kind: &'static str,
    kv: PairJson<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev_kv: Option<PairJson<'a>>,
}

impl<'a> From<&'a Event> for EventJson<'a> {
    fn from(event: &'a Event) -> EventJson<'a> {
        let kind = if event.kv.version == 0 { "DELETE" } else { "" };
        EventJson { kind, kv: (&event.kv).into(), prev_kv: event.prev_kv.as_ref().map(PairJson::from) }
    }
}

impl WatchStream {
    pub(super) fn new(keys: web::Data<Keys>) -> WatchStream {
        WatchStream {
            keys,
            watches: BTreeMap::new(),
            wake: Arc::default(),
            ready: VecDeque::new(),
            progress: VecDeque::new(),
            next_id: 0,
            has_failed: false,
            requires_leader: false,
        }
    }

    /// Lets the stream fail if the node has no leader, now or later. Returns whether it has one now.
    pub(super) async fn require_leader(&mut self) -> bool {
        self.requires_leader = true;
        if self.keys.node().status().await.leader.is_none() {
            self.fail(&ApiError::no_leader());
        }
        !self.has_failed
    }

    /// Executes a request of the client. [`WatchStream::next`] returns the answer.
    pub(super) async fn request(&mut self, request: Result<WatchRequest, ApiError>) {
        let done = match request {
            _ if self.has_failed => Ok(()),
            Ok(WatchRequest { create_request: Some(create), .. }) => self.create(create).await,
            Ok(WatchRequest { cancel_request: Some(cancel), .. }) => {
                if self.watches.remove(&cancel.watch_id).is_some() {
                    let canceled = WatchJson { watch_id: cancel.watch_id, canceled: true, ..self.answer() };
                    self.ready.push_back(message(canceled));
                }
                Ok(())
            }
            Ok(WatchRequest { progress_request: Some(_), .. }) => self.request_progress().await,
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        done.unwrap_or_else(|error| self.fail(&error));
    }

    /// Returns whether the client must read some answers before the node accepts more requests.
    pub(super) fn is_full(&self) -> bool {
        self.ready.len() + self.progress.len() > WATCHES_MAX
    }

    /// Returns whether there is nothing to wait for.
    pub(super) fn is_idle(&self) -> bool {
        !self.has_failed && self.watches.is_empty() && self.progress.is_empty() && self.ready.is_empty()
    }

    /// Waits for the next message. Returns `None` after an error, and if the stream is idle. If you drop the
    /// future, no message is lost.
    pub(super) async fn next(&mut self) -> Option<String> {
        while self.ready.is_empty() && !self.has_failed && !self.is_idle() {
            let leader: Option<Arc<Leader>> = self.requires_leader.then(|| self.keys.api.leader.clone());
            let prepared: Result<(), ApiError> = match leader {
                None => self.prepare().await,
                Some(leader) => tokio::select! {
                    biased;
                    prepared = self.prepare() => prepared,
                    () = leader.lost() => Err(ApiError::no_leader()),
                },
            };
            if let Err(error) = prepared {
                self.fail(&error);
            }
        }
        self.ready.pop_front()
    }

    fn fail(&mut self, error: &ApiError) {
        self.ready.push_back(error.to_message());
        self.has_failed = true;
    }

    async fn request_progress(&mut self) -> Result<(), ApiError> {
        let revision = self.keys.api.summary().await?.revision;
        if self.watches.is_empty() {
            self.report_progress(NO_WATCH, revision);
        } else {
            self.keys.watches.reach(revision).await;
            self.progress.push_back(NO_WATCH);
        }
        Ok(())
    }

    /// Sends nothing if the client is ahead of this node. If it resumed from `revision`, it would receive
    /// some events twice.
    fn report_progress(&mut self, watch_id: i64, revision: i64) {
        let mut affected = self.watches.iter().filter(|(id, _)| watch_id == NO_WATCH || watch_id == **id);
        if !affected.any(|(_, watch)| watch.subscription.is_ahead_of(revision)) {
            let header = self.keys.api.header(revision);
            self.ready.push_back(message(WatchJson { header, watch_id, ..WatchJson::default() }));
        }
    }

    async fn create(&mut self, create: Create) -> Result<(), ApiError> {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = if create.watch_id == 0 { self.next_id } else { create.watch_id };
        let (start, fragment) = (create.start_revision, create.fragment);
        let progress_due = create.progress_notify.then(|| Instant::now() + PROGRESS_EVERY);
        let filter = create.filter();
        let problem = if start < 0 {
            Some("etcdserver: mvcc: required revision has been compacted")
        } else if filter.is_empty() {
            Some("mvcc: watcher range is empty")
        } else if self.watches.contains_key(&id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream")
        } else if self.watches.len() == WATCHES_MAX {
            Some("etcdserver: too many watches on one connection")
        } else {
            None
        };
        // From now on, the watch learns about all changes.
        let subscription = problem.is_none().then(|| self.keys.watches.add(filter, &self.wake));
        let Summary { revision, compacted, .. } = self.keys.api.summary().await?;
        let answer =
            WatchJson { header: self.keys.api.header(revision), created: true, ..WatchJson::default() };
        let Some(mut subscription) = subscription else {
            let cancel_reason = problem.unwrap_or_default();
            let refused = WatchJson { watch_id: NO_WATCH, canceled: true, cancel_reason, ..answer };
            self.ready.push_back(message(refused));
            return Ok(());
        };
        // So that no later message has a lower revision.
        self.keys.watches.reach(revision).await;
        let next = if start > 0 { start } else { revision + 1 };
        subscription.start(next, revision);
        self.watches.insert(id, Watch { subscription, progress_due, fragment });
        self.next_id += i64::from(id == self.next_id);
        self.ready.push_back(message(WatchJson { watch_id: id, ..answer }));
        if next < compacted {
            self.receive(id, revision, Err(compacted));
        }
        Ok(())
    }

    /// Does one step towards the next message: reads a part of the history, or waits for something new.
    async fn prepare(&mut self) -> Result<(), ApiError> {
        // The watches already know about all changes up to this revision.
        let revision = self.keys.watches.revision();
        if revision == STOPPED {
            return Err(ApiError::stopped());
        }
        let unread = |(id, watch): (&i64, &mut Watch)| Some((*id, watch.subscription.unread()?));
        // The watch that is furthest behind, so that busy watches don't delay the others.
        if let Some((id, next)) = self.watches.iter_mut().filter_map(unread).min_by_key(|(_, next)| *next) {
            let last = self.keys.watches.revision();
            let filter = self.watches[&id].subscription.filter();
            let page = match self.keys.watches.read(next, filter) {
                Some(page) => Ok(page),
                None => {
                    let filter = filter.clone();
                    let events = move |store: &Sessions<Store>| store.machine().events(next, last, &filter);
                    self.keys.node().read_with(Consistency::Local, events).await?
                }
            };
            self.receive(id, last, page);
        } else if let Some(watch_id) = self.progress.pop_front() {
            // No watch is behind, so the client has everything up to this revision.
            self.report_progress(watch_id, revision);
        } else {
            let timers =
                self.watches.iter_mut().filter_map(|(id, watch)| Some((watch.progress_due.as_mut()?, *id)));
            let Some((due, id)) = timers.min() else {
                self.wake.notified().await;
                return Ok(());
            };
            if timeout_at(*due, self.wake.notified()).await.is_err() {
                *due = Instant::now() + PROGRESS_EVERY;
                self.progress.push_back(id);
            }
        }
        Ok(())
    }

    /// Handles a page of the history that a watch has read.
    fn receive(&mut self, id: i64, last: i64, page: Result<Page, i64>) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let page = match page {
            Ok(page) => page,
            Err(compact_revision) => {
                self.watches.remove(&id);
                let header = self.keys.api.header(0);
                let answer = WatchJson { header, canceled: true, compact_revision, ..WatchJson::default() };
                self.ready.push_back(message(WatchJson { watch_id: id, ..answer }));
                return;
            }
        };
        watch.subscription.advance(page.revision, last);
        let mut bytes = 0;
        let is_same_message = |_: &Event, next: &Event| {
            bytes += next.size();
            let fits = !watch.fragment || bytes <= FRAGMENT_BYTES;
            bytes = if fits { bytes } else { 0 };
            fits
        };
        let mut parts = page.changes.chunk_by(is_same_message).peekable();
        while let Some(part) = parts.next() {
            let (header, events) = (self.keys.api.header(page.revision), part.iter().map(EventJson::from));
            let (events, fragment) = (events.collect(), parts.peek().is_some());
            let answer = WatchJson { header, watch_id: id, events, fragment, ..WatchJson::default() };
            self.ready.push_back(message(answer));
            watch.progress_due = watch.progress_due.map(|_| Instant::now() + PROGRESS_EVERY);
        }
    }

    /// Returns an answer with the current revision.
    fn answer(&self) -> WatchJson<'static> {
        WatchJson { header: self.keys.api.header(self.keys.watches.revision()), ..WatchJson::default() }
    }
}

fn message(result: WatchJson<'_>) -> String {
    response::json(&Message { result })
}
