//! A stream of [`Event`]s that reports what happens to a node, from
//! [`Node::events`](crate::node::Node::events).
//!
//! A stream begins with the current state of the node ([`EventKind::Current`]), and ends with
//! [`EventKind::Stopped`]. A slow reader does not slow down the node: if its queue is full, events are
//! dropped, and [`EventKind::Dropped`] reports how many.
//!
//! As long as a node has at least one subscriber, it numbers its events without gaps.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::{
    actors::shutdown_state::ShutdownState,
    core::{Effect, Input, Raft},
    environment::runtime::SharedRuntime,
    model::{
        entry::{LogWrite, Payload, SnapshotMeta},
        membership::Membership,
        message::Message,
        status::Status,
        types::{LogId, LogIndex, NodeId, Role, Term, Time},
    },
};

/// The minimum time between two events about the commit index.
const COMMITTED_EVERY: Duration = Duration::from_millis(100);

/// Something that has happened to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// The number of the event. Each event has the next higher number, except [`EventKind::Current`], which
    /// has the number of the last event before the stream began.
    pub sequence: u64,
    /// The time of the event, on the clock of the node's runtime. It is never earlier than the time of the
    /// previous event.
    pub time: Time,
    /// The node that reports the event.
    pub node: NodeId,
    /// The event itself.
    pub change: EventKind,
}

/// An event of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "most names are self-explanatory")]
pub enum EventKind {
    /// The state of the node when the stream begins. All later events describe changes to this state.
    Current {
        status: Box<Status>,
        /// The peers without a working connection.
        unreachable: BTreeSet<NodeId>,
    },
    /// Events were dropped here, because the queue of the stream was full. `sequence` and `time` are those of
    /// the first dropped event.
    Dropped { count: u64 },
    /// The role, the term or the leader has changed. The fields contain the new values.
    RoleChanged { role: Role, term: Term, leader: Option<NodeId> },
    /// The node has started an election, and voted for itself.
    ElectionStarted { term: Term },
    /// The node has voted for a candidate. The candidate receives the vote as soon as it is flushed.
    VoteGranted { term: Term, candidate: NodeId },
    /// The node uses a new member list, even if the list is not committed yet (Raft §6).
    MembershipChanged {
        /// The entry that contains the list.
        log_id: LogId,
        membership: Membership,
        /// Whether decisions need a majority of both the old and the new voters.
        is_joint: bool,
    },
    /// The node has deleted uncommitted entries that contradict the log of the leader (Raft §5.3).
    Truncated {
        /// The first deleted entry.
        from: LogIndex,
        /// The last deleted entry.
        through: LogIndex,
    },
    /// More entries are committed. Reported at most ten times per second. The last change is always reported.
    Committed { commit_index: LogIndex },
    /// The node has taken a snapshot, and the snapshot is on disk.
    SnapshotTaken { snapshot: SnapshotMeta },
    /// The node has begun to receive a snapshot from the leader.
    SnapshotReceiveStarted { snapshot: SnapshotMeta },
    /// The node has received the whole snapshot, and the snapshot is on disk.
    SnapshotReceived {
        /// [`SnapshotMeta::id`].
        id: u64,
    },
    /// The state machine has restored the snapshot of the leader.
    SnapshotRestored {
        /// [`SnapshotMeta::id`].
        id: u64,
    },
    /// The leader has begun to send a snapshot to a peer.
    SnapshotSendStarted { peer: NodeId, snapshot: SnapshotMeta },
    /// The peer has the snapshot, or already had everything that it covers.
    SnapshotSent {
        peer: NodeId,
        /// [`SnapshotMeta::id`].
        id: u64,
    },
    /// The connection to a peer is open.
    PeerConnected { peer: NodeId },
    /// The connection to a peer broke, or could not be opened.
    PeerDisconnected { peer: NodeId },
    /// The leader has received nothing from a peer for
    /// [`Config::election_timeout_min`](crate::config::Config::election_timeout_min).
    PeerUnresponsive { peer: NodeId },
    /// The leader receives messages from a silent peer again.
    PeerResponsive { peer: NodeId },
    /// The disk has not responded for
    /// [`Config::election_timeout_max`](crate::config::Config::election_timeout_max). A leader then transfers
    /// leadership, unless the disks of the other nodes hang too.
    DiskStalled { silent_for: Duration },
    /// The disk responds again.
    DiskRecovered,
    /// The repaired log is complete again, so the node can vote and start elections as before.
    FenceLifted {
        /// The last term in which the node may have acknowledged entries that were lost.
        fence: Term,
    },
    /// The node has stopped. This is the last event.
    Stopped {
        /// The error that stopped the node. `None` after a clean shutdown, or if the node's runtime has
        /// ended.
        failure: Option<String>,
    },
    /// The node has acted without an operator: it has taken a step of
    /// [`Config::self_repair`](crate::Config::self_repair), or has saved or deleted a scheduled backup.
    SelfRepair {
        /// What the node does and why, beginning with a verb.
        action: String,
    },
    /// The node has given up its leader after an election timeout without a message. A
    /// [`RoleChanged`](EventKind::RoleChanged) follows.
    LeaderSilent { leader: NodeId, silent_for: Duration },
}

