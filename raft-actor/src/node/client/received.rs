//! Submits a write that the server has decoded from a request.

use bytes::Bytes;

use crate::{
    codec::message_pack::reproduces,
    model::{error::WriteError, types::LogId},
    node::Node,
    state::{
        sessions::{SessionCommand, SessionOutput, Sessions},
        state_machine::{BatchStateMachine, check_encoded},
    },
};

impl<S: BatchStateMachine> Node<S> {
    /// Submits a write for `Sessions<M>`, which this state machine encodes after `prefix`. See
    /// [`Node::write_received`] for `request`.
    pub(crate) fn submit_write<M: BatchStateMachine>(
        &self,
        prefix: &[u8],
        write: &SessionCommand<M::Command>,
        request: Bytes,
    ) -> impl Future<Output = Result<(LogId, S::Output), WriteError>> + use<S, M> {
        let (head, since) = (write.head(), Sessions::<M>::since(write));
        let pending = match write.command() {
            Some(command) if M::INFO.logs_requests && reproduces(command, &request) => {
                self.submit_decodable(since, head.encode_between(prefix, &request))
            }
            Some(command) => match M::encode_command(command) {
                Ok(encoded) => {
                    let check = |_: &Bytes| check_encoded::<M>(command, &encoded);
                    self.submit_checked(None, since, head.encode_between(prefix, &encoded), &check)
                }
                error => self.submit_encoded(None, since, error),
            },
            None => self.submit_encoded(None, since, head.encode_between(prefix, &[])),
        };
        pending.result()
    }
}

impl<S: BatchStateMachine> Node<Sessions<S>> {
    /// Does the same as [`Node::write`]. This is public only for `raft-net-http`.
    ///
    /// `request` is empty, or the bytes from which `Encoding::decode_request` has read the command. If the
    /// log would get the same bytes, the node need not decode them again to check them.
    #[doc(hidden)]
    pub fn write_received(
        &self,
        write: SessionCommand<S::Command>,
        request: Bytes,
    ) -> impl Future<Output = Result<SessionOutput<S::Output>, WriteError>> + use<S> {
        let pending = self.submit_write::<S>(&[], &write, request);
        async { Ok(pending.await?.1) }
    }
}
