//! Everything that sharding does with the types of the application.
//!
//! The router and its tasks have no type parameter. Otherwise, each application would compile them again
//! after every edit.

use std::{any::Any, marker::PhantomData, sync::Arc};

use bytes::Bytes;

use super::{
    data_group::{AnyShards, GroupCommand, Shards},
    key_budget::KeyBudget,
    shard::Shard,
};
use crate::{
    codec::{digest::build_of, encoding::encode},
    environment::runtime::BoxFuture,
    model::{
        config::Config,
        error::{StartError, WriteError},
        types::{LogId, LogIndex, NodeId, ShardId, Term},
    },
    node::{ImpairmentWatch, Node, NodeBuilder, Untyped, downcast},
    shards::{
        Sharded,
        requests::{Input, OWN_TYPES, Outcome, Output, Reply, Request, Target},
    },
    state::{
        sessions::{SessionCommand, Sessions},
        state_machine::{BatchStateMachine, Encoding, StateMachineError, encode_checked},
    },
};

/// The reply of another node, with the leader of the group as that node knows it.
type Replied = (Option<NodeId>, Outcome);

pub(crate) trait Application: Send + Sync {
    fn encoding(&self) -> Encoding;
    /// The newest version that this build can apply.
    fn version(&self) -> u32;
    /// Identifies the executable and the state machine.
    fn build(&self) -> u64;

    /// Restores a shard as a trial, and returns its index.
    fn try_restore(&self, bytes: &[u8]) -> Result<LogIndex, StateMachineError>;
    fn start_from_backup(&self, bytes: &[u8]) -> Result<Vec<u8>, StateMachineError>;

    /// Starts the replica of a data group.
    fn start(
        &self,
        builder: NodeBuilder<Untyped>,
        impairment: ImpairmentWatch,
        keys: Arc<KeyBudget>,
    ) -> BoxFuture<'static, Result<Node<Untyped>, StartError>>;
    fn shards<'a>(&self, state: &'a dyn Any) -> &'a dyn AnyShards;
    fn shards_mut<'a>(&self, state: &'a mut dyn Any) -> &'a mut dyn AnyShards;
    /// With a `term`, the command enters the log only while the replica leads that term.
    fn submit(
        &self,
        replica: &Node<Untyped>,
        term: Option<Term>,
        command: GroupCommand<SessionCommand<Input>>,
    ) -> BoxFuture<'static, Outcome>;
    /// Does the same with an encoded write.
    fn submit_encoded(
        &self,
        replica: &Node<Untyped>,
        term: Option<Term>,
        shard: ShardId,
        since: u32,
        write: &[u8],
    ) -> BoxFuture<'static, Outcome>;

    /// Returns the write in the encoding of the log, and the version that has introduced it.
    fn encode_write(&self, write: SessionCommand<Input>) -> Result<(Bytes, u32), String>;
    fn decode_write(&self, bytes: &Bytes) -> Result<SessionCommand<Input>, StateMachineError>;
    fn encode_request(&self, target: Target, request: Request) -> Result<Bytes, StateMachineError>;
    fn decode_request(&self, bytes: &[u8]) -> Result<(Target, Request), StateMachineError>;
    fn encode_reply(&self, encoding: Encoding, reply: Replied) -> Result<Bytes, StateMachineError>;
    fn decode_reply(&self, bytes: &[u8]) -> Result<Replied, StateMachineError>;
}

/// Returns the newest version that a node can apply, limited by `version_max`.
pub(crate) fn allowed_version(application: &dyn Application, config: &Config) -> u32 {
    let version: u32 = application.version();
    if config.version_max == 0 { version } else { version.min(config.version_max) }
}

pub(crate) fn application<S: Sharded>() -> &'static dyn Application {
    const { &Typed::<S>(PhantomData) }
}

fn untyped<O: Send + 'static, A: Send + 'static>(
    result: impl Future<Output = Result<(LogId, Reply<O, A>), WriteError>> + Send + 'static,
) -> BoxFuture<'static, Outcome> {
    Box::pin(async { Ok(result.await?.1.map(Output::new, Output::new)) })
}

struct Typed<S>(PhantomData<fn() -> S>);

