//! The clients of a sharded cluster. Those with odd numbers write through a [`ShardClient`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::{
    cluster::Cluster,
    histories::Histories,
    host::Host,
    observed::{Observed, Tagged, TaggedOutput},
    releases::{ShardedWorkload, version_of},
    routing::check_operation,
    server::{Seen, Write, Written},
};
use crate::{
    invariants::ensure,
    simulation::{
        ANSWERS, Call, Chance, Command, EXACTLY_ONCE, NO_PANIC, Operation, Outcome, Output, coverage,
        engine::Engine,
    },
};
use raft_actor::{
    BatchStateMachine, ClientConfig, ClientError, Consistency, NodeId, ShardClient, ShardId, WriteError,
    client::Connection,
    error::{ReadError, SessionError},
    internal::QUERY_FAILED,
    sessions::{SessionCommand, SessionId, SessionOutput},
    shards::{shard_of_command, shard_of_query},
    types::Time,
};

/// The number of connections of a client for each shard.
const CONNECTIONS: u64 = 5;

type Current<W> = Observed<W, <W as ShardedWorkload>::Current>;
type OutcomeOf<W> = Outcome<Output<W>, <W as crate::Workload>::Answer>;

/// The tag of each write in a session, by its shard, session and sequence number.
pub(super) type Sent = BTreeMap<(ShardId, SessionId, u64), u64>;

/// A connection to one of the running nodes.
struct Remote<W: ShardedWorkload> {
    engine: Arc<Engine<Arc<Host<W>>>>,
    number: u64,
    shard: ShardId,
    sent: Arc<Mutex<Sent>>,
}

#[async_trait]
impl<W: ShardedWorkload> Connection<Current<W>> for Remote<W> {
    fn node(&self) -> NodeId {
        self.engine.pick_running(self.number).map(|machine| machine.id).unwrap_or_default()
    }

    async fn write(&self, write: Write<W>) -> Written<W> {
        if let SessionCommand::InSession { session, sequence, command: (tag, _), .. } = &write {
            self.sent.lock().insert((self.shard, *session, *sequence), *tag);
        }
        let machine: Arc<Host<W>> = self.engine.pick_running(self.number).ok_or(WriteError::Stopped)?;
        let written: Written<W> = machine.write(self.shard, write).await;
        // The client would hide the loss of a session by opening another one.
        let is_lost: bool = matches!(written, Ok(SessionOutput::Refused(SessionError::SessionExpired)));
        Histories::<W>::current().report(ensure(!is_lost, EXACTLY_ONCE, || {
            format!("a session of shard {} has expired, but nothing has ended it", self.shard)
        }));
        written
    }
}

