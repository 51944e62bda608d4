//! An application's transport, whose requests for evidence also go over HTTP.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use futures_util::{StreamExt, stream::FuturesUnordered};
use raft_actor::{
    internal::says_not_a_member,
    status::Evidence,
    transport::{PeerLink, Transport, TransportError},
    types::NodeId,
};

use super::{
    http_addresses::{HttpAddresses, HttpSettings},
    transport::HttpTransport,
};

/// This type is public only for `raft-service`.
#[derive(Clone)]
pub struct BesideHttp {
    pub(crate) own: Arc<dyn Transport>,
    pub(crate) http: HttpTransport,
    pub(crate) settings: HttpSettings,
    pub(crate) found: HttpAddresses,
}

#[async_trait]
impl Transport for BesideHttp {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        self.own.connect(peer, address).await
    }

    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        self.own.connect_for_elections(peer, address).await
    }

    fn is_http(&self) -> bool {
        self.own.is_http()
    }

    /// Asks in all ways at once, because a node that has not started knows only candidates.
    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        if self.is_http() {
            return self.own.evidence(peer, address).await;
        }
        let (member, reaches_http) =
            ((peer, address.to_owned()), self.found.lock().values().any(Option::is_some));
        let known: Option<String> = self.found.get(peer, address);
        let unsure = || self.settings.candidates(&member).into_iter().chain([address.to_owned()]).collect();
        let candidates: BTreeSet<String> = known.map_or_else(unsure, |it| BTreeSet::from([it]));
        let mut requests =
            FuturesUnordered::from_iter(candidates.iter().map(|it| self.http.evidence(peer, it)));
        requests.push(self.own.evidence(peer, address));
        let mut failures = Failures::default();
        while let Some(response) = requests.next().await {
            match response {
                Ok(evidence) => return Ok(evidence),
                Err(TransportError::Refused { reason, .. })
                    if says_not_a_member(&reason, self.settings.node) =>
                {
                    return Err(TransportError::Refused { peer, address: address.to_owned(), reason });
                }
                // If no way works at all, the repairs that can do without evidence must not wait for it.
                Err(error) if error.is_unsupported() && reaches_http => {}
                Err(error) => {
                    failures.texts.insert(error.to_string());
                    if error.is_unsupported() {
                        failures.unsupported = Some(error);
                    }
                }
            }
        }
        // HTTP can work later, so `Unsupported` is only the cause, and the status names no missing method.
        Err(TransportError::Unreachable { peer, address: address.to_owned(), source: failures.into() })
    }
}

/// Why each way to a peer has failed.
#[derive(Debug, Default, thiserror::Error)]
#[error("{}", Vec::from_iter(.texts.iter().map(String::as_str)).join("; "))]
struct Failures {
    texts: BTreeSet<String>,
    #[source]
    unsupported: Option<TransportError>,
}