impl<S: Sharded> Application for Typed<S> {
    fn encoding(&self) -> Encoding {
        S::ENCODING
    }

    fn version(&self) -> u32 {
        S::default().version()
    }

    fn build(&self) -> u64 {
        build_of::<S>()
    }

    fn try_restore(&self, bytes: &[u8]) -> Result<LogIndex, StateMachineError> {
        Ok(Shard::<S>::restore(bytes)?.index)
    }

    fn start_from_backup(&self, bytes: &[u8]) -> Result<Vec<u8>, StateMachineError> {
        Shard::<S>::start_from_backup(bytes)
    }

    fn start(
        &self,
        builder: NodeBuilder<Untyped>,
        impairment: ImpairmentWatch,
        keys: Arc<KeyBudget>,
    ) -> BoxFuture<'static, Result<Node<Untyped>, StartError>> {
        let mut shards = Shards::<S>::default();
        (shards.impairment, shards.keys) = (impairment, keys);
        builder.start_with(shards)
    }

    fn shards<'a>(&self, state: &'a dyn Any) -> &'a dyn AnyShards {
        downcast::<Shards<S>>(state)
    }

    fn shards_mut<'a>(&self, state: &'a mut dyn Any) -> &'a mut dyn AnyShards {
        state.downcast_mut::<Shards<S>>().expect(OWN_TYPES)
    }

    fn submit(
        &self,
        replica: &Node<Untyped>,
        term: Option<Term>,
        command: GroupCommand<SessionCommand<Input>>,
    ) -> BoxFuture<'static, Outcome> {
        let command = match command {
            GroupCommand::Write(shard, write) => GroupCommand::Write(shard, write.map(Input::take)),
            GroupCommand::Create(shards) => GroupCommand::Create(shards),
            GroupCommand::Step(shard, generation, step) => GroupCommand::Step(shard, generation, step),
        };
        untyped(replica.cast::<Shards<S>>().submit(term, command).result())
    }

    fn submit_encoded(
        &self,
        replica: &Node<Untyped>,
        term: Option<Term>,
        shard: ShardId,
        since: u32,
        write: &[u8],
    ) -> BoxFuture<'static, Outcome> {
        let command = encode(&GroupCommand::Write(shard, ()), write);
        untyped(replica.cast::<Shards<S>>().submit_encoded(term, since, command).result())
    }

    fn encode_write(&self, write: SessionCommand<Input>) -> Result<(Bytes, u32), String> {
        let write = write.map(Input::take);
        let command = encode_checked::<Sessions<S>>(&write)?;
        Ok((command, Sessions::<S>::since(&write)))
    }

    fn decode_write(&self, bytes: &Bytes) -> Result<SessionCommand<Input>, StateMachineError> {
        Ok(Sessions::<S>::decode_command(bytes)?.map(Input::new))
    }

    fn encode_request(&self, target: Target, request: Request) -> Result<Bytes, StateMachineError> {
        S::ENCODING.encode_request(&(target, request.map::<S::Command, S::Query>(Input::take, Input::take)))
    }

    fn decode_request(&self, bytes: &[u8]) -> Result<(Target, Request), StateMachineError> {
        let (target, request): (Target, Request<S::Command, S::Query>) = S::ENCODING.decode_request(bytes)?;
        Ok((target, request.map(Input::new, Input::new)))
    }

    fn encode_reply(
        &self,
        encoding: Encoding,
        (leader, outcome): Replied,
    ) -> Result<Bytes, StateMachineError> {
        let outcome = outcome.map(|reply| reply.map::<S::Output, S::Answer>(Output::take, Output::take));
        encoding.encode(&(leader, outcome))
    }

    fn decode_reply(&self, bytes: &[u8]) -> Result<Replied, StateMachineError> {
        let (leader, outcome): (_, Result<Reply<S::Output, S::Answer>, _>) = match S::ENCODING.of(bytes) {
            // Postcard stores no names, so trailing bytes show that another type has written the reply.
            Encoding::Postcard => Encoding::Postcard.decode_request(bytes)?,
            encoding => encoding.decode(bytes)?,
        };
        Ok((leader, outcome.map(|reply| reply.map(Output::new, Output::new))))
    }
}
