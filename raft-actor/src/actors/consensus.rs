//! The consensus actor, which owns the core. For each batch of messages, it does three things:
//!
//! 1. It collects the inputs for the core, and the new writes and reads of clients.
//! 2. It steps the core.
//! 3. It carries out the effects in order.
//!
//! This actor never waits for I/O, and contains no Raft rules. [`clients`], [`peers`], [`reports`] and
//! [`shutdown`] own the rest of its state.

mod apply_failures;
mod clients;
mod database;
mod divergence;
mod effects;
mod housekeeping;
pub(crate) mod peers;
mod reports;
mod restart;
mod runs;
mod shutdown;
pub(crate) mod snapshot_limits;
mod timeouts;
mod unusable;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::oneshot;

pub(crate) use self::housekeeping::TurnSignals;
use self::{
    apply_failures::LastFailure, clients::Clients, database::Database, divergence::Divergence,
    housekeeping::Turns, peers::Peers, reports::Reports, restart::Restart, shutdown::Shutdown,
    snapshot_limits::SnapshotShare, unusable::UnusableData,
};
use super::messages::{ConnectionChange, ToApplier, ToConsensus, ToElectionTimer, ToLogStore, ToSnapshotter};
use crate::{
    actors::{events::EventKind, observer::Observer, shutdown_state::ShutdownState},
    core::{Effects, Input, LogReader, Raft, Unarchived},
    environment::runtime::{
        Permits,
        actor::{Actor, Context},
        mailbox::Addr,
    },
    model::{
        config::Config,
        entry::{Entries, SnapshotMeta},
        error::{ReadError, SnapshotError, WriteError},
        message::{Envelope, Message},
        meters::Meters,
        status::Status,
        types::{LogIndex, NodeId, Role, Time},
    },
    state::state_machine::MachineType,
};

pub(crate) struct Consensus {
    raft: Raft,
    machine_type: &'static MachineType,
    config: Config,
    actors: Actors,
    peers: Peers,
    clients: Clients,
    restart: Restart,
    /// `None` unless the node is one of the groups of a process.
    snapshot_share: Option<SnapshotShare>,
    turns: Turns,
    unusable: UnusableData,
    database: Database,
    divergence: Divergence,
    last_failure: Option<LastFailure>,
    /// When a request has last failed in a run, and how.
    failed_request: Option<(Time, String)>,
    /// See [`ToConsensus::Found`].
    founding: Option<oneshot::Sender<String>>,
    published_leader: Option<NodeId>,
    reports: Reports,
    shutdown: Shutdown,
    /// When [`Consensus::check_clients`] is due.
    next_check: Time,
    /// The deadline that the election timer has received, until it fires.
    timer_armed_for: Option<Time>,
    /// The work of the current batch. Between batches, these lists are empty, and only keep their memory.
    inputs: Vec<Input>,
    effects: Effects,
}

