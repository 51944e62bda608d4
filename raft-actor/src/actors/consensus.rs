//! The consensus actor, which owns the core. For each batch of messages, it does three things:
//!
//! 1. It collects the inputs for the core, and the new writes and reads of clients.
//! 2. It steps the core.
//! 3. It carries out the effects in order.
//!
//! This actor never waits for I/O, and contains no Raft rules. It keeps track of the clients that wait for
//! [`writes`] and [`reads`], what is sent on to the leader ([`forwarding`]), the other nodes ([`peers`]) with
//! their [`addresses`] and [`rejections`], [`unusable`] data from the leader, and the numbers for monitoring
//! ([`metering`]).

mod addresses;
mod barrier;
mod digests;
mod effects;
mod forwarding;
mod identity;
mod metering;
mod outdated_members;
pub(crate) mod peers;
mod reads;
mod rejections;
mod restart;
mod screening;
pub(crate) mod snapshot_limits;
mod stalled_peers;
mod storage_warnings;
mod timeouts;
mod unusable;
mod writes;

use std::sync::Arc;

use tokio::sync::oneshot;

use self::{
    barrier::Barrier,
    digests::Digests,
    forwarding::{ChangeClient, Forwarding, accept_writes},
    metering::Metering,
    outdated_members::OutdatedMembers,
    peers::Peers,
    reads::Reads,
    rejections::Rejections,
    restart::Restart,
    screening::Screening,
    snapshot_limits::SnapshotShare,
    stalled_peers::StalledPeers,
    storage_warnings::StorageWarnings,
    unusable::UnusableData,
    writes::{NewWrite, Writes},
};
use super::messages::{
    ChangeResult, Read, Scrubbed, ToApplier, ToConsensus, ToElectionTimer, ToLogStore, ToSnapshotter,
};
use crate::{
    config::Config,
    core::{Effects, Input, Raft},
    entry::SnapshotMeta,
    error::{ReadError, SnapshotError, WriteError},
    events::{EventKind, EventPublisher},
    membership::{ChangeError, MembershipChange, TransferError},
    message::{Envelope, ForwardMembershipChange, ForwardWrites, Message},
    meters::Meters,
    observer::{Observer, Step},
    runtime::{
        Permits, Watch,
        actor::{Actor, Context},
        mailbox::Addr,
    },
    shutdown::ShutdownState,
    state_machine::{Encoding, MachineType, cannot_decode},
    status::Status,
    storage::Findings,
    types::{NodeId, Role, Term, Time},
};

pub(crate) struct Consensus {
    raft: Raft,
    machine_type: &'static MachineType,
    config: Config,
    actors: Actors,
    peers: Peers,
    stalled_peers: StalledPeers,
    rejections: Rejections,
    outdated_members: OutdatedMembers,

    screening: Screening,
    writes: Writes,
    /// Limits the writes in progress, including those that other nodes have forwarded here.
    write_permits: Permits,
    forwarding: Forwarding,
    reads: Reads,
    restart: Restart,
    transfer_clients: Vec<oneshot::Sender<Result<(), TransferError>>>,
    snapshot_clients: Vec<oneshot::Sender<Result<SnapshotMeta, SnapshotError>>>,
    /// `None` unless the node is one of the groups of a process.
    snapshot_share: Option<SnapshotShare>,
    /// Each task that runs while this node leads watches its term here.
    leader_tasks: Vec<Watch<Option<Term>>>,
    unusable: UnusableData,
    digests: Digests,
    /// When [`Consensus::check_clients`] is due.
    next_check: Time,
    next_announcement: Time,
    /// The deadline that the election timer has received, until it fires.
    timer_armed_for: Option<Time>,

    observers: Vec<Arc<dyn Observer>>,
    events: EventPublisher,
    /// Whether the disk has stopped responding. This has already been logged and reported as an event.
    disk_is_stalled: bool,
    apply_is_stalled: bool,
    needs_snapshots: bool,
    storage_warnings: StorageWarnings,
    metering: Metering,
    shutdown: Arc<ShutdownState>,
    phase: Phase,
    barrier: Barrier,

    /// The work of the current batch. Between batches, these lists are empty, and only keep their memory.
    inputs: Vec<Input>,
    effects: Effects,
    new_writes: Vec<NewWrite>,
    new_reads: Vec<Read>,
}

