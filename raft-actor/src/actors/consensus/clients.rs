//! The clients that wait for the consensus actor, on this node or behind another one.
//!
//! A new write passes the [`screening`], and then waits in the [`write_queue`] and in [`writes`] if this node
//! leads, or in [`forwarding`] if it does not. The leader of a store first executes it in one of its
//! [`runs`]. A new read waits in [`reads`].

mod forwarding;
mod reads;
mod runs;
mod screening;
mod write_queue;
mod writes;

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::oneshot;

use self::{
    forwarding::{ChangeClient, Forwarding, accept_writes},
    reads::Reads,
    runs::Runs,
    screening::Screening,
    write_queue::WriteQueue,
    writes::{NewWrite, Writes},
};
use super::peers::Peers;
use crate::{
    actors::messages::{ChangeResult, Consistency, Read, Waiter},
    core::{Input, Raft},
    environment::runtime::{Permits, Watch},
    model::{
        config::Config,
        entry::SnapshotMeta,
        error::{
            ReadError, SnapshotError, WriteError,
            wording::{NO_MEMBER, cannot_decode},
        },
        membership::{ChangeError, MembershipChange, TransferError},
        message::{ForwardMembershipChange, ForwardWrites, Message},
        types::{LogId, LogIndex, NodeId, Role, Term, Time},
    },
    state::state_machine::MachineType,
};

/// How long the status reports an overload after its last refusal.
const OVERLOAD_REPORT_TIME: Duration = Duration::from_secs(60);

pub(super) struct Clients {
    machine_type: &'static MachineType,
    timeout: Duration,
    forwards: bool,
    pub(super) screening: Screening,
    pub(super) queue: WriteQueue,
    pub(super) runs: Runs,
    pub(super) writes: Writes,
    /// Limits the writes in progress, including those that other nodes have forwarded here.
    write_permits: Permits,
    pub(super) forwarding: Forwarding,
    pub(super) reads: Reads,
    pub(super) transfers: Vec<oneshot::Sender<Result<(), TransferError>>>,
    pub(super) snapshots: Vec<oneshot::Sender<Result<SnapshotMeta, SnapshotError>>>,
    /// Each task that runs while this node leads watches its term here.
    pub(super) leader_tasks: Vec<Watch<Option<Term>>>,
    /// The requests of the current batch. Between batches, these lists are empty.
    pub(super) new_writes: Vec<NewWrite>,
    pub(super) new_reads: Vec<Read>,
}

impl Clients {
    pub(super) fn new(
        machine_type: &'static MachineType,
        config: &Config,
        write_permits: Permits,
        run: u32,
    ) -> Clients {
        Clients {
            machine_type,
            timeout: config.request_timeout,
            forwards: config.forward_writes,
            screening: Screening::new(machine_type, config.election_timeout_min, run),
            queue: WriteQueue::new(config.request_timeout),
            runs: Runs::default(),
            writes: Writes::default(),
            write_permits,
            forwarding: Forwarding::new(run),
            reads: Reads::new(run),
            transfers: Vec::new(),
            snapshots: Vec::new(),
            leader_tasks: Vec::new(),
            new_writes: Vec::new(),
            new_reads: Vec::new(),
        }
    }

