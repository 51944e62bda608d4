//! Streams a body from one runtime to another.

use std::{fmt::Display, io, pin::pin};

use actix_web::web::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::mpsc::{self, Receiver, Sender};

/// A chunk, an error, or `None` for the end. The end is explicit, so that a writer that panics or is dropped
/// does not make a truncated body look complete.
type Message = Option<io::Result<Bytes>>;

/// Returns the whole body if it is ready in one chunk, because that needs no pipe. Otherwise, returns a
/// stream of all its chunks.
pub(super) fn whole<E>(
    mut source: impl Stream<Item = Result<Bytes, E>> + Unpin,
) -> Result<Bytes, impl Stream<Item = Result<Bytes, E>>> {
    let taken: [Option<Result<Bytes, E>>; 2] = match source.next().now_or_never() {
        Some(None) => return Ok(Bytes::new()),
        Some(Some(Ok(first))) => match source.next().now_or_never() {
            Some(None) => return Ok(first),
            second => [Some(Ok(first)), second.flatten()],
        },
        first => [first.flatten(), None],
    };
    Err(stream::iter(taken.into_iter().flatten()).chain(source))
}

/// Returns a future that copies `source` into the pipe, and the other end of the pipe. The future ends with
/// the source, or when the other end is dropped.
pub(super) fn pipe<E: Display>(
    source: impl Stream<Item = Result<Bytes, E>>,
) -> (impl Future<Output = ()>, Reader) {
    // If the channel is full, the writer waits. This passes backpressure on to the source.
    let (sender, receiver) = mpsc::channel(2);
    let writer = async move {
        tokio::select! {
            () = copy(source, &sender) => {}
            () = sender.closed() => {}
        }
    };
    (writer, Reader(receiver))
}

async fn copy<E: Display>(source: impl Stream<Item = Result<Bytes, E>>, sender: &Sender<Message>) {
    let mut source = pin!(source.map(|chunk| chunk.map_err(|error| io::Error::other(error.to_string()))));
    loop {
        let message: Message = source.next().await;
        let is_last: bool = !matches!(message, Some(Ok(_)));
        if sender.send(message).await.is_err() || is_last {
            return;
        }
    }
}

pub(super) struct Reader(Receiver<Message>);

impl Reader {
    pub(super) fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send {
        let chunks = stream::try_unfold(self.0, |mut receiver| async {
            let message = receiver.recv().await.ok_or_else(|| io::Error::other("the body is incomplete"))?;
            Ok(message.transpose()?.map(|chunk| (chunk, receiver)))
        });
        chunks.fuse()
    }
}
