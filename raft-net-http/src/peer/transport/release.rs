//! Asks a peer for its release without a link, which would replace that of a running process.

use raft_actor::{transport::TransportError, types::NodeId};

use super::{CONTROL_BYTES_MAX, HttpTransport};
use crate::peer::handshake::{GREETING_HEADER, NO_REQUESTS, REQUEST_HEADER, REQUEST_PATH};

/// A greeting and a request that change nothing. Each release accepts one of them, or says [`NO_REQUESTS`].
const HEADERS: [(&str, &str); 2] = [(GREETING_HEADER, "none"), (REQUEST_HEADER, "null")];

impl HttpTransport {
    /// Returns whether `peer` runs a release before 0.2.0. An error proves nothing: every release can be
    /// silent, or refuse a node that is no member.
    pub(crate) async fn is_older(&self, peer: NodeId, address: &str) -> Result<bool, TransportError> {
        match self.open(peer, address, REQUEST_PATH, &HEADERS, CONTROL_BYTES_MAX).await {
            Ok((_, opened)) => Ok(!opened.names_release),
            // Since 0.2.0, a node responds to a greeting even without a responder.
            Err(TransportError::Refused { reason, .. }) if reason == NO_REQUESTS => Ok(true),
            Err(error) => Err(error),
        }
    }
}
