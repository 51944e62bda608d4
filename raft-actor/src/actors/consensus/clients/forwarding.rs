//! Writes and membership changes that are forwarded to the leader, or wait until there is one. This file
//! contains both ends: the requests that this node has forwarded, and those that it has received from others.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tokio::sync::oneshot;

use super::writes::NewWrite;
use crate::{
    actors::messages::{ChangeResult, ReceivedWrite, ToReplicator, Waiter},
    environment::runtime::{Permits, mailbox::Addr},
    model::{
        error::WriteError,
        membership::ChangeError,
        message::{ForwardMembershipChangeReply, ForwardWrites, ForwardWritesReply, Message, PART_BYTES},
        types::{NodeId, Term, Time},
    },
    state::state_machine::MachineType,
};

/// The maximum total size of the commands in one message to the leader. A larger command is sent alone.
const MESSAGE_BYTES_MAX: usize = PART_BYTES as usize;

/// If this many messages are queued for the leader, new writes wait here instead of being forwarded.
const QUEUE_MAX: usize = 256;

/// How many runs of each other node are remembered, to detect duplicates of their messages.
const RUNS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Forwarding {
    /// The ID of the next message. The upper 32 bits identify this run of the node, the lower 32 bits are a
    /// counter.
    next_id: u64,
    /// Writes that wait for a leader, or for a connection to it.
    waiting: Vec<NewWrite>,
    /// Writes that were forwarded, by the ID of the message. The leader has not replied yet.
    forwarded: BTreeMap<u64, Forwarded>,
    /// The clients that wait for a membership change, and how long they wait.
    changes: BTreeMap<u64, (ChangeClient, Time)>,
    /// The lowest message ID that is new, for each of the latest runs of each other node.
    expected: BTreeMap<NodeId, VecDeque<u64>>,
    /// When this node last received a message from a node that it knew as the leader.
    leader_heard: Time,
}

/// Writes that were forwarded in one message.
struct Forwarded {
    to: NodeId,
    /// The term of this leader.
    term: Term,
    deadline: Time,
    writes: Vec<NewWrite>,
}

/// The client that waits for a membership change.
pub(crate) enum ChangeClient {
    /// A caller of this node's handle.
    Local(oneshot::Sender<ChangeResult>),
    /// Another node, which has forwarded the change with this ID.
    Remote { id: u64, reply_to: Addr<ToReplicator> },
}

impl Forwarding {
    /// `run` distinguishes the messages of this run from those of the node's other runs.
    pub(crate) fn new(run: u32) -> Forwarding {
        Forwarding { next_id: u64::from(run) << 32, ..Forwarding::default() }
    }

    fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Returns whether nothing waits here.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.forwarded.is_empty() && self.changes.is_empty()
    }

    /// Forwards writes through the replicator of the leader. If there is none, or if its queue is not being
    /// emptied, the writes wait here, because messages in the queue have no deadline.
    pub(crate) fn forward(
        &mut self,
        writes: Vec<NewWrite>,
        leader: Option<NodeId>,
        term: Term,
        replicator: Option<&Addr<ToReplicator>>,
    ) {
        let (Some(to), Some(replicator)) = (leader, replicator.filter(|to| to.len() < QUEUE_MAX)) else {
            return writes.into_iter().for_each(|write| self.wait_for_leader(write, leader));
        };
        // A write is forwarded only once. A write from another node goes back to that node, which forwards it
        // to the next leader.
        let (mut local, remote): (Vec<_>, Vec<_>) =
            writes.into_iter().partition(|write| write.waiter.is_local());
        remote.into_iter().for_each(|write| self.wait_for_leader(write, leader));
        // A message has one reply, so a write that bypasses the leader's queue shares none with the others.
        local.sort_by_key(|write| write.is_refusable);
        let mut writes = local.into_iter().peekable();
        while let Some(first) = writes.next() {
            let (mut bytes, deadline, is_refusable) =
                (first.command.len(), first.deadline, first.is_refusable);
            let mut together = vec![first];
            while let Some(next) = writes.next_if(|next| {
                next.is_refusable == is_refusable && bytes + next.command.len() <= MESSAGE_BYTES_MAX
            }) {
                bytes += next.command.len();
                together.push(next);
            }
            let (id, commands) = (self.next_id(), together.iter().map(|write| write.command.clone()));
            let message = ForwardWrites { id, commands: commands.collect() };
            replicator.send(ToReplicator::Send(Message::ForwardWrites(message)));
            self.forwarded.insert(id, Forwarded { to, term, deadline, writes: together });
        }
    }

    /// Keeps a write until there is a leader. A write from another node goes back to that node, and waits
    /// there.
    pub(crate) fn wait_for_leader(&mut self, write: NewWrite, leader: Option<NodeId>) {
        if write.waiter.is_local() {
            self.waiting.push(write);
        } else {
            write.waiter.answer(Err(WriteError::NotLeader { leader }));
        }
    }

    /// Removes and returns the writes that wait for a leader.
    pub(crate) fn take_waiting(&mut self) -> Vec<NewWrite> {
        std::mem::take(&mut self.waiting)
    }

    /// Handles the leader's reply. Writes that the leader has not proposed wait for a retry.
    pub(crate) fn writes_answered(&mut self, reply: ForwardWritesReply) {
        let Some(forwarded) = self.forwarded.remove(&reply.id) else { return };
        let mut results = reply.results.into_iter();
        for write in forwarded.writes {
            let result = match results.next() {
                Some(Err(WriteError::NotLeader { .. })) => {
                    self.waiting.push(write);
                    continue;
                }
                Some(result) => result,
                None => Err(WriteError::Unknown),
            };
            write.waiter.answer(result);
        }
    }

    /// Called when a message was never sent. Its writes wait for a retry.
    pub(crate) fn writes_not_sent(&mut self, id: u64) {
        self.waiting.extend(self.forwarded.remove(&id).into_iter().flat_map(|forwarded| forwarded.writes));
    }

    /// Called when the connection to `peer` broke. The forwarded writes may have arrived, and the replies may
    /// be lost, so the outcome is unknown.
    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        self.give_up(|forwarded| forwarded.to == peer);
    }

    pub(crate) fn heard_from_leader(&mut self, now: Time) {
        self.leader_heard = now;
    }

    /// Called when `term` has a leader. Gives up on writes that were forwarded to the previous leader, once
    /// it has been silent for `silence_max`. This node no longer sends anything to it, so it would not notice
    /// a broken connection. But after a leadership transfer, the replies are still in flight.
    pub(crate) fn new_leader(&mut self, term: Term, silence_max: Duration, now: Time) {
        let deadline = self.leader_heard.after(silence_max);
        for forwarded in self.forwarded.values_mut().filter(|forwarded| forwarded.term < term) {
            forwarded.deadline = forwarded.deadline.min(deadline);
        }
        self.give_up(|forwarded| forwarded.deadline <= now);
    }

    fn give_up(&mut self, is_hopeless: impl Fn(&Forwarded) -> bool) {
        for (_, forwarded) in self.forwarded.extract_if(.., |_, forwarded| is_hopeless(forwarded)) {
            forwarded.writes.into_iter().for_each(|write| write.waiter.answer(Err(WriteError::Unknown)));
        }
    }

    /// Answers the clients whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time, leader: Option<NodeId>) {
        for write in self.waiting.extract_if(.., |write| write.deadline <= now) {
            write.waiter.answer(Err(WriteError::NotLeader { leader }));
        }
        self.give_up(|forwarded| forwarded.deadline <= now);
        for (_, (client, _)) in self.changes.extract_if(.., |_, (_, deadline)| *deadline <= now) {
            client.answer(Err(ChangeError::Unknown));
        }
    }

    /// Called on shutdown. Rejects the writes that still wait for a leader.
    pub(crate) fn reject_waiting(&mut self) {
        for write in self.waiting.drain(..) {
            write.waiter.answer(Err(WriteError::Stopped));
        }
    }

    /// Stores the client of a membership change, and returns an ID for the change.
    pub(crate) fn add_change(&mut self, client: ChangeClient, deadline: Time) -> u64 {
        let id = self.next_id();
        self.changes.insert(id, (client, deadline));
        id
    }

    /// Answers the client of a membership change, if it still waits.
    pub(crate) fn change_ended(&mut self, id: u64, result: ChangeResult) {
        if let Some((client, _)) = self.changes.remove(&id) {
            client.answer(result);
        }
    }

    /// Returns whether a message from another node is new. The network may duplicate and reorder messages,
    /// but a node must not carry out a request twice. The caller drops a message that is not new. If it was
    /// late, and not a duplicate, its sender gets no reply, and reports an unknown outcome.
    pub(crate) fn is_new(&mut self, from: NodeId, id: u64) -> bool {
        let runs = self.expected.entry(from).or_default();
        if let Some(expected) = runs.iter_mut().find(|expected| **expected >> 32 == id >> 32) {
            let is_new = id >= *expected;
            // Add 1, so that a duplicate of this message is not new.
            *expected = (*expected).max(id.saturating_add(1));
            return is_new;
        }
        // This is a new run of the node. Keep the message IDs of its earlier runs, because duplicates of
        // their messages may still arrive.
        if runs.len() == RUNS_MAX {
            runs.pop_front();
        }
        runs.push_back(id.saturating_add(1));
        true
    }
}

impl ChangeClient {
    fn answer(self, result: ChangeResult) {
        match self {
            // The caller may have stopped waiting. That is not an error.
            ChangeClient::Local(reply) => drop(reply.send(result)),
            ChangeClient::Remote { id, reply_to } => {
                let reply = ForwardMembershipChangeReply { id, result };
                reply_to.send(ToReplicator::Send(Message::ForwardMembershipChangeReply(reply)));
            }
        }
    }
}

/// Accepts the writes in a message from another node. Their results are sent through `reply_to`. A write that
/// cannot be decoded fails with the error that `undecodable` returns for the command and the cause.
pub(crate) fn accept_writes(
    machine_type: &MachineType,
    message: ForwardWrites,
    reply_to: &Addr<ToReplicator>,
    permits: &Permits,
    deadline: Time,
    undecodable: impl Fn(&[u8], &str) -> WriteError,
) -> Vec<NewWrite> {
    let writes = ReceivedWrite::batch(message.id, message.commands.len(), reply_to.clone());
    let mut accepted = Vec::with_capacity(message.commands.len());
    for (command, mut write) in message.commands.into_iter().zip(writes) {
        write.encoding = machine_type.encoding.of(&command);
        // In the log, a command that cannot be decoded would stop every node.
        let since = match (machine_type.since)(&command) {
            Ok(since) => since,
            Err(error) => {
                write.reject(undecodable(&command, &error.to_string()));
                continue;
            }
        };
        // Forwarded writes count towards the limit of this node. Otherwise, if a leader cannot commit, its
        // log and memory would grow with every node that forwards writes to it.
        match permits.try_acquire(command.len() as u64) {
            Some(permit) => {
                let waiter = Waiter::remote(write, permit);
                accepted.push(NewWrite::new(machine_type, command, since, waiter, deadline));
            }
            None => write.reject(WriteError::Overloaded),
        }
    }
    accepted
}
