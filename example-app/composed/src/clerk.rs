//! The application's own actor. It submits commands to the node, and follows its events.

use actix::{Actor, Addr, AsyncContext, Context, Handler, Message, ResponseFuture, StreamHandler};
use futures_util::stream;
use raft_actor::{
    NodeId,
    events::{Event, EventKind},
};
use raft_service::{Error, IdempotencyKey, Service};

use crate::counters::{Command, Counters};

pub struct Clerk {
    raft: Service<Counters>,
    leader: Option<NodeId>,
}

impl Clerk {
    pub fn start(raft: Service<Counters>) -> Addr<Clerk> {
        Clerk::create(|context| {
            context.add_stream(stream::unfold(raft.node().events(1024), async |mut events| {
                Some((events.next().await?, events))
            }));
            Clerk { raft, leader: None }
        })
    }
}

impl Actor for Clerk {
    type Context = Context<Clerk>;
}

/// The stream ends when the node stops, and actix then stops the actor.
impl StreamHandler<Event> for Clerk {
    fn handle(&mut self, event: Event, _: &mut Context<Clerk>) {
        match event.change {
            EventKind::Current { status, .. } => self.leader = status.leader,
            EventKind::RoleChanged { leader, .. } => self.leader = leader,
            // The queue was full, so the actor may have missed a change.
            EventKind::Dropped { .. } => self.leader = None,
            _ => {}
        }
    }
}

/// Applies a command. A retry with the same key is not applied again.
#[derive(Message)]
#[rtype(result = "Result<u64, Error>")]
pub struct Submit(pub Command, pub IdempotencyKey);

// ANCHOR: submit
impl Handler<Submit> for Clerk {
    type Result = ResponseFuture<Result<u64, Error>>;

    fn handle(&mut self, Submit(command, key): Submit, _: &mut Context<Clerk>) -> Self::Result {
        let raft = self.raft.clone();
        // The actor handles further messages meanwhile. The node rejects writes beyond `pending_writes_max`.
        Box::pin(async move { raft.write_once(key, "anonymous", command).await })
    }
}
// ANCHOR_END: submit

/// Returns the leader, as far as this node knows.
#[derive(Message)]
#[rtype(result = "Option<NodeId>")]
pub struct GetLeader;

impl Handler<GetLeader> for Clerk {
    type Result = Option<NodeId>;

    fn handle(&mut self, _: GetLeader, _: &mut Context<Clerk>) -> Option<NodeId> {
        self.leader
    }
}
