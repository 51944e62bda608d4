//! Requests the status of a peer's groups. The admin routes of that peer respond.

use futures_util::StreamExt;
use raft_actor::{status::Evidence, transport::TransportError, types::NodeId};
use raft_actor_protocol::ApiError;

use super::HttpTransport;
use crate::{
    common::stream::{Source, unreachable},
    peer::handshake::{REQUEST_HEADER, REQUEST_PATH},
};

/// `Question::Groups` of `raft-actor-admin`, as JSON. Its second response is the evidence.
const REQUEST: &str = r#""groups""#;

const RESPONSE_BYTES_MAX: usize = 16 << 20;

impl HttpTransport {
    pub(super) async fn request_evidence(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Evidence, TransportError> {
        let headers = [(REQUEST_HEADER, REQUEST)];
        let (socket, _) = self.open(peer, address, REQUEST_PATH, &headers, RESPONSE_BYTES_MAX).await?;
        let response = socket.skip(1).next().await;
        let decode = || -> Result<Evidence, Source> {
            let text = response.ok_or("it has closed the connection without its status")??.into_text()?;
            Ok(serde_json::from_str::<Result<Evidence, ApiError>>(&text)??)
        };
        decode().map_err(|source| unreachable(peer, address, source))
    }
}