/// The actors to which the consensus actor sends messages, in addition to the replicators. They stop when it
/// ends, even if it panics.
pub(crate) struct Actors {
    pub(crate) election_timer: Addr<ToElectionTimer>,
    pub(crate) log_store: Addr<ToLogStore>,
    pub(crate) applier: Addr<ToApplier>,
    /// The last index that the applier has begun. A message could arrive after a client has seen the entry.
    pub(crate) begun: Arc<AtomicU64>,
    /// The same for the last write that it has answered at its commit.
    pub(crate) answered: Arc<AtomicU64>,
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
            clients: Clients::new(machine_type, &config, write_permits, run),
            reports: Reports::new(raft.id(), &config),
            turns: Turns::new(&config),
            machine_type,
            config,
            actors,
            peers,
            restart: Restart::default(),
            snapshot_share: None,
            unusable: UnusableData::default(),
            database: Database::default(),
            divergence: Divergence::default(),
            last_failure: None,
            failed_request: None,
            founding: None,
            published_leader: None,
            shutdown: Shutdown::new(shutdown),
            next_check: Time(0),
            timer_armed_for: None,
            inputs: Vec::new(),
            effects: Effects::new(),
            raft,
        }
    }

    pub(crate) fn with_observers(mut self, observers: Vec<Arc<dyn Observer>>) -> Consensus {
        self.reports.observers = observers;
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
        self.reports.observers.iter().for_each(|observer| observer.started(context.now(), &self.raft));
        self.begin_replay(context.now());
        self.set_timers(context.now(), context);
    }

    async fn handle(&mut self, batch: &mut Vec<ToConsensus>, context: &mut Context<ToConsensus>) {
        let now = context.now();
        batch.drain(..).for_each(|message| self.collect(message, now));
        if !self.shutdown.is_stopped() {
            self.step(now);
            if now >= self.next_check {
                self.check_clients(now);
                self.step(now);
            }
            self.follow_applied(now);
            self.continue_shutdown(now);
            self.peers.rejections.follow(&self.raft, now);
            self.reports.check_disk(&self.raft, now);
            self.reports.metering.follow_write(&self.raft, now);
            self.clients.inform_leader_tasks(&self.raft);
            self.reports.events.time_passed(now, &self.raft, self.config.election_timeout_min);
        }
        self.publish_leader();
        if self.shutdown.is_stopped() {
            self.record_at_stop();
            self.close_log(context.runtime(), now);
            self.shutdown.state.set_final_status(self.status(now));
            context.stop();
        } else {
            self.begin_rebuild();
            self.set_timers(now, context);
        }
    }
}