/// The actors to which the consensus actor sends messages, in addition to the replicators. They stop when it
/// ends, even if it panics.
pub(crate) struct Actors {
    pub(crate) election_timer: Addr<ToElectionTimer>,
    pub(crate) log_store: Addr<ToLogStore>,
    pub(crate) applier: Addr<ToApplier>,
    /// `None` if the node has no snapshot storage.
    pub(crate) snapshotter: Option<Addr<ToSnapshotter>>,
}

impl Drop for Actors {
    fn drop(&mut self) {
        self.election_timer.send(ToElectionTimer::Stop);
        self.log_store.send(ToLogStore::Stop);
        self.applier.send(ToApplier::Stop);
        if let Some(snapshotter) = &self.snapshotter {
            snapshotter.send(ToSnapshotter::Stop);
        }
    }
}

/// The phase of a shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The node rejects new writes, and completes those in progress.
    FinishingWrites {
        since: Time,
    },
    TransferringLeadership {
        until: Time,
    },
    /// The node no longer leads, and returns forwarded writes to their senders. See [`barrier`].
    ReturningWrites {
        until: Time,
    },
    Stopped,
}

impl Consensus {
    /// `run` is a random number that distinguishes this run of the node from its other runs.
    pub(crate) fn new(
        (raft, machine_type): (Raft, &'static MachineType),
        config: Config,
        actors: Actors,
        peers: Peers,
        shutdown: Arc<ShutdownState>,
        write_permits: Permits,
        run: u32,
    ) -> Consensus {
        Consensus {
            rejections: Rejections::new(&config),
            outdated_members: OutdatedMembers::new(&config),
            digests: Digests::new(config.digest_interval),
            screening: Screening::new(machine_type, config.election_timeout_min, run),
            machine_type,
            config,
            actors,
            peers,
            stalled_peers: StalledPeers::default(),
            writes: Writes::new(),
            write_permits,
            forwarding: Forwarding::new(run),
            reads: Reads::new(run),
            restart: Restart::default(),
            transfer_clients: Vec::new(),
            snapshot_clients: Vec::new(),
            snapshot_share: None,
            leader_tasks: Vec::new(),
            unusable: UnusableData::default(),
            next_check: Time(0),
            next_announcement: Time(0),
            timer_armed_for: None,
            observers: Vec::new(),
            events: EventPublisher::new(raft.id()),
            disk_is_stalled: false,
            apply_is_stalled: false,
            needs_snapshots: false,
            storage_warnings: StorageWarnings::default(),
            metering: Metering::default(),
            shutdown,
            phase: Phase::Running,
            barrier: Barrier::default(),
            inputs: Vec::new(),
            effects: Effects::new(),
            new_writes: Vec::new(),
            new_reads: Vec::new(),
            raft,
        }
    }

    pub(crate) fn with_observers(mut self, observers: Vec<Arc<dyn Observer>>) -> Consensus {
        self.observers = observers;
        self
    }

    pub(crate) fn with_snapshot_share(mut self, share: Option<SnapshotShare>) -> Consensus {
        self.snapshot_share = share;
        self
    }
}

impl Actor for Consensus {
    type Message = ToConsensus;

    fn started(&mut self, context: &mut Context<ToConsensus>) {
        self.observers.iter().for_each(|observer| observer.started(context.now(), &self.raft));
        self.begin_replay(context.now());
        self.set_timers(context.now(), context);
    }

