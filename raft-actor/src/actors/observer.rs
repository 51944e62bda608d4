//! A trait for watching every step of the core. Traces implement this trait, and so do the tests that check
//! Raft's invariants.

use std::sync::Arc;

use crate::{
    core::{Effect, Input, Raft},
    model::types::Time,
};

/// Receives every step of a node's core. The methods run on the thread of the node's actors, so a slow
/// observer slows down the node.
///
/// # Contract
///
/// * The node calls `started` once, before the first step.
/// * It calls `stepped` after every step, in order, and before it carries out any effect of that step.
pub trait Observer: Send + Sync + 'static {
    /// Called once when the node starts. `raft` is the core in its initial state.
    fn started(&self, now: Time, raft: &Raft);

    /// Called after each step, in which the core has processed a batch of inputs.
    fn stepped(&self, step: Step<'_>);
}

/// Forwards all calls to the shared observer.
impl<O: Observer + ?Sized> Observer for Arc<O> {
    fn started(&self, now: Time, raft: &Raft) {
        (**self).started(now, raft);
    }

    fn stepped(&self, step: Step<'_>) {
        (**self).stepped(step);
    }
}

/// One step of the core.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    /// The time of the step, from the clock of the node's runtime.
    pub now: Time,
    /// The inputs, in order.
    pub inputs: &'a [Input],
    /// The effects, in order.
    pub effects: &'a [Effect],
    /// The state after the step.
    pub raft: &'a Raft,
}