/// Collecting messages.
impl Consensus {
    fn collect(&mut self, message: ToConsensus, now: Time) {
        let Consensus { raft, peers, clients, reports, inputs, .. } = self;
        match message {
            ToConsensus::Write { command, since, waiter } => clients.write(command, since, waiter, now),
            ToConsensus::WriteInTerm { term, command, since, waiter } => {
                // If the next step ends the leadership first, the core rejects the write. A node can't win
                // another election in the same step, because its vote must be flushed first.
                if (raft.role(), raft.term()) != (Role::Leader, term) {
                    return waiter.answer(Err(WriteError::NotLeader { leader: raft.leader() }));
                }
                clients.write(command, since, waiter, now);
            }
            ToConsensus::Undecodable { reason, waiter } => waiter.answer(Err(self.undecodable(reason))),
            ToConsensus::Read(read) if peers.rejections.bars_reads(raft) => {
                read.answer(Err(ReadError::NotLeader { leader: None }));
            }
            ToConsensus::Read(read) => self.collect_read(read),
            ToConsensus::ChangeMembership { change, reply } => {
                inputs.extend(clients.change_membership(change, reply, raft, peers, now));
            }
            ToConsensus::SkipCommand { index, reply } => inputs.push(clients.skip_command(index, reply, now)),
            ToConsensus::ApplyFailed { failure, mismatch, reply } => {
                self.apply_failed(*failure, mismatch, reply, now);
            }
            ToConsensus::ResultDiffers(mismatch) => self.result_differs(mismatch, false),
            ToConsensus::ProbeFailed { peer, address } => self.probe_failed(peer, &address, now),
            ToConsensus::Report(action) => reports.events.publish(now, EventKind::SelfRepair { action }),
            ToConsensus::TransferLeadership { to, reply } => {
                clients.transfers.push(reply);
                inputs.push(Input::Transfer { to });
            }
            ToConsensus::Found { input, refusal } => self.found_cluster(*input, refusal),
            ToConsensus::TakeSnapshot { reply } => inputs.push(clients.take_snapshot(reply)),
            ToConsensus::Digest { time, reply } => reports.digests.request(time, reply, now),
            ToConsensus::ReadApplied { after, bytes_max, range, entries } => {
                self.read_applied(after, bytes_max, range, entries);
            }
            // The caller may have stopped waiting. That is not an error.
            ToConsensus::Status(reply) => drop(reply.send(self.status(now))),
            ToConsensus::Meters(reply) => drop(reply.send(self.meters())),
            ToConsensus::Subscribe(subscriber) => {
                let (status, unreachable) = (self.status(now), self.peers.unreachable());
                self.reports.events.subscribe(subscriber, status, unreachable, now, &self.raft);
            }
            ToConsensus::WatchLeadership(watcher) => clients.leader_tasks.push(watcher),
            ToConsensus::ClusterVersion(version) => inputs.push(Input::ClusterVersion { version }),
            ToConsensus::Impairment(watch) => inputs.extend(self.unusable.watch_impairment(watch)),
            ToConsensus::Shutdown => self.begin_shutdown(now),
            ToConsensus::Deliver(batch) => batch.into_iter().for_each(|envelope| self.receive(envelope, now)),
            ToConsensus::ElectionTimeout => self.election_timer_fired(now),
            ToConsensus::Flushed { sequence } => self.flushed(sequence, now),
            ToConsensus::Applied { index, results, took } => self.collect_applied(index, results, took, now),
            ToConsensus::Executed(result, took) => self.run_returned(result, took, now),
            ToConsensus::ReadsRefused { cost } => clients.reads.last_refusal = Some((now, cost)),
            ToConsensus::Input(input) => self.collect_input(*input, now),
            ToConsensus::NotAMember { peer } => peers.connection_refused(peer, raft, inputs, now),
            ToConsensus::Connection { peer, replicator, .. } if peers.has_successor(peer, replicator) => {}
            ToConsensus::Connection { peer, change, .. } => self.connection_changed(peer, change, now),
            ToConsensus::WritesNotForwarded { id } => clients.forwarding.writes_not_sent(id),
            ToConsensus::SnapshotRejected { snapshot, reason } => self.snapshot_rejected(&snapshot, &reason),
            ToConsensus::LogFull(error) => self.log_is_full(error),
            ToConsensus::Database(problems) => self.database_reported(*problems),
            ToConsensus::DatabaseDamaged { reason } => self.database_damaged(&reason),
            ToConsensus::LogUnreadable { reader, index, reason } => self.unreadable(reader, index, &reason),
            ToConsensus::NoSpaceForSnapshot { received, reason } => self.no_space_for(received, reason, now),
            ToConsensus::SnapshotSlot(slot) => self.begin_waiting_snapshot(Some(slot), now),
            ToConsensus::Digested(result, sums, took) => self.digest_ended(result, sums, took, now),
            ToConsensus::Deferred(job) => self.job_deferred(job, now),
            ToConsensus::Paused => self.applier_paused(),
            ToConsensus::Resumed => self.applier_resumed(),
            ToConsensus::Scrubbed(part, found) => inputs.extend(reports.storage.update(raft, part, *found)),
            ToConsensus::Failed { reason } => self.shutdown.fail(reason),
        }
    }

    fn undecodable(&self, reason: String) -> WriteError {
        match self.raft.role() {
            Role::Leader => WriteError::Rejected { reason },
            // Released programs expect `Malformed` from a follower.
            _ => self.machine_type.encoding.rejection(reason),
        }
    }

    fn flushed(&mut self, sequence: u64, now: Time) {
        self.reports.metering.flushed(sequence, now);
        self.inputs.push(Input::Flushed { sequence });
    }

    fn connection_changed(&mut self, peer: NodeId, change: ConnectionChange, now: Time) {
        match change {
            ConnectionChange::Opened { address, disk } => {
                self.peers.connection_opened(peer, address, disk, &self.raft);
                self.reports.events.publish(now, EventKind::PeerConnected { peer });
                self.clients.peer_connected(peer);
                // The broken connection may have lost a digest.
                self.divergence.term.take_if(|_| self.raft.leader() == Some(peer));
            }
            ConnectionChange::Broken => self.collect_input(Input::PeerDisconnected { peer }, now),
            ConnectionChange::Refused => self.inputs.push(Input::PeerExited { peer }),
        }
    }

    fn probe_failed(&mut self, peer: NodeId, address: &str, now: Time) {
        let Consensus { raft, peers, clients, inputs, .. } = self;
        if let Some(report) = peers.probe_failed(peer, address, now) {
            inputs.extend(clients.change_membership(report, oneshot::channel().0, raft, peers, now));
        }
    }