/// The events of a node, in order. To unsubscribe, drop this value.
pub struct Events {
    queue: Arc<Queue>,
    node: NodeId,
    shutdown: Arc<ShutdownState>,
    runtime: SharedRuntime,
    ended: bool,
}

impl Events {
    /// Creates a stream and its sending half, which the node uses. The queue holds at most `capacity` events.
    /// A capacity of 0 counts as 1.
    pub(crate) fn new(
        node: NodeId,
        capacity: usize,
        shutdown: Arc<ShutdownState>,
        runtime: SharedRuntime,
    ) -> (Events, Subscriber) {
        let state =
            QueueState { events: VecDeque::new(), room: capacity.max(1), last: (0, Time(0)), closed: false };
        let queue = Arc::new(Queue { state: Mutex::new(state), changed: Notify::new() });
        let subscriber = Subscriber(queue.clone());
        (Events { queue, node, shutdown, runtime, ended: false }, subscriber)
    }

    /// Reads the clock that the events use. This is public only for `raft-actor-admin`.
    #[doc(hidden)]
    pub fn now(&self) -> Time {
        self.runtime.now()
    }

    /// Waits for the next event. Returns `None` after the last event. If you cancel the wait, no event is
    /// lost.
    pub async fn next(&mut self) -> Option<Event> {
        if self.ended {
            return None;
        }
        loop {
            let (event, closed) = {
                let mut queue = self.queue.state.lock();
                (queue.take(), queue.closed)
            };
            if event.is_some() {
                return event;
            }
            if closed {
                break;
            }
            self.queue.changed.notified().await;
        }
        // After a failure, don't wait for all actors to stop, because a disk may hang.
        self.shutdown.failed_or_stopped().await;
        self.ended = true;
        let (sequence, time) = self.queue.state.lock().last;
        Some(Event {
            sequence: sequence + 1,
            time: time.max(self.runtime.now()),
            node: self.node,
            change: EventKind::Stopped { failure: self.shutdown.failure() },
        })
    }

    /// Returns the next event, or `None` if no event is waiting.
    pub fn try_next(&mut self) -> Option<Event> {
        self.queue.state.lock().take()
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        self.queue.state.lock().closed = true;
    }
}

/// The sending half of a stream. The node drops it after the last event.
pub(crate) struct Subscriber(Arc<Queue>);

impl Subscriber {
    /// Sends an event, or counts it as dropped if the queue is full. Returns `false` if the stream was
    /// dropped.
    fn send(&self, event: &Event) -> bool {
        let mut queue = self.0.state.lock();
        if queue.closed {
            return false;
        }
        queue.push(event);
        drop(queue);
        self.0.changed.notify_one();
        true
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.0.state.lock().closed = true;
        self.0.changed.notify_one();
    }
}

struct Queue {
    state: Mutex<QueueState>,
    /// Wakes the reader.
    changed: Notify,
}

struct QueueState {
    /// Where events were dropped, the queue contains one [`EventKind::Dropped`].
    events: VecDeque<Event>,
    /// How many more events fit. [`EventKind::Dropped`] does not count.
    room: usize,
    /// The number and the time of the last event, even if it was dropped.
    last: (u64, Time),
    /// Whether one half of the stream was dropped.
    closed: bool,
}

impl Queue {}

impl QueueState {
    fn push(&mut self, event: &Event) {
        self.last = (event.sequence, event.time);
        if self.room > 0 {
            self.room -= 1;
            self.events.push_back(event.clone());
        } else if let Some(Event { change: EventKind::Dropped { count }, .. }) = self.events.back_mut() {
            *count += 1;
        } else {
            self.events.push_back(Event { change: EventKind::Dropped { count: 1 }, ..*event });
        }
    }

    fn take(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        self.room += usize::from(!matches!(event.change, EventKind::Dropped { .. }));
        Some(event)
    }
}

/// Finds out what has happened to the node, and reports it to the subscribers. Without subscribers, it does
/// nothing.
pub(crate) struct EventPublisher {
    node: NodeId,
    subscribers: Vec<Subscriber>,
    /// The number and time of the last event.
    last: (u64, Time),
    reported: Reported,
}