impl<W: ShardedWorkload> Cluster<'_, W> {
    /// Runs all clients until the cluster is ending. Returns their calls in the order in which they ended.
    pub(super) async fn run_clients(&self, stream: &str) -> (Vec<Call<W>>, Sent) {
        let sent: Arc<Mutex<Sent>> = Arc::default();
        let client =
            |number: u64| self.run_client(number, Chance::stream(self.world.seed, stream, number), &sent);
        let calls: Vec<Vec<Call<W>>> = join_all((0..self.world.simulation.clients).map(client)).await;
        let mut calls: Vec<Call<W>> = calls.into_iter().flatten().collect();
        calls.sort_by_key(|call| call.ended);
        let sent: Sent = sent.lock().clone();
        (calls, sent)
    }

    async fn run_client(&self, client: u64, mut chance: Chance, sent: &Arc<Mutex<Sent>>) -> Vec<Call<W>> {
        let session: Option<ShardClient<Current<W>>> = (client % 2 == 1).then(|| self.connect(client, sent));
        let (pause, mut calls): (Duration, Vec<Call<W>>) = (self.world.simulation.pause, Vec::new());
        while !self.is_ending.get() {
            let wait_max: Duration = if chance.once_in(3) { pause / 50 } else { pause * 3 };
            self.sleep(chance.between(Duration::from_micros(1), wait_max)).await;
            let operation: Operation<Command<W>, W::Query> =
                self.world.simulation.workload.next(client, calls.len() as u64, &mut chance);
            self.world.histories.report(check_operation::<W, W::Current>(&operation));
            if !self.is_upgraded() {
                self.world.histories.report(check_operation::<W, W::Previous>(&operation));
            }
            let began: Time = self.runtime.now();
            let outcome: OutcomeOf<W> = match &operation {
                Operation::Write(command) => self.write(session.as_ref(), command).await,
                Operation::Read(query) => self.read(query, &mut chance).await,
            };
            let ended: Time = self.runtime.now();
            self.world.monitor.add_to_hash(ended.0 ^ client << 56);
            calls.push(Call { client, began, ended, operation, outcome });
        }
        calls
    }

    fn connect(&self, client: u64, sent: &Arc<Mutex<Sent>>) -> ShardClient<Current<W>> {
        let remote = |shard: ShardId, number: u64| -> Arc<dyn Connection<Current<W>>> {
            Arc::new(Remote { engine: self.engine.clone(), number, shard, sent: sent.clone() })
        };
        let connect = |shard: ShardId| (client..client + CONNECTIONS).map(|it| remote(shard, it)).collect();
        let config: ClientConfig = ClientConfig::default().with_deadline(Duration::from_secs(20));
        ShardClient::new(self.runtime.clone(), self.settings.shards, connect, config)
    }

    async fn write(&self, session: Option<&ShardClient<Current<W>>>, command: &Command<W>) -> OutcomeOf<W> {
        let (histories, monitor) = (self.world.histories, self.world.monitor);
        let Ok(shard) = shard_of_command::<W::Current>(command, self.settings.shards) else {
            monitor.note(coverage::REJECTED);
            return Outcome::Failed;
        };
        let tag: u64 = histories.submit(command.clone());
        let tagged: Tagged<Command<W>> = (tag, Some(command.clone()));
        let is_new: bool = W::Current::since(command) > version_of::<W::Previous>();
        // A session would retry a new command until the upgrade ends, and send nothing else in the meantime.
        let session: Option<&ShardClient<Current<W>>> = session.filter(|_| !is_new || self.is_upgraded());
        let result: Result<TaggedOutput<Output<W>>, ClientError> = match session {
            Some(session) => self.answered("a write in a session", session.write(tagged)).await,
            None => self.write_once(shard, tagged).await,
        };
        match result {
            Ok(Ok(output)) => {
                histories.report(histories.acknowledged(shard, tag, &output));
                monitor.note(coverage::ACKNOWLEDGED);
                if session.is_some() {
                    monitor.note(coverage::IN_SESSIONS);
                }
                if is_new {
                    monitor.note(coverage::NEW_COMMANDS);
                }
                Outcome::Written(output)
            }
            Ok(Err(())) => self.fail(ANSWERS, format!("{command:?} returns no output")).await,
            Err(ClientError::Unknown | ClientError::Forgotten | ClientError::AnswerGone) => {
                monitor.note(coverage::UNKNOWN);
                Outcome::Unknown
            }
            Err(error) => {
                histories.report(histories.rejected(shard, tag, error.to_string()));
                monitor.note(coverage::REJECTED);
                Outcome::Failed
            }
        }
    }

    /// Sends a write without a session to a random node.
    pub(super) async fn write_once(
        &self,
        shard: ShardId,
        tagged: Tagged<Command<W>>,
    ) -> Result<TaggedOutput<Output<W>>, ClientError> {
        let machine: Arc<Host<W>> =
            self.any_machine().map_err(|_| ClientError::Refused(WriteError::Stopped))?;
        match self.answered("a write", machine.write(shard, SessionCommand::WithoutSession(tagged))).await {
            Ok(SessionOutput::Output(output)) => Ok(output),
            Ok(_) | Err(WriteError::Unknown) => Err(ClientError::Unknown),
            Err(error) => Err(ClientError::Refused(error)),
        }
    }

    /// Returns the shard of a query, or a random one if the query has no routing key.
    pub(super) fn shard_of(&self, query: &W::Query) -> ShardId {
        let shards: u32 = self.settings.shards;
        shard_of_query::<W::Current>(query, shards).unwrap_or(ShardId(self.runtime.random() as u32 % shards))
    }

    async fn read(&self, query: &W::Query, chance: &mut Chance) -> OutcomeOf<W> {
        let shard: ShardId = self.shard_of(query);
        let level: Consistency =
            if chance.once_in(3) { Consistency::Lease } else { Consistency::Linearizable };
        let needed: usize = self.world.histories.lengths()[shard.0 as usize];
        let result = match self.any_machine() {
            Ok(machine) => self.answered("a read", machine.read(shard, level, query.clone())).await,
            Err(_) => Err(ReadError::Stopped),
        };
        if let Err(ReadError::Rejected { reason }) = &result
            && reason.contains(QUERY_FAILED)
        {
            self.world.monitor.fail(NO_PANIC, format!("{query:?}: {reason}"));
        }
        let seen: Option<Seen<W>> = result.ok();
        self.world.monitor.note(if seen.is_some() { coverage::READS } else { coverage::READS_FAILED });
        seen.map_or(Outcome::Failed, |seen| {
            self.world.histories.report(self.world.histories.read(shard, needed, query, &seen));
            Outcome::Read(seen.2)
        })
    }
}