    async fn handle(&mut self, batch: &mut Vec<ToConsensus>, context: &mut Context<ToConsensus>) {
        let now = context.now();
        batch.drain(..).for_each(|message| self.collect(message, now));
        if self.phase != Phase::Stopped {
            self.step(now);
            if now >= self.next_check {
                self.stalled_peers.sample(&self.raft, now, self.config.election_timeout_max);
                self.check_clients(now);
                self.step(now);
            }
            self.follow_applied(now);
            self.continue_shutdown(now);
            self.rejections.follow(&self.raft, now);
            self.check_disk(now);
            self.metering.follow_write(&self.raft, now);
            self.inform_leader_tasks();
            self.events.time_passed(now, &self.raft, self.config.election_timeout_min);
        }
        if self.phase == Phase::Stopped {
            self.record_at_stop();
            self.shutdown.set_final_status(self.status(now));
            context.stop();
        } else {
            self.set_timers(now, context);
        }
    }
}

/// Collecting messages.
impl Consensus {
    fn collect(&mut self, message: ToConsensus, now: Time) {
        match message {
            ToConsensus::Write { command, since, waiter } => {
                let deadline = now.after(self.config.request_timeout);
                self.new_writes.push(NewWrite { command, since, waiter, deadline });
            }
            ToConsensus::WriteInTerm { term, command, since, waiter } => {
                // If the next step ends the leadership first, the core rejects the write. A node can't win
                // another election in the same step, because its vote must be flushed first.
                if (self.raft.role(), self.raft.term()) != (Role::Leader, term) {
                    return waiter.answer(Err(WriteError::NotLeader { leader: self.raft.leader() }));
                }
                self.collect(ToConsensus::Write { command, since, waiter }, now);
            }
            ToConsensus::Undecodable { reason, waiter } => waiter.answer(Err(match self.raft.role() {
                Role::Leader => WriteError::Rejected { reason },
                // Released programs expect `Malformed` from a follower.
                _ => self.machine_type.encoding.rejection(reason),
            })),
            ToConsensus::Read(read) if self.rejections.bars_reads(&self.raft) => {
                read.answer(Err(ReadError::NotLeader { leader: None }));
            }
            ToConsensus::Read(read) => self.collect_read(read),
            ToConsensus::ChangeMembership { change, reply } => self.change_membership(change, reply, now),
            ToConsensus::TransferLeadership { to, reply } => {
                self.transfer_clients.push(reply);
                self.inputs.push(Input::Transfer { to });
            }
            ToConsensus::TakeSnapshot { reply } => {
                self.snapshot_clients.push(reply);
                self.inputs.push(Input::TakeSnapshot);
            }
            ToConsensus::Digest { time, reply } => self.digests.request(time, reply, now),
            // The caller may have stopped waiting. That is not an error.
            ToConsensus::Status(reply) => drop(reply.send(self.status(now))),
            ToConsensus::Meters(reply) => {
                let unreachable = self.peers.unreachable();
                drop(reply.send(Meters { unreachable, ..self.metering.meters.clone() }));
            }
            ToConsensus::Subscribe(subscriber) => {
                let (status, unreachable) = (self.status(now), self.peers.unreachable());
                self.events.subscribe(subscriber, status, unreachable, now, &self.raft);
            }
            ToConsensus::WatchLeadership(watcher) => self.leader_tasks.push(watcher),
            ToConsensus::ClusterVersion(version) => self.raft.set_cluster_version(Some(version)),
            ToConsensus::Impairment(watch) => self.unusable.watch_impairment(watch, &mut self.raft),
            ToConsensus::Shutdown => self.begin_shutdown(now),
            ToConsensus::Deliver(batch) => batch.into_iter().for_each(|envelope| self.receive(envelope, now)),
            ToConsensus::ElectionTimeout => self.election_timer_fired(now),
            ToConsensus::Flushed { sequence } => {
                self.metering.flushed(sequence, now);
                self.inputs.push(Input::Flushed { sequence });
            }
            ToConsensus::Applied { index } => self.collect_applied(index, now),
            ToConsensus::Input(input) => self.collect_input(*input, now),
            ToConsensus::NotAMember { peer } => self.connection_refused(peer, now),
            ToConsensus::PeerConnected { peer, address } => {
                self.screening.forget(peer);
                self.peers.connection_opened(peer, address, &self.raft);
                self.events.publish(now, EventKind::PeerConnected { peer });
                self.new_writes.extend(self.forwarding.take_waiting());
            }
            ToConsensus::WritesNotForwarded { id } => self.forwarding.writes_not_sent(id),
            ToConsensus::SnapshotRejected { snapshot, reason } => {
                self.unusable.snapshot_rejected(&snapshot, &reason, &self.raft);
                self.inputs.push(Input::SnapshotRejected { id: snapshot.id });
            }
            ToConsensus::LogFull(error) => self.set_log_full(error),
            ToConsensus::NoSpaceForSnapshot { received, reason } => self.no_space_for(received, reason, now),
            ToConsensus::SnapshotSlot(slot) => self.begin_waiting_snapshot(Some(slot), now),
            ToConsensus::Digested(result) => self.digests.ended(result, self.raft.id()),
            ToConsensus::Scrubbed(storage, findings) => self.scrubbed(storage, *findings),
            ToConsensus::Failed { reason } => self.fail(reason),
        }
    }

