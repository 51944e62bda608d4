//! The client that waits for a write, on this node or on another one.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    ToReplicator,
    output::{AnyOutput, Reply, WriteResult, lost_output},
};
use crate::{
    environment::runtime::{Permit, mailbox::Addr},
    model::{
        error::WriteError,
        message::{ForwardWritesReply, Message},
        types::{LogId, Time},
    },
    state::state_machine::{Allowance, Encoding},
};

/// Beyond this size of the outputs in one reply to forwarded writes, large ones have an unknown outcome. A
/// larger reply would not fit into a frame of the HTTP transport.
const REPLY_BYTES_MAX: usize = 60 << 20;

/// The client that waits for a write.
pub(crate) struct Waiter {
    /// `None` after the client has timed out.
    client: Option<Client>,
    /// Reserves room for the write within the limits of this node. The write needs it even after its client
    /// has timed out.
    permit: Permit,
    /// Limits the output, together with those of the other writes in the same request.
    pub(crate) allowance: Option<Allowance>,
}

enum Client {
    /// A caller of this node's handle.
    Local(Reply),
    /// A task that runs while this node leads. It does not wait for another leader.
    LeaderTask(Reply),
    /// A client of another node, which has forwarded the write.
    Remote(ReceivedWrite),
}

impl Waiter {
    /// Creates the waiter for a caller of this node's handle.
    #[inline(always)]
    pub(crate) fn local(reply: Reply, permit: Permit) -> Waiter {
        Waiter { client: Some(Client::Local(reply)), permit, allowance: Allowance::current() }
    }

    /// Creates the waiter for a task that runs while this node leads.
    pub(crate) fn leader_task(reply: Reply, permit: Permit) -> Waiter {
        Waiter { client: Some(Client::LeaderTask(reply)), permit, allowance: None }
    }

    /// Creates the waiter for a write that another node has forwarded.
    pub(crate) fn remote(write: ReceivedWrite, permit: Permit) -> Waiter {
        let allowance = Some(write.batch.allowance.clone());
        Waiter { client: Some(Client::Remote(write)), permit, allowance }
    }

    /// Returns whether a caller of this node's handle waits. Only such a write can wait for a leader.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self.client, Some(Client::Local(_)))
    }

    pub(crate) fn is_leader_task(&self) -> bool {
        matches!(self.client, Some(Client::LeaderTask(_)))
    }

    pub(crate) fn count_refusal(&self) {
        self.permit.count_refusal();
    }

    /// Returns whether the client has not timed out.
    pub(crate) fn is_waiting(&self) -> bool {
        self.client.is_some()
    }

    /// Answers with the output of a command that this node has applied.
    #[inline(always)]
    pub(crate) fn applied(self, id: LogId, output: &mut dyn AnyOutput) {
        // See `answer` for the order.
        drop(self.permit);
        match self.client {
            Some(Client::Local(reply) | Client::LeaderTask(reply)) => reply.applied(id, output),
            Some(Client::Remote(write)) => write.applied(id, output),
            None => {}
        }
    }

    /// Answers with an error, or with the encoded output of a forwarded write.
    pub(crate) fn answer(self, result: WriteResult<Bytes>) {
        // Release the permit first. Otherwise, a client that sends its next write at once could get an
        // overload error.
        drop(self.permit);
        let fits =
            |(_, output): &(LogId, Bytes)| self.allowance.is_none_or(|it| it.admits_bytes(output.len()));
        answer(
            self.client,
            if result.as_ref().map_or(true, fits) { result } else { Err(WriteError::Unknown) },
        );
    }

    /// Answers the client with an unknown outcome, because the write is still in progress.
    pub(crate) fn time_out(&mut self) {
        answer(self.client.take(), Err(WriteError::Unknown));
    }
}

fn answer(client: Option<Client>, result: WriteResult<Bytes>) {
    match client {
        Some(Client::Local(reply) | Client::LeaderTask(reply)) => reply.answer(result),
        Some(Client::Remote(write)) => write.set(result),
        None => {}
    }
}

/// A client that waits until the entry with this log ID is applied.
pub(crate) struct EntryWaiter {
    pub(crate) id: LogId,
    pub(crate) waiter: Waiter,
    pub(crate) deadline: Time,
}

/// A write that another node has forwarded. If it is dropped without a result, its outcome is unknown.
pub(crate) struct ReceivedWrite {
    batch: Arc<ReceivedBatch>,
    position: usize,
    /// The encoding of the command. The other node can read an output in the same one.
    pub(crate) encoding: Encoding,
}

impl ReceivedWrite {
    /// Returns one for each of the `count` commands in the message `id`.
    pub(crate) fn batch(
        id: u64,
        count: usize,
        reply_to: Addr<ToReplicator>,
    ) -> impl Iterator<Item = ReceivedWrite> {
        let results = Mutex::new(vec![Err(WriteError::Unknown); count]);
        let batch =
            Arc::new(ReceivedBatch { id, results, reply_to, allowance: Allowance::new(REPLY_BYTES_MAX) });
        (0..count).map(move |position| ReceivedWrite {
            batch: batch.clone(),
            position,
            encoding: Encoding::Postcard,
        })
    }

    fn applied(self, id: LogId, output: &dyn AnyOutput) {
        let output = output.encode(self.encoding).map_err(|error| lost_output("encode", &error));
        self.set(output.map(|output| (id, output)));
    }

    pub(crate) fn reject(self, error: WriteError) {
        self.set(Err(error));
    }

    fn set(self, result: Result<(LogId, Bytes), WriteError>) {
        self.batch.results.lock()[self.position] = result;
    }
}

/// A message with forwarded writes. The reply is sent when the last write has a result, or is dropped.
struct ReceivedBatch {
    id: u64,
    results: Mutex<Vec<Result<(LogId, Bytes), WriteError>>>,
    reply_to: Addr<ToReplicator>,
    allowance: Allowance,
}

impl Drop for ReceivedBatch {
    fn drop(&mut self) {
        let results = std::mem::take(self.results.get_mut());
        let reply = ForwardWritesReply { id: self.id, results };
        self.reply_to.send(ToReplicator::Send(Message::ForwardWritesReply(reply)));
    }
}
