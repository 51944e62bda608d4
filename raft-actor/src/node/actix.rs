//! The actix integration: [`RaftNode`] is an actix actor that passes its messages on to a node. For a write,
//! the node sends the result through actix's reply channel, so the write needs no additional future.

use std::fmt;

use actix::{
    Actor, Context, Handler, Message, ResponseFuture, Supervised,
    dev::{MessageResponse, OneshotSender},
};

use crate::{
    model::{
        error::{ReadError, WriteError},
        membership::{ChangeError, MembershipChange, TransferError},
        status::Status,
        types::{LogId, NodeId},
    },
    node::{Node, ShutdownOutcome},
    state::state_machine::BatchStateMachine,
};

/// A node as an actix actor: `RaftNode::new(node).start()`.
///
/// Stopping the actor does not stop the node. If the node has stopped, after [`Shutdown`] or an error, the
/// actor keeps running, and its replies report that the node has stopped. Restarting the actor does not
/// restart the node, so the actor needs no supervisor.
#[derive(Debug)]
pub struct RaftNode<S: BatchStateMachine> {
    node: Node<S>,
}

impl<S: BatchStateMachine> RaftNode<S> {
    /// Creates the actor for a running node.
    pub fn new(node: Node<S>) -> RaftNode<S> {
        RaftNode { node }
    }
}

impl<S: BatchStateMachine> Actor for RaftNode<S> {
    type Context = Context<Self>;
}

impl<S: BatchStateMachine> Supervised for RaftNode<S> {}

/// The result of a write: the log ID and the output of the command, or an error.
pub type WriteResult<S> = Result<(LogId, <S as BatchStateMachine>::Output), WriteError>;

/// Submits a command and returns its output. See [`Node::write_with_id`].
#[derive(Message)]
#[rtype(result = "WriteResult<S>")]
pub struct Write<S: BatchStateMachine>(pub S::Command);

/// Reads the committed state. See [`Node::read`].
#[derive(Message)]
#[rtype(result = "Result<R, ReadError>")]
pub struct Read<S: BatchStateMachine, R: Send + 'static> {
    look: Box<dyn FnOnce(&S) -> R + Send>,
}

impl<S: BatchStateMachine, R: Send + 'static> Read<S, R> {
    /// Creates a read that returns the result of `look`.
    pub fn new(look: impl FnOnce(&S) -> R + Send + 'static) -> Read<S, R> {
        Read { look: Box::new(look) }
    }
}

/// Returns the status of the node. See [`Node::status`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Status")]
pub struct GetStatus;

/// Transfers leadership. See [`Node::transfer_leadership`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<(), TransferError>")]
pub struct TransferLeadership {
    /// The next leader. If it is `None`, the leader chooses the voter with the most complete log.
    pub to: Option<NodeId>,
}

/// Changes the members. See [`Node::change_membership`].
#[derive(Clone, Debug, Message)]
#[rtype(result = "Result<LogId, ChangeError>")]
pub struct ChangeMembership(pub MembershipChange);

/// Stops the node cleanly. See [`Node::shutdown`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "ShutdownOutcome")]
pub struct Shutdown;

impl<S: BatchStateMachine> fmt::Debug for Write<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Write")
    }
}

impl<S: BatchStateMachine, R: Send + 'static> fmt::Debug for Read<S, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Read")
    }
}

/// The response to a write. The node sends it through actix's reply channel.
#[derive(Debug)]
pub struct PendingWrite<S: BatchStateMachine> {
    node: Node<S>,
    command: S::Command,
}

impl<S: BatchStateMachine> MessageResponse<RaftNode<S>, Write<S>> for PendingWrite<S> {
    fn handle(self, _: &mut Context<RaftNode<S>>, reply: Option<OneshotSender<WriteResult<S>>>) {
        // `do_send` has no reply channel, and a caller may have stopped waiting. The write still takes place.
        self.node.submit_calling(&self.command, |result| drop(reply.map(|reply| reply.send(result))));
    }
}

impl<S: BatchStateMachine> Handler<Write<S>> for RaftNode<S> {
    type Result = PendingWrite<S>;

    fn handle(&mut self, write: Write<S>, _: &mut Context<Self>) -> PendingWrite<S> {
        PendingWrite { node: self.node.clone(), command: write.0 }
    }
}

impl<S: BatchStateMachine, R: Send + 'static> Handler<Read<S, R>> for RaftNode<S> {
    type Result = ResponseFuture<Result<R, ReadError>>;

    fn handle(&mut self, read: Read<S, R>, _: &mut Context<Self>) -> Self::Result {
        let node = self.node.clone();
        Box::pin(async move { node.read(read.look).await })
    }
}

impl<S: BatchStateMachine> Handler<GetStatus> for RaftNode<S> {
    type Result = ResponseFuture<Status>;

    fn handle(&mut self, _: GetStatus, _: &mut Context<Self>) -> Self::Result {
        let node = self.node.clone();
        Box::pin(async move { node.status().await })
    }
}

impl<S: BatchStateMachine> Handler<TransferLeadership> for RaftNode<S> {
    type Result = ResponseFuture<Result<(), TransferError>>;

    fn handle(&mut self, transfer: TransferLeadership, _: &mut Context<Self>) -> Self::Result {
        let node = self.node.clone();
        Box::pin(async move { node.transfer_leadership(transfer.to).await })
    }
}

impl<S: BatchStateMachine> Handler<ChangeMembership> for RaftNode<S> {
    type Result = ResponseFuture<Result<LogId, ChangeError>>;

    fn handle(&mut self, change: ChangeMembership, _: &mut Context<Self>) -> Self::Result {
        let node = self.node.clone();
        Box::pin(async move { node.change_membership(change.0).await })
    }
}

impl<S: BatchStateMachine> Handler<Shutdown> for RaftNode<S> {
    type Result = ResponseFuture<ShutdownOutcome>;

    fn handle(&mut self, _: Shutdown, _: &mut Context<Self>) -> Self::Result {
        let node = self.node.clone();
        Box::pin(async move { node.shutdown().await })
    }
}