/// The state that the subscribers know.
#[derive(Default)]
struct Reported {
    vote: (Term, Option<NodeId>),
    membership: LogId,
    /// The end of the log and the commit index after the last step.
    last_index: LogIndex,
    commit_index: LogIndex,
    /// The commit index in the last event about it, and the time of that event.
    committed: (LogIndex, Time),
    /// When this node became the leader, if it leads.
    led_since: Option<Time>,
    /// The leader, and the time of its last message.
    heard: Option<(NodeId, Time)>,
    unresponsive: BTreeSet<NodeId>,
    /// The snapshot that the node is receiving.
    receiving: Option<u64>,
    /// The snapshot that the leader is sending to each peer.
    sending: BTreeMap<NodeId, u64>,
}

impl EventPublisher {
    pub(crate) fn new(node: NodeId) -> EventPublisher {
        EventPublisher { node, subscribers: Vec::new(), last: (0, Time(0)), reported: Reported::default() }
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        !self.subscribers.is_empty()
    }

    /// Adds a subscriber. Its first event contains `status`.
    pub(crate) fn subscribe(
        &mut self,
        subscriber: Subscriber,
        status: Status,
        unreachable: BTreeSet<NodeId>,
        now: Time,
        raft: &Raft,
    ) {
        if self.subscribers.is_empty() {
            self.reported = Reported {
                vote: (raft.term(), raft.voted_for()),
                membership: raft.membership_log_id(),
                last_index: raft.last_log_id().index,
                commit_index: raft.commit_index(),
                committed: (raft.commit_index(), now),
                led_since: (raft.role() == Role::Leader).then_some(now),
                ..Reported::default()
            };
        }
        self.last.1 = self.last.1.max(now);
        let (sequence, time) = self.last;
        let change = EventKind::Current { status: Box::new(status), unreachable };
        if subscriber.send(&Event { sequence, time, node: self.node, change }) {
            self.subscribers.push(subscriber);
        }
    }

    pub(crate) fn publish(&mut self, now: Time, change: EventKind) {
        if self.subscribers.is_empty() {
            return;
        }
        let (sequence, time) = self.last;
        self.last = (sequence + 1, time.max(now));
        let event = Event { sequence: self.last.0, time: self.last.1, node: self.node, change };
        self.subscribers.retain(|subscriber| subscriber.send(&event));
    }

    /// Reports what has happened in a step of the core.
    pub(crate) fn core_stepped(&mut self, now: Time, inputs: &[Input], effects: &[Effect], raft: &Raft) {
        if self.subscribers.is_empty() {
            return;
        }
        self.report_silence(now, inputs, raft);
        for input in inputs {
            if let Some(event) = self.event_of_input(input) {
                self.publish(now, event);
            }
        }
        for effect in effects {
            if let Some(event) = self.event_of_effect(effect, now) {
                self.publish(now, event);
            }
        }
        let writes = || {
            effects.iter().filter_map(|effect| match effect {
                Effect::Write(write) => Some(write),
                _ => None,
            })
        };
        writes().for_each(|write| self.report_truncation(write, now));
        self.report_vote(now, raft);
        if raft.membership_log_id() != self.reported.membership {
            // A step can append several member lists and then truncate the last one. Report each list, then
            // the current one.
            for entry in writes().flat_map(|write| write.entries.iter()) {
                if let Payload::Membership(membership) = &entry.payload {
                    self.report_membership(entry.id, membership, now);
                }
            }
            if raft.membership_log_id() != self.reported.membership {
                self.report_membership(raft.membership_log_id(), raft.membership(), now);
            }
        }
        self.reported.last_index = raft.last_log_id().index;
        self.reported.commit_index = raft.commit_index();
    }

    fn report_silence(&mut self, now: Time, inputs: &[Input], raft: &Raft) {
        if let Some((leader, heard)) =
            self.reported.heard.take_if(|(leader, _)| raft.leader() != Some(*leader))
            && now.since(heard) >= raft.election_timeout_min()
        {
            self.publish(now, EventKind::LeaderSilent { leader, silent_for: now.since(heard) });
        }
        let has_sent =
            |node: &NodeId| inputs.iter().any(|it| matches!(it, Input::Receive { from, .. } if from == node));
        self.reported.heard =
            raft.leader().filter(has_sent).map(|leader| (leader, now)).or(self.reported.heard);
    }

