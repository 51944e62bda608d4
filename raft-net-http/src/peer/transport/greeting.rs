//! Tells release 0.1.6 from older ones, whose handshake is the same. Only 0.1.6 and later releases respond to
//! a [greeting](crate::peer::discovery) with a map of addresses.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use raft_actor::{transport::TransportError, types::NodeId};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;

use super::HttpTransport;
use crate::{
    common::{reactor::with_reactor, stream::unreachable},
    peer::handshake::{GREETING_HEADER, NO_REQUESTS, REQUEST_HEADER, REQUEST_PATH},
};

/// The peer records no invalid address. An older release ignores it, and responds to the request instead.
const HEADERS: [(&str, &str); 2] = [(GREETING_HEADER, "none"), (REQUEST_HEADER, "null")];

const RESPONSE_BYTES_MAX: usize = 1 << 20;

impl HttpTransport {
    /// Returns whether `peer` runs a release before 0.1.6. An error proves nothing: every release can be
    /// silent, or refuse a node that is no member.
    pub(crate) async fn is_older(&self, peer: NodeId, address: &str) -> Result<bool, TransportError> {
        let mut socket = match self.open(peer, address, REQUEST_PATH, &HEADERS, RESPONSE_BYTES_MAX).await {
            Ok((_, opened)) if opened.names_release => return Ok(false),
            Ok((socket, _)) => socket,
            Err(TransportError::Refused { reason, .. }) if reason == NO_REQUESTS => return Ok(true),
            Err(error) => return Err(error),
        };
        match with_reactor(async { timeout(self.connect_timeout, socket.next()).await }).await {
            Ok(Ok(Some(Ok(Message::Text(response))))) => {
                Ok(serde_json::from_str::<BTreeMap<NodeId, String>>(&response).is_err())
            }
            _ => Err(unreachable(peer, address, "it has not responded to the check of its release".into())),
        }
    }
}
