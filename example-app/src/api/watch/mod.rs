//! The route for watches. The answer to a POST is a stream of lines. With a WebSocket, a client can also send
//! further requests.

mod notifier;
mod requests;
mod stream;
#[cfg(test)]
mod tests;

use std::convert::Infallible;

use actix_web::{HttpRequest, HttpResponse, http::StatusCode, rt, web};
use actix_ws::{AggregatedMessage, AggregatedMessageStream, Session};
use futures_util::stream::unfold;

use self::{requests::WatchRequest, stream::WatchStream};
use super::{
    Answer, Keys,
    body::{self, Body},
};

pub(super) use self::notifier::{Watches, notify};

/// The maximum size of a request on a WebSocket, in bytes.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Returns whether the client prefers an error to a node without a leader, which reports no more changes.
fn requires_leader(request: &HttpRequest) -> bool {
    request.headers().get("grpc-metadata-hasleader").is_some_and(|value| value == "true")
}

pub(super) async fn watch(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    let mut stream = WatchStream::new(keys);
    let is_refused: bool = requires_leader(&http) && !stream.require_leader().await;
    let status: StatusCode = if is_refused { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    for request in body.decode_all()? {
        stream.request(Ok(request)).await;
    }
    // The server asks for the next line when the client has read most of the previous ones.
    let lines = unfold(stream, |mut stream| async {
        let line = stream.next().await? + "\n";
        Some((Ok::<_, Infallible>(web::Bytes::from(line)), stream))
    });
    Ok(HttpResponse::build(status).content_type("application/json").streaming(lines))
}

pub(super) async fn open_socket(
    keys: web::Data<Keys>,
    request: HttpRequest,
    payload: web::Payload,
) -> Result<HttpResponse, actix_web::Error> {
    let (response, session, messages) = actix_ws::handle(&request, payload)?;
    let messages = messages.max_frame_size(REQUEST_BYTES_MAX).aggregate_continuations();
    let messages = messages.max_continuation_size(REQUEST_BYTES_MAX);
    let mut stream: WatchStream = WatchStream::new(keys);
    if requires_leader(&request) {
        stream.require_leader().await;
    }
    rt::spawn(serve_socket(stream, session, messages));
    Ok(response)
}

async fn serve_socket(mut stream: WatchStream, mut session: Session, mut messages: AggregatedMessageStream) {
    loop {
        let sent = tokio::select! {
            received = messages.recv(), if !stream.is_full() => match received {
                Some(Ok(AggregatedMessage::Text(text))) => {
                    for request in body::decode(text.as_bytes()) {
                        stream.request(request).await;
                    }
                    Ok(())
                }
                Some(Ok(AggregatedMessage::Ping(bytes))) => session.pong(&bytes).await,
                Some(Ok(AggregatedMessage::Pong(_) | AggregatedMessage::Binary(_))) => Ok(()),
                Some(Ok(AggregatedMessage::Close(_)) | Err(_)) | None => break,
            },
            message = stream.next(), if !stream.is_idle() => match message {
                Some(message) => session.text(message).await,
                None => break,
            },
        };
        if sent.is_err() {
            break;
        }
    }
    // An error means that the client has already closed the connection.
    let _ = session.close(None).await;
}