    fn event_of_input(&mut self, input: &Input) -> Option<EventKind> {
        match input {
            Input::SnapshotTaken { snapshot } => {
                Some(EventKind::SnapshotTaken { snapshot: snapshot.clone() })
            }
            Input::SnapshotReceived { id } => Some(EventKind::SnapshotReceived { id: *id }),
            Input::SnapshotRestored { id } => Some(EventKind::SnapshotRestored { id: *id }),
            Input::Receive { from, message: Message::InstallSnapshotReply(reply), .. }
                if reply.installed && self.reported.sending.get(from) == Some(&reply.snapshot_id) =>
            {
                self.reported.sending.remove(from);
                Some(EventKind::SnapshotSent { peer: *from, id: reply.snapshot_id })
            }
            _ => None,
        }
    }

    fn event_of_effect(&mut self, effect: &Effect, now: Time) -> Option<EventKind> {
        let reported = &mut self.reported;
        match effect {
            Effect::RoleChanged { role, term, leader } => {
                // Snapshot transfers and unresponsive peers are reported per term of a leader, so forget the
                // previous ones.
                reported.led_since = (*role == Role::Leader).then_some(now);
                reported.sending.clear();
                reported.unresponsive.clear();
                Some(EventKind::RoleChanged { role: *role, term: *term, leader: *leader })
            }
            Effect::StoreSnapshotChunk { snapshot, .. } if reported.receiving != Some(snapshot.id) => {
                reported.receiving = Some(snapshot.id);
                Some(EventKind::SnapshotReceiveStarted { snapshot: snapshot.clone() })
            }
            Effect::SendSnapshot { to, snapshot, .. } if reported.sending.get(to) != Some(&snapshot.id) => {
                reported.sending.insert(*to, snapshot.id);
                Some(EventKind::SnapshotSendStarted { peer: *to, snapshot: snapshot.clone() })
            }
            Effect::SelfRepair { action } => Some(EventKind::SelfRepair { action: action.clone() }),
            Effect::FenceLifted { fence } => Some(EventKind::FenceLifted { fence: *fence }),
            _ => None,
        }
    }

    fn report_truncation(&mut self, write: &LogWrite, now: Time) {
        let Reported { last_index: through, commit_index, .. } = self.reported;
        // If a snapshot replaces the whole log, committed entries are removed too. They are not lost, so
        // don't report them.
        if let Some(from) = write.truncate_from.filter(|from| *from > commit_index && *from <= through) {
            self.publish(now, EventKind::Truncated { from, through });
        }
    }

    fn report_vote(&mut self, now: Time, raft: &Raft) {
        let vote = (raft.term(), raft.voted_for());
        if std::mem::replace(&mut self.reported.vote, vote) == vote {
            return;
        }
        match vote {
            (term, Some(candidate)) if candidate == self.node => {
                self.publish(now, EventKind::ElectionStarted { term });
            }
            (term, Some(candidate)) => self.publish(now, EventKind::VoteGranted { term, candidate }),
            (_, None) => {}
        }
    }

    fn report_membership(&mut self, log_id: LogId, membership: &Membership, now: Time) {
        self.reported.membership = log_id;
        let (membership, is_joint) = (membership.clone(), membership.is_joint());
        self.publish(now, EventKind::MembershipChanged { log_id, membership, is_joint });
    }

    /// Reports changes that depend on time: the commit index, and peers that do not respond for `patience`.
    pub(crate) fn time_passed(&mut self, now: Time, raft: &Raft, patience: Duration) {
        if self.committed_event_due(raft).is_some_and(|due| now >= due) {
            let commit_index = raft.commit_index();
            self.reported.committed = (commit_index, now);
            self.publish(now, EventKind::Committed { commit_index });
        }
        // A new leader has not received anything yet, so give the peers some time.
        if !self.has_subscribers() || self.reported.led_since.is_none_or(|since| now.since(since) < patience)
        {
            return;
        }
        let unresponsive: BTreeSet<NodeId> = raft.unresponsive_peers(now).into_iter().collect();
        let before = std::mem::replace(&mut self.reported.unresponsive, unresponsive.clone());
        for peer in unresponsive.difference(&before) {
            self.publish(now, EventKind::PeerUnresponsive { peer: *peer });
        }
        // Skip removed members: they are no longer among the unresponsive peers, but they have not responded
        // either.
        for peer in before.difference(&unresponsive).filter(|peer| raft.peers().contains_key(peer)) {
            self.publish(now, EventKind::PeerResponsive { peer: *peer });
        }
    }

    /// Returns when to report the commit index, if it has changed since the last report.
    pub(crate) fn committed_event_due(&self, raft: &Raft) -> Option<Time> {
        let (reported, at) = self.reported.committed;
        let has_changed = self.has_subscribers() && raft.commit_index() > reported;
        has_changed.then(|| at.after(COMMITTED_EVERY))
    }
}