    /// Returns whether no write, read or membership change is in progress.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
            && self.runs.len() == 0
            && self.writes.is_empty()
            && self.forwarding.is_empty()
            && self.reads.is_empty()
    }

    #[inline]
    pub(super) fn write(&mut self, command: Bytes, since: u32, waiter: Waiter, now: Time) {
        self.new_writes.push(NewWrite::new(
            self.machine_type,
            command,
            since,
            waiter,
            now.after(self.timeout),
        ));
    }

    pub(super) fn receive_writes(
        &mut self,
        from: NodeId,
        forward: ForwardWrites,
        raft: &Raft,
        peers: &mut Peers,
        now: Time,
    ) {
        let Some(reply_to) = peers.replicator(from) else { return };
        if self.forwarding.is_new(from, forward.id) {
            let deadline = now.after(self.timeout);
            let undecodable =
                |command: &[u8], cause: &str| match raft.version() >= raft.membership().version() {
                    true => self.machine_type.rules_for(command).rejection(cannot_decode(raft.id(), cause)),
                    // The next leader can decode the command.
                    false => WriteError::NotLeader { leader: None },
                };
            let writes = accept_writes(
                self.machine_type,
                forward,
                reply_to,
                &self.write_permits,
                deadline,
                undecodable,
            );
            self.new_writes.extend(writes);
        }
    }

    pub(super) fn receive_change(
        &mut self,
        from: NodeId,
        forward: ForwardMembershipChange,
        peers: &mut Peers,
        now: Time,
    ) -> Option<Input> {
        let client = ChangeClient::Remote { id: forward.id, reply_to: peers.replicator(from)?.clone() };
        self.forwarding.is_new(from, forward.id).then(|| {
            let id = self.forwarding.add_change(client, now.after(self.timeout));
            Input::ChangeMembership { id, change: forward.change }
        })
    }

    /// Returns the id with which the core reports the result of a client's change.
    fn await_change(&mut self, reply: oneshot::Sender<ChangeResult>, now: Time) -> u64 {
        self.forwarding.add_change(ChangeClient::Local(reply), now.after(self.timeout))
    }

    pub(super) fn skip_command(
        &mut self,
        index: LogIndex,
        reply: oneshot::Sender<ChangeResult>,
        now: Time,
    ) -> Input {
        Input::SkipCommand { id: self.await_change(reply, now), index }
    }

    pub(super) fn take_snapshot(
        &mut self,
        reply: oneshot::Sender<Result<SnapshotMeta, SnapshotError>>,
    ) -> Input {
        self.snapshots.push(reply);
        Input::TakeSnapshot
    }

    /// Forwards a client's membership change to the leader, or returns it for the core if this node leads.
    pub(super) fn change_membership(
        &mut self,
        change: MembershipChange,
        reply: oneshot::Sender<ChangeResult>,
        raft: &Raft,
        peers: &mut Peers,
        now: Time,
    ) -> Option<Input> {
        peers.note_change(raft.id(), &change, raft, now);
        let id = self.await_change(reply, now);
        let leader = raft.leader().filter(|leader| *leader != raft.id());
        let Some(leader) = leader.filter(|_| self.forwards) else {
            return Some(Input::ChangeMembership { id, change });
        };
        if peers.reachable(leader).is_some() {
            let forward = ForwardMembershipChange { id, change };
            peers.send(leader, Message::ForwardMembershipChange(forward));
        } else {
            self.forwarding.change_ended(id, Err(ChangeError::NotLeader { leader: Some(leader) }));
        }
        None
    }

    /// Rejects commands that some members cannot apply yet. A follower does this too, because a leader with
    /// an older build cannot decode them.
    pub(super) fn reject_newer_commands(&mut self, raft: &Raft) {
        let in_force = raft.membership().version();
        for write in self.new_writes.extract_if(.., |write| write.since > in_force) {
            write.waiter.answer(Err(WriteError::NotYet { version: write.since, in_force }));
        }
    }

    /// Rejects the new writes that this node cannot complete.
    pub(super) fn reject_writes(&mut self, reason: &str, is_affected: impl Fn(&Bytes) -> bool) {
        for write in self.new_writes.extract_if(.., |write| is_affected(&write.command)) {
            write.reject(WriteError::Unreachable { reason: reason.to_owned() });
        }
    }

    /// Rejects the requests that would wait for a leader, because this node is no member.
    pub(super) fn reject_as_removed(&mut self, raft: &Raft) {
        if self.forwards {
            self.new_writes.extend(self.forwarding.take_waiting());
            self.reject_writes(NO_MEMBER, |_| true);
        }
        self.reads.fail_after(raft.applied_index().max(raft.membership_log_id().index), NO_MEMBER);
        let new = self.new_reads.extract_if(.., |read| read.consistency != Consistency::Local);
        for read in new.chain(self.reads.take_unconfirmed()) {
            read.answer(Err(ReadError::Unreachable { reason: NO_MEMBER.to_owned() }));
        }
    }

    /// Rejects the new reads, and those that only wait for the state.
    pub(super) fn reject_reads(&mut self, reason: &str) {
        let error = ReadError::Unreachable { reason: reason.to_owned() };
        let reads = self.new_reads.drain(..).chain(self.reads.take_ready(LogIndex(u64::MAX)));
        reads.for_each(|read| read.answer(Err(error.clone())));
    }

    /// Passes new writes to the core if this node leads. Otherwise, forwards them to the leader, or keeps
    /// them until there is one.
    pub(super) fn route_writes(
        &mut self,
        is_running: bool,
        raft: &Raft,
        peers: &mut Peers,
        inputs: &mut Vec<Input>,
        now: Time,
    ) {
        let accepts_writes = is_running && raft.role() == Role::Leader;
        let takes_runs = || raft.runs_requests() && raft.accepts_commands().is_ok();
        if self.runs.has_waiting() && !takes_runs() {
            self.new_writes.splice(..0, self.runs.take_waiting());
        }
        match (self.screening.is_needed(&self.new_writes), accepts_writes) {
            (false, _) => {}
            (_, true) => self.screening.screen(&mut self.new_writes, raft, peers, now),
            (_, false) => self.screening.release(&mut self.new_writes),
        }
        if !self.queue.is_empty() {
            self.release_queue(accepts_writes, raft);
        }
        if accepts_writes {
            self.queue.admit(&mut self.new_writes, raft.applied_index(), self.runs.len(), now);
        }
        if self.new_writes.is_empty() {
            return;
        }
        if accepts_writes && takes_runs() {
            return self.runs.add(&mut self.new_writes);
        }
        if accepts_writes {
            let commands = self.writes.propose(&mut self.new_writes);
            return inputs.push(Input::Propose { commands });
        }
        let (writes, leader) = (std::mem::take(&mut self.new_writes), raft.leader());
        if !is_running {
            writes.into_iter().for_each(|write| write.reject(WriteError::Stopped));
        } else if self.forwards {
            let replicator = leader.and_then(|leader| peers.reachable(leader));
            self.forwarding.forward(writes, leader, raft.term(), replicator);
        } else {
            writes.into_iter().for_each(|write| write.waiter.answer(Err(WriteError::NotLeader { leader })));
        }
    }

    /// Treats the queued writes like new ones if this node can't append them. So they reach the next leader,
    /// or fail with the real cause.
    fn release_queue(&mut self, accepts_writes: bool, raft: &Raft) {
        if !accepts_writes {
            self.new_writes.splice(..0, self.queue.take_all());
        } else if let Err(leader) = raft.accepts_commands() {
            self.queue.take_all().into_iter().for_each(|it| self.forwarding.wait_for_leader(it, leader));
        }
    }

    /// Called when the core has appended the proposed writes. `first` is the ID of the first one.
    pub(super) fn writes_accepted(&mut self, first: LogId) {
        self.queue.appended(self.writes.refusable_from(first.index));
        self.writes.accepted(first);
    }

    /// Called when the core has appended a run. Returns the entry of its first write.
    pub(super) fn run_accepted(&mut self) -> Option<LogIndex> {
        let writes: Vec<(LogId, NewWrite)> = self.runs.accepted();
        self.queue.appended(writes.iter().filter(|(_, write)| write.is_refusable).map(|(id, _)| id.index));
        let first: Option<LogIndex> = writes.first().map(|(id, _)| id.index);
        self.writes.appended(writes);
        first
    }

    #[inline]
    pub(super) fn route_reads(&mut self, inputs: &mut Vec<Input>, answered: &AtomicU64, now: Time) {
        if !self.new_reads.is_empty() {
            self.reads.answered = LogIndex(answered.load(Ordering::SeqCst));
            inputs.extend(self.reads.request(std::mem::take(&mut self.new_reads), now.after(self.timeout)));
        }
    }

    /// Answers the clients that have waited too long. `log_full` is the warning about a full disk.
    pub(super) fn expire(&mut self, log_full: Option<&String>, raft: &Raft, now: Time) {
        self.runs.expire(now);
        self.writes.expire(now);
        self.forwarding.expire(now, raft.leader());
        if let Some(reason) = log_full.filter(|_| raft.stays_full(now)) {
            // The node applies only flushed entries.
            self.fail_after(raft.flushed_index(), reason);
        }
        self.reads.expire(now, raft.leader());
    }

    /// Fails the writes that no leader has accepted, and the reads that need an entry after `last`. They
    /// would otherwise time out without a reason.
    pub(super) fn fail_after(&mut self, last: LogIndex, reason: &str) {
        for write in self.forwarding.take_waiting() {
            write.waiter.answer(Err(WriteError::Unreachable { reason: reason.to_owned() }));
        }
        self.reads.fail_after(last, reason);
    }

    /// If there is a leader, retries the writes and reads that were waiting for one.
    pub(super) fn retry(&mut self, raft: &Raft, inputs: &mut Vec<Input>) {
        if raft.leader().is_some() {
            self.new_writes.extend(self.forwarding.take_waiting());
            inputs.extend(self.reads.retry());
        }
    }

    pub(super) fn peer_connected(&mut self, peer: NodeId) {
        self.screening.forget(peer);
        self.new_writes.extend(self.forwarding.take_waiting());
    }

    pub(super) fn peer_disconnected(&mut self, peer: NodeId) {
        self.forwarding.disconnected(peer);
        self.screening.forget(peer);
    }

    pub(super) fn transfer_ended(&mut self, result: &Result<(), TransferError>) {
        // The caller may have stopped waiting. That is not an error.
        self.transfers.drain(..).for_each(|reply| _ = reply.send(result.clone()));
        self.new_writes.extend(self.forwarding.take_waiting());
    }

    pub(super) fn snapshot_ended(&mut self, result: &Result<SnapshotMeta, SnapshotError>) {
        self.snapshots.drain(..).for_each(|reply| _ = reply.send(result.clone()));
    }

    /// See [`Status::overload`](crate::status::Status::overload).
    pub(super) fn describe_overload(&self, now: Time) -> Option<String> {
        let describe = |(kind, refusal): (&str, Option<(Time, Duration)>)| {
            let (_, cost) = refusal.filter(|(at, _)| now.since(*at) < OVERLOAD_REPORT_TIME)?;
            Some(format!("{kind} that take about {cost:.1?} each"))
        };
        let refusals = [("writes", self.queue.last_refusal), ("reads", self.reads.last_refusal)];
        refusals.into_iter().filter_map(describe).reduce(|writes, reads| format!("{writes}, and {reads}"))
    }

    /// Starts and ends the tasks of [`Node::while_leading`](crate::Node::while_leading).
    pub(super) fn inform_leader_tasks(&self, raft: &Raft) {
        let term = raft.leading_term();
        for watcher in self.leader_tasks.iter().filter(|known| known.get() != term) {
            watcher.set(term);
        }
    }
}
