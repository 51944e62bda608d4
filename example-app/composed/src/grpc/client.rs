//! The sending side.

use std::{
    error::Error,
    io, iter,
    task::{Context, Poll, ready},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use raft_actor::{
    ClusterId, GroupId, NodeId, Unsupported,
    message::Envelope,
    status::Evidence,
    transport::{PeerLink, Transport, TransportError},
};
use tokio::{sync::mpsc, time::timeout};
use tonic::{
    Code, Request, Status, Streaming,
    transport::{Channel, Endpoint},
};

use super::{
    PART_BYTES, PING_INTERVAL, TARGET, TIMEOUT,
    proto::{EvidenceRequest, Part, Welcome, raft_client::RaftClient},
    target,
};
use crate::AnyError;

/// If this many parts wait for the connection, `send` waits too.
const QUEUED_PARTS_MAX: usize = 16;

/// Opens one HTTP/2 connection for each link. The node must run on tokio or actix.
pub struct GrpcTransport {
    cluster: ClusterId,
}

impl GrpcTransport {
    pub fn new(cluster: ClusterId) -> GrpcTransport {
        GrpcTransport { cluster }
    }

    fn request<T>(&self, peer: NodeId, body: T) -> Result<Request<T>, AnyError> {
        let mut request = Request::new(body);
        request.metadata_mut().insert(TARGET, target(self.cluster, peer).parse()?);
        Ok(request)
    }
}

#[async_trait]
impl Transport for GrpcTransport {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        let link = call(peer, address, async |mut client| {
            // One stream keeps the messages in order, and tonic never resumes it on another connection.
            let (parts, mut queue) = mpsc::channel(QUEUED_PARTS_MAX);
            let request = self.request(peer, stream::poll_fn(move |task| queue.poll_recv(task)))?;
            let mut responses = client.link(request).await?.into_inner();
            let Welcome { disk } = responses.message().await?.ok_or("the peer has sent no welcome")?;
            let disk = disk.map(|disk| (GroupId(disk.group), disk.incarnation));
            Ok(Link { peer, address: address.to_owned(), disk, call: Some((parts, responses)) })
        });
        Ok(Box::new(link.await?))
    }

    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        let evidence = call(peer, address, async |mut client| {
            let response = client.get_evidence(self.request(peer, EvidenceRequest {})?).await?;
            Ok(Evidence::from_bytes(&response.into_inner().evidence)?)
        });
        evidence.await
    }
}

/// Connects, and runs `work`. One timeout covers both.
async fn call<T>(
    peer: NodeId,
    address: &str,
    work: impl AsyncFnOnce(RaftClient<Channel>) -> Result<T, AnyError>,
) -> Result<T, TransportError> {
    let attempt = async {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(TIMEOUT)
            .keep_alive_while_idle(true);
        work(RaftClient::new(endpoint.connect().await?)).await
    };
    let result = timeout(TIMEOUT, attempt).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    result.map_err(|error| explain(peer, address, error))
}

struct Link {
    peer: NodeId,
    address: String,
    disk: Option<(GroupId, u64)>,
    /// The two directions of the call, or `None` if it is broken.
    call: Option<(mpsc::Sender<Part>, Streaming<Welcome>)>,
}

impl Link {
    // ANCHOR: send
    async fn send_parts(&mut self, batch: &[Envelope]) -> Result<(), AnyError> {
        // After an error, or if the node drops this future, the link stays broken.
        let (parts, responses) = self.call.take().ok_or("the connection is broken")?;
        let mut rest = Bytes::from(postcard::to_vec(batch)?);
        while !rest.is_empty() {
            let data = rest.split_to(rest.len().min(PART_BYTES));
            timeout(TIMEOUT, parts.send(Part { data, is_last: rest.is_empty() })).await??;
        }
        self.call = Some((parts, responses));
        Ok(())
    }
    // ANCHOR_END: send
}

#[async_trait]
impl PeerLink for Link {
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError> {
        if let Poll::Ready(error) = std::future::poll_fn(|task| Poll::Ready(self.poll_closed(task))).await {
            return Err(error);
        }
        self.send_parts(batch).await.map_err(|error| explain(self.peer, &self.address, error))?;
        batch.clear();
        Ok(())
    }

    /// After the welcome, the only response is the end of the call.
    fn poll_closed(&mut self, task: &mut Context<'_>) -> Poll<TransportError> {
        let end = match &mut self.call {
            Some((_, responses)) => ready!(responses.poll_next_unpin(task)),
            None => None,
        };
        self.call = None;
        let error = end.and_then(Result::err).map_or_else(|| "the connection is closed".into(), Into::into);
        Poll::Ready(explain(self.peer, &self.address, error))
    }

    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Ok(self.disk)
    }
}

/// `NotListening` lets the followers of a dead leader start an election at once.
fn explain(peer: NodeId, address: &str, error: AnyError) -> TransportError {
    let address = address.to_owned();
    let causes = || iter::successors(Some(&*error as &(dyn Error + 'static)), |&cause| cause.source());
    let kind = causes().find_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
    match error.downcast_ref::<Status>() {
        Some(status) if status.code() == Code::FailedPrecondition => {
            TransportError::Refused { peer, address, reason: status.message().to_owned() }
        }
        _ if kind == Some(io::ErrorKind::ConnectionRefused) => TransportError::NotListening { peer, address },
        // The text of tonic's own error is only "transport error".
        _ => {
            let source = causes().last().unwrap_or(&*error).to_string().into();
            TransportError::Unreachable { peer, address, source }
        }
    }
}