    fn follow_moves(&mut self, now: Time) {
        let Consensus { raft, peers, clients, inputs, .. } = self;
        peers.probe_moved(raft, now);
        if let Some((change, reply)) = peers.agreed_move(raft, now) {
            inputs.extend(clients.change_membership(change, reply, raft, peers, now));
        }
        if let Some(action) = peers.recorded_move() {
            self.log_repair(&action);
            self.reports.events.publish(now, EventKind::SelfRepair { action });
        }
    }

    /// Collects a report from another actor.
    fn collect_input(&mut self, input: Input, now: Time) {
        match &input {
            Input::PeerDisconnected { peer } => {
                if self.peers.set_reachable(*peer, false) {
                    self.reports.events.publish(now, EventKind::PeerDisconnected { peer: *peer });
                    reports::log_absent_learner(&self.raft, *peer);
                }
                self.clients.peer_disconnected(*peer);
            }
            Input::SnapshotTaken { snapshot } => self.snapshot_ended(&Ok(snapshot.clone()), now),
            Input::SnapshotNotTaken => self.snapshot_ended(&Err(SnapshotError::Unsupported), now),
            Input::SnapshotFailed { .. } if self.database.has_failed() => return self.abandon_snapshot(now),
            Input::SnapshotRestored { .. } => {
                self.unusable.snapshot_restored();
                self.database_replaced(now);
            }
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
        let Consensus { raft, peers, clients, inputs, .. } = self;
        let Envelope { from, identity, message, .. } = envelope;
        peers.note_sender(from, identity, &message, raft, now);
        // Don't check messages with a term, because the core checks their senders itself. Don't check reports
        // of a mismatch either: two nodes of different clusters reject each other, and learn the reason this
        // way.
        let skips_identity_check =
            message.term().is_some() || matches!(message, Message::IdentityMismatch(_));
        if !skips_identity_check && let Some(reason) = raft.identity_mismatch(from, identity) {
            return peers.reject(from, Some(identity), reason, raft, now);
        }
        if raft.leader() == Some(from) {
            clients.forwarding.heard_from_leader(now);
        }
        if let Message::ReadIndexReply(reply) = &message {
            self.shutdown.barrier.replied(from, reply.id);
        }
        if matches!(message, Message::ReadIndex(_)) && self.config.skips_panics() {
            let seen = [&self.actors.begun, &self.actors.answered].map(|it| it.load(Ordering::SeqCst));
            inputs.push(Input::ApplyBegun { index: LogIndex(seen[0].max(seen[1])) });
            clients.runs.hurry(&self.actors.applier);
        }
        if matches!(message, Message::ReadIndex(_)) && clients.screening.has_other_build(from) {
            inputs.push(Input::ReceiptWanted);
        }
        match message {
            Message::ForwardWrites(forward) => {
                inputs.push(Input::Forwarded { peer: from });
                clients.receive_writes(from, forward, raft, peers, now);
            }
            Message::ForwardWritesReply(reply) => clients.forwarding.writes_answered(reply),
            Message::ForwardMembershipChange(forward) => {
                peers.note_change(from, &forward.change, raft, now);
                inputs.extend(clients.receive_change(from, forward, peers, now));
            }
            Message::ForwardMembershipChangeReply(reply) => {
                clients.forwarding.change_ended(reply.id, reply.result);
            }
            Message::CommandCheck(check) => {
                if let Some(response) = clients.screening.receive(from, check, raft) {
                    peers.send(from, response);
                }
            }
            Message::Housekeeping(message) => self.receive_housekeeping(from, message, now),
            Message::Extension(extensions) if !Raft::handles(&extensions) => {
                peers.receive_relayed_address(&extensions, raft, now);
                self.receive_digests(from, &extensions);
            }
            Message::AnnounceAddress(_) => {}
            Message::IdentityMismatch(reason) => peers.rejected_by(from, identity, reason, raft, inputs, now),
            Message::AppendEntries(append) => {
                let append = self.unusable.cut_undecodable(self.machine_type, append, from, raft);
                let message = Message::AppendEntries(append);
                inputs.push(Input::Receive { from, identity, message });
            }
            Message::InstallSnapshot(install) if self.unusable.is_too_new(&install.snapshot, raft) => {}
            message => inputs.push(Input::Receive { from, identity, message }),
        }
    }

    fn unreadable(&mut self, reader: LogReader, index: LogIndex, reason: &str) {
        if !self.raft.can_replace(index) {
            return self.shutdown.fail(format!("storage: {reason}"));
        }
        self.reports.storage.set_unreadable(self.raft.id(), Some(reason));
        self.inputs.push(Input::LogUnreadable { reader, index });
    }

    /// The request reaches the log store before any purge of these entries.
    fn read_applied(
        &self,
        after: LogIndex,
        bytes_max: u64,
        range: oneshot::Sender<Unarchived>,
        reply: oneshot::Sender<Result<Entries, String>>,
    ) {
        let Some(found) = self.raft.unarchived(false) else { return };
        let Some(previous) = found.previous(after) else { return };
        let (first, last) = (previous.index.next(), found.last);
        if first <= last {
            self.actors.log_store.send(ToLogStore::Replay { first, last, bytes_max, reply });
        }
        let _ = range.send(found);
    }

    fn found_cluster(&mut self, input: Input, refusal: oneshot::Sender<String>) {
        if !self.raft.standing().can_found_cluster {
            return drop(refusal.send("it has been in contact with an existing cluster".to_owned()));
        }
        self.founding = Some(refusal);
        self.inputs.push(input);
    }

    fn snapshot_rejected(&mut self, snapshot: &SnapshotMeta, reason: &str) {
        match self.founding.take().filter(|refusal| !refusal.is_closed()) {
            Some(refusal) => drop(refusal.send(format!("this build cannot read the backup: {reason}"))),
            None => self.unusable.snapshot_rejected(snapshot, reason, &self.raft),
        }
        self.inputs.push(Input::SnapshotRejected { id: snapshot.id });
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
            if self.database.damage.is_some() {
                self.turn_clients_away();
            }
            if self.peers.is_removed || !self.raft.membership().contains(self.raft.id()) {
                self.peers.follow_removal(&self.raft, now);
            }
            if self.peers.is_removed {
                self.clients.reject_as_removed(&self.raft);
            }
            if !self.clients.new_writes.is_empty() {
                self.reject_impossible_writes();
            }
            let is_running = self.shutdown.is_running();
            self.clients.route_writes(is_running, &self.raft, &mut self.peers, &mut self.inputs, now);
            self.clients.route_reads(&mut self.inputs, &self.actors.answered, now);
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
        self.begin_run(now);
        if !self.clients.reads.is_empty() {
            self.clients.runs.hurry(&self.actors.applier);
        }
        if self.raft.has_lost_state() {
            // There is no state to read.
            return;
        }
        // The snapshot that replaces a lost state can be older than that state.
        if self.clients.reads.is_empty() || self.is_behind_restart() {
            return;
        }
        let ready = self.clients.reads.take_ready(self.raft.applied_index());
        if !ready.is_empty() {
            self.actors.applier.send(ToApplier::Read(ready, self.raft.read_times()));
        }
    }

    fn step_core(&mut self, now: Time) {
        let Consensus { raft, inputs, effects, reports, .. } = self;
        if !reports.is_observed() {
            return raft.step_batch(now, inputs.drain(..), effects);
        }
        raft.step_batch(now, inputs.iter().cloned(), effects);
        reports.core_stepped(now, inputs, effects, raft);
        inputs.clear();
    }

    /// Rejects the new writes that the cluster cannot apply or store.
    fn reject_impossible_writes(&mut self) {
        self.clients.reject_newer_commands(&self.raft);
        if let Some(impairment) = self.unusable.impairment() {
            self.clients.reject_writes(&impairment.reason, |command| (impairment.affects)(command));
        }
        if let Some(reason) = self.raft.lack_of_space() {
            self.clients.reject_writes(self.reports.storage.log_full().unwrap_or(&reason), |_| true);
        }
    }

    /// Answers clients that have waited too long. Then retries the writes and reads that wait for a leader or
    /// for a connection to it.
    fn check_clients(&mut self, now: Time) {
        self.next_check = now.after(self.config.heartbeat_interval);
        if self.config.skips_panics() {
            self.clients
                .reads
                .follow_commit(self.raft.commit_index(), now.after(self.config.request_timeout));
        }
        self.clients.expire(self.reports.storage.log_full(), &self.raft, now);
        self.peers.follow_removal(&self.raft, now);
        self.check_halt(now);
        self.reports.check_state_machine(&self.raft, now);
        if self.raft.apply_stalled_for(now) >= Some(self.config.request_timeout) {
            self.clients.snapshot_ended(&Err(SnapshotError::Busy));
        }
        self.reports.check_log_growth(&self.raft);
        if !self.raft.snapshot_needs().has_unreadable_entries {
            self.reports.storage.set_unreadable(self.raft.id(), None);
        }
        self.inputs.extend(self.unusable.follow_impairment());
        self.check_housekeeping(now);
        self.check_divergence();
        self.clients.retry(&self.raft, &mut self.inputs);
        self.peers.announce_to_silent(&self.raft, self.config.election_timeout_max, now);
        self.clients.screening.request_builds(&self.raft, &mut self.peers, now);
        if self.config.self_repair {
            self.follow_moves(now);
        }
    }

    fn continue_shutdown(&mut self, now: Time) {
        if !self.shutdown.is_running() && self.raft.owes_receipt() {
            self.inputs.push(Input::ReceiptWanted);
            self.step(now);
        }
        let waits = !self.shutdown.is_running()
            && self.reports.digests.is_large
            && self.raft.turn_view().awaits_successor;
        if self.shutdown.finish_writes(&mut self.clients, &self.raft, &self.config, waits, now) {
            self.inputs.push(Input::Transfer { to: None });
            self.step(now);
        }
        self.shutdown.finish_transfer(&self.raft, &mut self.peers, now);
        if self.shutdown.hand_over_vote(&self.raft, &mut self.peers, &self.config, now) {
            self.inputs.push(Input::Stopping);
            self.step(now);
        }
        while self.shutdown.finish_entries(&self.raft, &mut self.peers, &self.config, now) {
            self.inputs.push(Input::StepDown);
            self.step(now);
        }
    }

    fn meters(&self) -> Meters {
        Meters { unreachable: self.peers.unreachable(), ..self.reports.metering.meters.clone() }
    }

    /// Returns the status of the core, with the problems that only this actor knows.
    fn status(&self, now: Time) -> Status {
        let status = self.raft.status(now);
        Status {
            is_stopping: !self.shutdown.is_running(),
            is_housekeeping: self.turns.is_active(),
            is_replaying: self.raft.replay().is_replaying,
            unreachable: self.peers.unreachable(),
            refusal: self.peers.rejections.refusal(&self.raft),
            is_disk_replaced: self.peers.rejections.is_disk_replaced(self.raft.id()),
            refused_by: self.peers.rejections.refused_by(),
            addresses: self.peers.addresses(&self.raft),
            replication_error: self
                .damage_error()
                .or(self.raft.halt_error())
                .or(self.unusable.error(&self.raft)),
            overload: self.clients.describe_overload(now),
            digest_error: self.reports.digests.error.clone(),
            recent_apply_failure: self.recently_failed_request(now).or_else(|| self.recent_failure(now)),
            store_problem: self.clients.runs.problem.clone().filter(|_| self.raft.role() == Role::Leader),
            storage_warning: self.reports.storage.text(),
            digests: self.reports.digests.recent.clone(),
            differs_from_leader: self.difference().map(|it| it.last.index),
            differs_within_build: self.difference().is_some_and(|it| it.is_same_build),
            compares_builds: self.compares_builds(),
            ..status
        }
    }
}
