//! The receiving side.

use std::{
    io,
    net::{TcpListener, ToSocketAddrs},
    sync::Arc,
};

use async_trait::async_trait;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use raft_actor::{ClusterId, NodeId, message::Envelope, transport::Inbox};
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Server, server::TcpIncoming},
};

use super::{
    BATCH_BYTES_MAX, PING_INTERVAL, TARGET, TIMEOUT,
    proto::{
        Disk, EvidenceRequest, EvidenceResponse, Part, Welcome,
        raft_server::{Raft, RaftServer},
    },
    target,
};
use crate::AnyError;

/// Listens on `address`. Unless `insecure` is set, it must be a loopback address.
pub fn bind(address: &str, insecure: bool) -> io::Result<TcpListener> {
    let failed = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot listen for gRPC on {address}: {error}"))
    };
    let candidates = Vec::from_iter(address.to_socket_addrs().map_err(failed)?);
    if !insecure && !candidates.iter().all(|candidate| candidate.ip().to_canonical().is_loopback()) {
        return Err(failed(io::Error::other(
            "this transport has no TLS, so anyone on the network could read and change all data; use \
             127.0.0.1, or set `insecure` if you trust the network",
        )));
    }
    TcpListener::bind(&candidates[..]).map_err(failed)
}

/// Passes the messages for this node to its inbox, until the node stops.
pub async fn serve(
    listener: TcpListener,
    (cluster, node): (ClusterId, NodeId),
    inbox: Arc<dyn Inbox>,
) -> Result<(), AnyError> {
    let own = target(cluster, node);
    let check_target = move |request: Request<()>| match request.metadata().get(TARGET) {
        Some(wanted) if wanted == &own => Ok(request),
        _ => Err(Status::failed_precondition(format!(
            "this is node {node} of cluster {}; correct `members` or `cluster_id`",
            cluster.0
        ))),
    };
    listener.set_nonblocking(true)?;
    let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(listener)?).with_nodelay(Some(true));
    Server::builder()
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(TIMEOUT))
        .add_service(RaftServer::with_interceptor(Receiver(inbox.clone()), check_target))
        .serve_with_incoming_shutdown(incoming, inbox.closed())
        .await?;
    Ok(())
}

struct Receiver(Arc<dyn Inbox>);

#[async_trait]
impl Raft for Receiver {
    type LinkStream = BoxStream<'static, Result<Welcome, Status>>;

    async fn link(&self, request: Request<Streaming<Part>>) -> Result<Response<Self::LinkStream>, Status> {
        let inbox = self.0.clone();
        let disk = inbox.disk().map(|(group, incarnation)| Disk { group: group.0, incarnation });
        // tonic polls the stream of responses, and thereby receives the messages.
        let end = async move {
            tokio::select! {
                () = inbox.closed() => Err(Status::unavailable("the node has stopped")),
                result = receive(request.into_inner(), &*inbox) => {
                    result.and(Err(Status::cancelled("the sender has closed the link")))
                }
            }
        };
        Ok(Response::new(stream::iter([Ok(Welcome { disk })]).chain(stream::once(end)).boxed()))
    }

    async fn get_evidence(&self, _: Request<EvidenceRequest>) -> Result<Response<EvidenceResponse>, Status> {
        Ok(Response::new(EvidenceResponse { evidence: self.0.evidence().await.to_bytes().into() }))
    }
}

async fn receive(parts: Streaming<Part>, inbox: &dyn Inbox) -> Result<(), Status> {
    let (mut arrivals, mut bytes) = (parts.ready_chunks(64), Vec::new());
    while let Some(parts) = arrivals.next().await {
        let mut batch = Vec::new();
        let result = parts.into_iter().try_for_each(|part| assemble(part?, &mut bytes, &mut batch));
        if !batch.is_empty() {
            inbox.deliver(batch);
        }
        result?;
    }
    Ok(())
}

/// Adds a part to `bytes`. After the last one, moves their messages to `batch`.
fn assemble(part: Part, bytes: &mut Vec<u8>, batch: &mut Vec<Envelope>) -> Result<(), Status> {
    if bytes.len() + part.data.len() > BATCH_BYTES_MAX {
        return Err(Status::resource_exhausted(format!("a batch exceeds {BATCH_BYTES_MAX} bytes")));
    }
    bytes.extend_from_slice(&part.data);
    if part.is_last {
        let messages = postcard::from_bytes::<Vec<Envelope>>(&std::mem::take(bytes));
        batch.extend(messages.map_err(|error| Status::invalid_argument(format!("invalid batch: {error}")))?);
    }
    Ok(())
}