    /// Collects a report from another actor.
    fn collect_input(&mut self, input: Input, now: Time) {
        match &input {
            Input::PeerDisconnected { peer } => {
                if self.peers.set_reachable(*peer, false) {
                    self.events.publish(now, EventKind::PeerDisconnected { peer: *peer });
                }
                self.forwarding.disconnected(*peer);
                self.screening.forget(*peer);
            }
            Input::SnapshotTaken { snapshot } => self.snapshot_ended(&Ok(snapshot.clone()), now),
            Input::SnapshotNotTaken => self.snapshot_ended(&Err(SnapshotError::Unsupported), now),
            Input::SnapshotFailed { reason } => {
                let error = SnapshotError::Failed { reason: reason.clone() };
                tracing::error!(node = %self.raft.id(), "{error}; the node keeps its log, and retries later");
                self.snapshot_ended(&Err(error), now);
            }
            Input::FullSnapshotFailed => self.snapshot_ended(&Err(SnapshotError::Busy), now),
            _ => {}
        }
        self.inputs.push(input);
    }

    fn receive(&mut self, envelope: Envelope, now: Time) {
        let Envelope { from, identity, message, .. } = envelope;
        if let Message::AnnounceAddress(announced) = &message {
            self.peers.address_announced(from, announced.address.clone(), &self.raft);
        }
        // Don't check messages with a term, because the core checks their senders itself. Don't check reports
        // of a mismatch either: two nodes of different clusters reject each other, and learn the reason this
        // way.
        let skips_identity_check =
            message.term().is_some() || matches!(message, Message::IdentityMismatch(_));
        if !skips_identity_check && let Some(reason) = self.raft.identity_mismatch(from, identity) {
            return self.reject(from, identity.genesis, reason, now);
        }
        if self.raft.leader() == Some(from) {
            self.forwarding.heard_from_leader(now);
        }
        if let Message::ReadIndexReply(reply) = &message {
            self.barrier.replied(from, reply.id);
        }
        match message {
            Message::ForwardWrites(forward) => self.receive_writes(from, forward, now),
            Message::ForwardWritesReply(reply) => self.forwarding.writes_answered(reply),
            Message::ForwardMembershipChange(forward) => self.receive_change(from, forward, now),
            Message::ForwardMembershipChangeReply(reply) => {
                self.forwarding.change_ended(reply.id, reply.result);
            }
            Message::CommandCheck(check) => {
                if let Some(response) = self.screening.receive(from, check, &self.raft) {
                    self.peers.send(from, response);
                }
            }
            Message::AnnounceAddress(_) => {}
            Message::IdentityMismatch(reason) => self.rejected_by(from, identity, reason, now),
            Message::AppendEntries(append) => {
                let append = self.unusable.cut_undecodable(self.machine_type, append, from, &self.raft);
                let message = Message::AppendEntries(append);
                self.inputs.push(Input::Receive { from, identity, message });
            }
            Message::InstallSnapshot(install) if self.unusable.is_too_new(&install.snapshot, &self.raft) => {}
            message => self.inputs.push(Input::Receive { from, identity, message }),
        }
    }

