//! The byte stream of an outgoing connection, which TLS and the transport both use.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use raft_actor::{transport::TransportError, types::NodeId};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A connection to another node, with or without TLS.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Connection for S {}

pub(crate) type Source = Box<dyn std::error::Error + Send + Sync>;

pub(crate) fn unreachable(peer: NodeId, address: &str, source: Source) -> TransportError {
    TransportError::Unreachable { peer, address: address.to_owned(), source }
}

/// A TCP connection that counts the bytes it has accepted. This distinguishes a slow connection from a stuck
/// one. TLS accepts data before it is sent, so the counter is below it.
#[derive(Debug)]
pub(crate) struct CountingStream {
    stream: TcpStream,
    written: Arc<AtomicU64>,
}

impl CountingStream {
    pub(crate) fn new(stream: TcpStream) -> (CountingStream, Arc<AtomicU64>) {
        let written = Arc::new(AtomicU64::new(0));
        (CountingStream { stream, written: written.clone() }, written)
    }
}

impl AsyncRead for CountingStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for CountingStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(taken)) = &outcome {
            this.written.fetch_add(*taken as u64, Ordering::Relaxed);
        }
        outcome
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}
