//! A node of either release, as clients with the types of the current release see it.

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;

use super::{
    disks::MonitoredGroups,
    histories::Histories,
    observed::{Observed, Tagged, TaggedOutput},
    releases::{ShardedWorkload, convert_answer, convert_command, convert_output, convert_query, version_of},
};
use crate::{
    invariants::Violation,
    simulation::{Command, ENCODABLE, Output, engine::Setup},
};
use raft_actor::{
    BatchStateMachine, ClusterId, ClusterTime, Consistency, Groups, ReadError, ShardId, Sharded, ShardedNode,
    StartError, WriteError,
    runtime::{SharedRuntime, sleep},
    sessions::{SessionCommand, SessionOutput},
    shards::{MapChange, MapError, ShardMap, ShardedBackup, ShardedNodeBuilder},
};

pub(super) type Write<W> = SessionCommand<Tagged<Command<W>>>;
pub(super) type Written<W> = Result<SessionOutput<TaggedOutput<Output<W>>>, WriteError>;
/// The number of entries that a read has seen, its time, and its answer.
pub(super) type Seen<W> = (usize, ClusterTime, <W as crate::Workload>::Answer);

/// The settings that all nodes of a cluster share.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) setup: Setup,
    pub(super) groups: u32,
    pub(super) shards: u32,
    pub(super) restore: Option<PathBuf>,
}

#[async_trait]
pub(super) trait Server<W: ShardedWorkload>: Send + Sync {
    async fn write(&self, shard: ShardId, write: Write<W>) -> Written<W>;
    async fn read(&self, shard: ShardId, level: Consistency, query: W::Query) -> Result<Seen<W>, ReadError>;
    async fn map(&self) -> Result<ShardMap, ReadError>;
    async fn change(&self, change: MapChange) -> Result<(), MapError>;
    /// Returns a whole backup. Pauses after each piece, so that shards move in the meantime.
    async fn backup(&self, runtime: SharedRuntime, pause: Duration) -> Result<Vec<u8>, ReadError>;
}

/// Starts a node with the release `S`.
pub(super) async fn start<W: ShardedWorkload, S: Sharded>(
    groups: &Groups,
    storage: MonitoredGroups,
    settings: Settings,
    joins: bool,
) -> Result<Arc<dyn Server<W>>, StartError> {
    let builder: ShardedNodeBuilder<Observed<W, S>> = ShardedNode::builder(groups, storage)
        .config(settings.setup.config)
        .initial_groups(settings.groups)
        .joins(joins);
    let builder: ShardedNodeBuilder<Observed<W, S>> = match settings.restore {
        Some(file) => builder.restore(file),
        None => builder.shards(settings.shards),
    };
    Ok(Arc::new(builder.start().await?))
}

#[async_trait]
impl<W: ShardedWorkload, S: Sharded> Server<W> for ShardedNode<Observed<W, S>> {
    async fn write(&self, shard: ShardId, write: Write<W>) -> Written<W> {
        let write: SessionCommand<Tagged<S::Command>> = convert_write::<W, S>(write)?;
        Ok(match self.write_to(shard, write).await? {
            SessionOutput::Output(Ok(output)) => SessionOutput::Output(Ok(readable::<W, _>(
                convert_output::<W, S>(&output),
            )
            .ok_or(WriteError::Unknown)?)),
            SessionOutput::Output(Err(())) => SessionOutput::Output(Err(())),
            SessionOutput::Opened(session) => SessionOutput::Opened(session),
            SessionOutput::Resumed(session) => SessionOutput::Resumed(session),
            SessionOutput::Refused(error) => SessionOutput::Refused(error),
        })
    }

    async fn read(&self, shard: ShardId, level: Consistency, query: W::Query) -> Result<Seen<W>, ReadError> {
        let query: S::Query = convert_query::<W::Current, S>(&query)
            .map_err(|error| ReadError::Rejected { reason: error.to_string() })?;
        let (seen, now, answer) = self.query_in(shard, level, query).await?;
        Ok((seen, now, readable::<W, _>(convert_answer::<W, S>(&answer)).ok_or(ReadError::TimedOut)?))
    }

    async fn map(&self) -> Result<ShardMap, ReadError> {
        ShardedNode::map(self).await
    }

    async fn change(&self, change: MapChange) -> Result<(), MapError> {
        ShardedNode::change(self, change).await
    }

    async fn backup(&self, runtime: SharedRuntime, pause: Duration) -> Result<Vec<u8>, ReadError> {
        let mut backup: ShardedBackup =
            ShardedNode::backup(self, ClusterId(1), Consistency::Linearizable).await?;
        let mut file: Vec<u8> = Vec::new();
        while let Some(piece) = backup.next_piece().await? {
            file.extend_from_slice(&piece);
            sleep(&*runtime, pause).await;
        }
        Ok(file)
    }
}

fn readable<W: ShardedWorkload, T>(converted: Result<T, String>) -> Option<T> {
    let report =
        |what: String| Histories::<W>::current().report(Err(Violation { invariant: ENCODABLE, what }));
    converted.map_err(report).ok()
}

fn convert_write<W: ShardedWorkload, S: Sharded>(
    write: Write<W>,
) -> Result<SessionCommand<Tagged<S::Command>>, WriteError> {
    let convert = |(tag, command): Tagged<Command<W>>| {
        let Some(command) = command else { return Ok((tag, None)) };
        let (version, in_force): (u32, u32) = (W::Current::since(&command), version_of::<S>());
        if version > in_force {
            return Err(WriteError::NotYet { version, in_force });
        }
        Ok((tag, Some(convert_command::<W::Current, S>(&command).map_err(|_| WriteError::Malformed)?)))
    };
    Ok(match write {
        SessionCommand::WithoutSession(command) => SessionCommand::WithoutSession(convert(command)?),
        SessionCommand::Open(limits) => SessionCommand::Open(limits),
        SessionCommand::OpenNamed { name, client, limits } => {
            SessionCommand::OpenNamed { name, client, limits }
        }
        SessionCommand::InSession { session, sequence, lowest_awaited, command } => {
            SessionCommand::InSession { session, sequence, lowest_awaited, command: convert(command)? }
        }
        SessionCommand::BuiltIn(_) => unreachable!("no client can create a built-in command"),
    })
}
