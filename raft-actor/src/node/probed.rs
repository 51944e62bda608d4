//! Records the methods that a transport and its links leave out.

use std::{
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Waker},
};

use async_trait::async_trait;

use crate::{
    environment::transport::{PeerLink, Transport, TransportError},
    model::{
        status::{
            Evidence,
            missing::{Method, MissingMethods},
        },
        types::NodeId,
    },
};

struct Probed(Arc<dyn Transport>, Arc<MissingMethods>);

pub(crate) fn probed(transport: Arc<dyn Transport>, missing: &Arc<MissingMethods>) -> Arc<dyn Transport> {
    missing.has_http_transport.store(transport.is_http(), Ordering::Relaxed);
    Arc::new(Probed(transport, missing.clone()))
}

#[async_trait]
impl Transport for Probed {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        let mut link = self.0.connect(peer, address).await?;
        self.1.add_if(link.disk().is_err(), Method::Disk);
        match link.poll_closed(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(TransportError::Unsupported) => self.1.add_if(true, Method::PollClosed),
            Poll::Ready(error) => return Err(error),
            Poll::Pending => {}
        }
        Ok(link)
    }

    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        self.0.connect_for_elections(peer, address).await
    }

    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        let evidence = self.0.evidence(peer, address).await;
        self.1.add_if(matches!(evidence, Err(TransportError::Unsupported)), Method::Evidence);
        evidence
    }
}
