//! The two releases of a workload, and the conversion of requests between them.

use std::any::TypeId;

use bytes::Bytes;

use crate::{
    release::Release,
    simulation::{Command, Output, Workload},
};
use raft_actor::{BatchStateMachine, Sharded, StateMachine, StateMachineError};

/// A [`Workload`] that can run on sharded clusters. You don't implement this trait.
///
/// The machine of the workload must be [`Sharded`], or a [`Release`] of two such machines. The workload's
/// `Query` and `Answer` must be those of the current release.
pub trait ShardedWorkload: Workload {
    /// The state machine before the upgrade. Without an upgrade, it is the current one.
    type Previous: Sharded;

    /// The state machine whose requests the clients use.
    type Current: Sharded<
            Command = Command<Self>,
            Output = Output<Self>,
            Query = <Self as Workload>::Query,
            Answer = <Self as Workload>::Answer,
        >;
}

impl<W: Workload> ShardedWorkload for W
where
    W::Machine: Releases<W::Query, W::Answer>,
{
    type Previous = <W::Machine as Releases<W::Query, W::Answer>>::Previous;
    type Current = <W::Machine as Releases<W::Query, W::Answer>>::Current;
}

/// The machine of a [`ShardedWorkload`] with the queries `Q` and the answers `A`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` must implement `Sharded`, with the `Query` and the `Answer` of the workload"
)]
pub trait Releases<Q: Clone, A>: StateMachine<Command: Clone> {
    /// See [`ShardedWorkload::Previous`].
    type Previous: Sharded;

    /// See [`ShardedWorkload::Current`].
    type Current: Sharded<
            Command = <Self as StateMachine>::Command,
            Output = <Self as StateMachine>::Output,
            Query = Q,
            Answer = A,
        >;
}

impl<M, Q: Clone, A> Releases<Q, A> for M
where
    M: StateMachine<Command: Clone>,
    M: Sharded<
            Command = <M as StateMachine>::Command,
            Output = <M as StateMachine>::Output,
            Query = Q,
            Answer = A,
        >,
{
    type Previous = M;
    type Current = M;
}

impl<P, C, Q: Clone, A> Releases<Q, A> for Release<P, C>
where
    P: StateMachine + Sharded,
    C: StateMachine<Command: Clone>,
    C: Sharded<
            Command = <C as StateMachine>::Command,
            Output = <C as StateMachine>::Output,
            Query = Q,
            Answer = A,
        >,
{
    type Previous = P;
    type Current = C;
}

pub(super) fn is_current<W: ShardedWorkload, S: Sharded>() -> bool {
    TypeId::of::<S>() == TypeId::of::<W::Current>()
}

pub(super) fn name(is_current: bool) -> &'static str {
    if is_current { "the current release" } else { "the previous release" }
}

pub(super) fn name_of<W: ShardedWorkload, S: Sharded>() -> &'static str {
    name(is_current::<W, S>())
}

pub(super) fn version_of<S: Sharded>() -> u32 {
    S::default().version()
}

/// Returns the command that `Reader` reads from a log entry of `Writer`.
pub(super) fn convert_command<Writer: Sharded, Reader: Sharded>(
    command: &Writer::Command,
) -> Result<Reader::Command, StateMachineError> {
    Reader::decode_command(&Writer::encode_command(command)?)
}

pub(super) fn encode_query<S: Sharded>(query: &S::Query) -> Result<Bytes, StateMachineError> {
    S::ENCODING.encode_request(query)
}

pub(super) fn convert_query<Writer: Sharded, Reader: Sharded>(
    query: &Writer::Query,
) -> Result<Reader::Query, StateMachineError> {
    Reader::ENCODING.decode_request(&encode_query::<Writer>(query)?)
}

/// Returns the output that a client reads from the response of release `S`.
pub(super) fn convert_output<W: ShardedWorkload, S: Sharded>(
    output: &S::Output,
) -> Result<Output<W>, String> {
    let decoded: Result<Output<W>, StateMachineError> = S::ENCODING
        .encode(output)
        .and_then(|bytes| <W::Current as BatchStateMachine>::ENCODING.decode(&bytes));
    decoded.map_err(|error| format!("a client can't read an output of {}: {error}", name_of::<W, S>()))
}

pub(super) fn convert_answer<W: ShardedWorkload, S: Sharded>(
    answer: &S::Answer,
) -> Result<W::Answer, String> {
    let decoded: Result<W::Answer, StateMachineError> =
        S::ENCODING.encode(answer).and_then(|bytes| decode_answer::<W::Current>(&bytes));
    decoded.map_err(|error| format!("a client can't read an answer of {}: {error}", name_of::<W, S>()))
}

fn decode_answer<S: Sharded>(bytes: &[u8]) -> Result<S::Answer, StateMachineError> {
    S::ENCODING.decode(bytes)
}
