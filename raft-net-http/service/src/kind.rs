//! What the shared code of the handle and the builder needs from a kind of service.

use raft_actor::{BatchStateMachine, Queries, internal::KeyedRequest};
use raft_net_http::{Settings, api::Failure, internal::Refusal, settings::SettingsError};

use crate::{
    offline::program::Program,
    server_parts::{Routes, ServerParts},
    session::Session,
};

/// The kind of a service: [`Single`](crate::generic::Single) or [`Shards`](crate::generic::Shards). This
/// trait is sealed.
#[expect(private_bounds, reason = "the private supertrait is the seal")]
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a kind of service",
    note = "for a state `S`, write `Service<S>` or `ShardedService<S>`"
)]
pub trait Kind: Clone + Send + Sync + Hooks<Self::Machine> {
    /// The state machine, which defines the commands and their outputs.
    type Machine: BatchStateMachine;
}

/// The steps in which the kinds differ. A value is the running node, with the state machine `M`.
pub(crate) trait Hooks<M: BatchStateMachine> {
    type Setup: Setup;

    /// Submits a command in the session, if the request names one.
    fn submit(
        &self,
        session: Session,
        command: M::Command,
    ) -> impl Future<Output = Result<M::Output, Failure>> + Send;

    /// Submits a command with an idempotency key.
    fn submit_keyed(
        &self,
        request: KeyedRequest,
        command: M::Command,
    ) -> impl Future<Output = Result<M::Output, Refusal>> + Send;

    /// Adds the route for queries to the client API, unless it has that route from the start.
    fn add_queries(&self, _: &mut ServerParts)
    where
        M: Queries,
    {
    }

    /// Returns the application's own client API, with the routes that it must not replace.
    fn complete_api(&self, _: &ServerParts, own: Routes) -> Routes {
        own
    }
}

/// The part of a builder that belongs to its kind.
pub(crate) trait Setup {
    /// Runs the checks of `--check-config`.
    fn check(&self, settings: &Settings, has_own_log: bool) -> Result<(), SettingsError>;

    /// Describes the application for the subcommands.
    fn into_program(self) -> Program;
}