    fn receive_writes(&mut self, from: NodeId, forward: ForwardWrites, now: Time) {
        let Some(reply_to) = self.peers.replicator(from) else { return };
        if self.forwarding.is_new(from, forward.id) {
            let deadline = now.after(self.config.request_timeout);
            let undecodable = |command: &[u8], cause: &str| match self.raft.is_new_enough() {
                true => {
                    self.machine_type.encoding.of(command).rejection(cannot_decode(self.raft.id(), cause))
                }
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

    fn receive_change(&mut self, from: NodeId, forward: ForwardMembershipChange, now: Time) {
        let Some(reply_to) = self.peers.replicator(from).cloned() else { return };
        if self.forwarding.is_new(from, forward.id) {
            let client = ChangeClient::Remote { id: forward.id, reply_to };
            let id = self.forwarding.add_change(client, now.after(self.config.request_timeout));
            self.inputs.push(Input::ChangeMembership { id, change: forward.change });
        }
    }

    /// Forwards a client's membership change to the leader, or passes it to the core if this node leads.
    fn change_membership(
        &mut self,
        change: MembershipChange,
        reply: oneshot::Sender<ChangeResult>,
        now: Time,
    ) {
        let deadline = now.after(self.config.request_timeout);
        let id = self.forwarding.add_change(ChangeClient::Local(reply), deadline);
        let leader = self.raft.leader().filter(|leader| *leader != self.raft.id());
        let Some(leader) = leader.filter(|_| self.config.forward_writes) else {
            return self.inputs.push(Input::ChangeMembership { id, change });
        };
        if self.peers.reachable(leader).is_some() {
            let forward = ForwardMembershipChange { id, change };
            self.peers.send(leader, Message::ForwardMembershipChange(forward));
        } else {
            self.forwarding.change_ended(id, Err(ChangeError::NotLeader { leader: Some(leader) }));
        }
    }

    fn scrubbed(&mut self, storage: Scrubbed, findings: Findings) {
        self.inputs.extend(self.storage_warnings.update(&self.raft, storage, findings));
    }

    fn set_log_full(&mut self, error: Option<String>) {
        self.inputs.push(Input::LogFull { is_full: error.is_some() });
        self.storage_warnings.set_log_full(self.raft.id(), error);
    }

    fn no_space_for(&mut self, received: Option<Box<SnapshotMeta>>, reason: String, now: Time) {
        if let Some(snapshot) = received {
            self.unusable.snapshot_lacks_space(&snapshot, &reason, &self.raft);
            return self.inputs.push(Input::SnapshotNotStored { id: snapshot.id });
        }
        let error = SnapshotError::NoSpace { reason };
        tracing::error!(node = %self.raft.id(), "{error}; the node keeps its log, and retries later");
        self.snapshot_ended(&Err(error), now);
        self.inputs.push(Input::SnapshotLacksSpace);
    }

    fn begin_shutdown(&mut self, now: Time) {
        if self.phase == Phase::Running {
            self.phase = Phase::FinishingWrites { since: now };
        }
    }

    /// Stops the node because of an error.
    fn fail(&mut self, reason: String) {
        self.shutdown.fail(reason);
        self.phase = Phase::Stopped;
    }
}

/// Stepping the core.
impl Consensus {
    /// Steps the core until no inputs are left, and carries out the effects. Then runs the reads that are
    /// ready.
    fn step(&mut self, now: Time) {
        if self.next_tick(now).is_some_and(|due| now >= due) {
            self.inputs.push(Input::Tick);
        }
        loop {
            self.route_new_writes(now);
            if !self.new_reads.is_empty() {
                let reads = std::mem::take(&mut self.new_reads);
                let deadline = now.after(self.config.request_timeout);
                self.inputs.extend(self.reads.request(reads, deadline));
            }
            if let Some(input) = self.snapshot_share.as_mut().and_then(|it| it.count_transfers(&self.raft)) {
                self.inputs.push(input);
            }
            if self.inputs.is_empty() {
                break;
            }
            self.step_core(now);
            let mut effects = std::mem::take(&mut self.effects);
            effects.drain(..).for_each(|effect| self.carry_out(effect, now));
            self.effects = effects;
        }
        if self.raft.has_lost_state() {
            // There is no state to read.
            return;
        }
        // The snapshot that replaces a lost state can be older than that state.
        if self.reads.is_empty() || self.is_behind_restart() {
            return;
        }
        let ready = self.reads.take_ready(self.raft.applied_index());
        if !ready.is_empty() {
            self.actors.applier.send(ToApplier::Read(ready));
        }
    }

    /// Passes new writes to the core if this node leads. Otherwise, forwards them to the leader, or keeps
    /// them until there is one.
    fn route_new_writes(&mut self, now: Time) {
        let accepts_writes = self.phase == Phase::Running && self.raft.role() == Role::Leader;
        if !self.new_writes.is_empty() {
            self.reject_newer_commands();
            self.unusable.reject_affected(&mut self.new_writes);
            self.reject_without_space();
        }
        match (self.machine_type.encoding, accepts_writes) {
            (Encoding::Postcard, _) => {}
            (_, true) => self.screening.screen(&mut self.new_writes, &self.raft, &mut self.peers, now),
            (_, false) => self.screening.release(&mut self.new_writes),
        }
        if self.new_writes.is_empty() {
            return;
        }
        if accepts_writes {
            let commands = self.writes.propose(&mut self.new_writes);
            return self.inputs.push(Input::Propose { commands });
        }
        let (writes, leader) = (std::mem::take(&mut self.new_writes), self.raft.leader());
        if self.phase != Phase::Running {
            for write in writes {
                // A write from another node goes back to that node, which retries it with the next leader.
                let error = if write.waiter.is_local() {
                    WriteError::Stopped
                } else {
                    WriteError::NotLeader { leader: None }
                };
                write.waiter.answer(Err(error));
            }
        } else if self.config.forward_writes {
            let replicator = leader.and_then(|leader| self.peers.reachable(leader));
            self.forwarding.forward(writes, leader, self.raft.term(), replicator);
        } else {
            writes.into_iter().for_each(|write| write.waiter.answer(Err(WriteError::NotLeader { leader })));
        }
    }

    /// A write from another node goes back to that node, which knows whether its own disk is full.
    fn reject_without_space(&mut self) {
        let Some(reason) = self.stalled_peers.lack_of_space(&self.raft) else { return };
        let reason: &String = self.storage_warnings.log_full().unwrap_or(&reason);
        for write in self.new_writes.drain(..) {
            let error: WriteError = match write.waiter.is_local() {
                true => WriteError::Unreachable { reason: reason.clone() },
                false => WriteError::NotLeader { leader: None },
            };
            write.waiter.answer(Err(error));
        }
    }

    /// Rejects commands that some members cannot apply yet. A follower does this too, because a leader with
    /// an older build cannot decode them.
    fn reject_newer_commands(&mut self) {
        let in_force = self.raft.membership().version();
        for write in self.new_writes.extract_if(.., |write| write.since > in_force) {
            write.waiter.answer(Err(WriteError::NotYet { version: write.since, in_force }));
        }
    }

    fn step_core(&mut self, now: Time) {
        let Consensus { raft, inputs, effects, observers, events, .. } = self;
        if observers.is_empty() && !events.has_subscribers() {
            return raft.step_batch(now, inputs.drain(..), effects);
        }
        raft.step_batch(now, inputs.iter().cloned(), effects);
        for observer in observers {
            observer.stepped(Step { now, inputs, effects, raft });
        }
        events.core_stepped(now, inputs, effects, raft);
        inputs.clear();
    }

    /// Answers clients that have waited too long. Then retries the writes and reads that wait for a leader or
    /// for a connection to it.
    fn check_clients(&mut self, now: Time) {
        self.next_check = now.after(self.config.heartbeat_interval);
        let leader = self.raft.leader();
        self.writes.expire(now);
        self.forwarding.expire(now, leader);
        if let Some(reason) = self.storage_warnings.log_full().filter(|_| self.raft.stays_full(now)) {
            // These writes have found no leader with space, and would otherwise time out without a reason.
            for write in self.forwarding.take_waiting() {
                write.waiter.answer(Err(WriteError::Unreachable { reason: reason.clone() }));
            }
            // The node applies only flushed entries.
            self.reads.fail_after(self.raft.flushed_index(), reason);
        }
        self.reads.expire(now, leader);
        self.check_state_machine(now);
        self.check_log_growth();
        self.unusable.follow_impairment(&mut self.raft);
        if let Some(replies) = self.digests.due_when_idle(&self.raft, now) {
            self.actors.applier.send(ToApplier::Digest(replies));
        }
        self.retry();
        self.announce_to_silent_peers(now);
        if self.machine_type.encoding != Encoding::Postcard {
            self.screening.request_builds(&self.raft, &mut self.peers, now);
        }
    }

    /// If there is a leader, retries the writes and reads that were waiting for one.
    fn retry(&mut self) {
        if self.raft.leader().is_some() {
            self.new_writes.extend(self.forwarding.take_waiting());
            self.inputs.extend(self.reads.retry());
        }
    }

    /// Continues a clean shutdown: finishes pending writes, transfers leadership, returns the writes that
    /// were forwarded meanwhile, then stops the node.
    fn continue_shutdown(&mut self, now: Time) {
        if let Phase::FinishingWrites { since } = self.phase {
            self.forwarding.reject_waiting();
            // Wait for the applier as well: it answers clients, and needs the replicators to answer those of
            // other nodes.
            let is_finished = !self.writes.any_waiting()
                && self.forwarding.is_empty()
                && self.raft.applied_index() >= self.raft.commit_index();
            // Committed writes need no quorum, and only this node can send their responses.
            let is_applying = self.raft.role() == Role::Leader
                && self.raft.applied_index() < self.raft.commit_index()
                && self.raft.apply_stalled_for(now).is_none();
            let limit = match is_applying {
                true => self.config.final_apply_timeout(),
                false => self.config.election_timeout_max,
            };
            if is_finished || now >= since.after(limit) {
                let until = now.after(self.config.election_timeout_max);
                self.phase = Phase::TransferringLeadership { until };
                self.inputs.push(Input::Transfer { to: None });
                self.step(now);
            }
        }
        if let Phase::TransferringLeadership { until } = self.phase {
            let is_alone = self.raft.membership().voters().len() < 2;
            if self.raft.role() != Role::Leader || is_alone || now >= until {
                self.phase = Phase::Stopped;
            }
        }
        if let Phase::ReturningWrites { until } = self.phase
            && (self.barrier.advance(&self.raft, &mut self.peers) || now >= until)
        {
            self.phase = Phase::Stopped;
        }
    }

    /// Logs a message and publishes an event when the disk stops responding, and when it responds again.
    fn check_disk(&mut self, now: Time) {
        let (node, stalled_for) = (self.raft.id(), self.raft.disk_stalled_for(now));
        match stalled_for {
            Some(silent_for) if !self.disk_is_stalled => {
                tracing::warn!(%node, ?silent_for, "the disk does not respond");
                self.events.publish(now, EventKind::DiskStalled { silent_for });
            }
            None if self.disk_is_stalled => {
                tracing::warn!(%node, "the disk responds again");
                self.events.publish(now, EventKind::DiskRecovered);
            }
            _ => {}
        }
        self.disk_is_stalled = stalled_for.is_some();
    }

    /// Logs when the state machine hangs and when it continues. Times out the requests for a snapshot.
    fn check_state_machine(&mut self, now: Time) {
        let (node, stalled_for) = (self.raft.id(), self.raft.apply_stalled_for(now));
        match (std::mem::replace(&mut self.apply_is_stalled, stalled_for.is_some()), stalled_for) {
            (false, Some(silent_for)) => tracing::warn!(%node, ?silent_for, "the state machine hangs"),
            (true, None) => tracing::warn!(%node, "the state machine responds again"),
            _ => {}
        }
        if stalled_for >= Some(self.config.request_timeout) {
            self.answer_snapshot_clients(&Err(SnapshotError::Busy));
        }
    }

    /// Logs once that the log grows without snapshots.
    fn check_log_growth(&mut self) {
        let was_logged: bool = std::mem::replace(&mut self.needs_snapshots, self.raft.needs_snapshots());
        if self.needs_snapshots && !was_logged {
            tracing::warn!(
                node = %self.raft.id(),
                "the log has exceeded `snapshot_entries` or `snapshot_bytes`, but this node takes no \
                 snapshots; implement `snapshot` and `restore`, and give the node a snapshot storage"
            );
        }
    }

    /// Starts and ends the tasks of [`Node::while_leading`](crate::Node::while_leading).
    fn inform_leader_tasks(&self) {
        let term = self.raft.leading_term();
        for watcher in self.leader_tasks.iter().filter(|known| known.get() != term) {
            watcher.set(term);
        }
    }

    /// Returns the status of the core, with the problems that only this actor knows.
    fn status(&self, now: Time) -> Status {
        let status = self.raft.status(now);
        Status {
            is_stopping: self.phase != Phase::Running,
            stalled_peers: self.stalled_peers.among(&status),
            unreachable: self.peers.unreachable(),
            refusal: self.rejections.refusal(&self.raft),
            addresses: self.peers.addresses(&self.raft),
            replication_error: self.unusable.error(&self.raft),
            storage_warning: self.storage_warnings.text(),
            digests: self.digests.recent.clone(),
            ..status
        }
    }
}
