//! Passes a request of actix-web to an axum router. The two use different versions of the crate `http`.

use std::{panic::resume_unwind, sync::Arc};

use actix_web::{
    HttpMessage, HttpRequest, HttpResponse,
    body::{self, BodyStream, SizedStream},
    dev::Payload,
    http::{Method, StatusCode, Version},
    rt,
    web::{self, Bytes},
};
use axum::{
    Router,
    body::{Body, HttpBody},
    extract::{ConnectInfo, Request},
    http::{
        self,
        header::{CONNECTION, CONTENT_LENGTH},
        response::Parts,
    },
};
use futures_util::StreamExt;
use raft_actor::internal::{FeedHistory, actor::yield_once};
use raft_actor_client::error::ErrorKind;
use raft_net_http::internal::{BodyHash, CurrentRequest, LoggedIn, Upload};
use tokio::{runtime::Handle, sync::oneshot, task::JoinError};
use tower_service::Service as _;

use super::pipe::{Reader, pipe, whole};
use crate::error::Error;

struct Response {
    head: Parts,
    body: ResponseBody,
}

enum ResponseBody {
    Whole(Bytes),
    /// It is still being produced, and may have a length.
    Piped(Reader, Option<u64>),
}

/// Runs the router on `runtime`. If the client disconnects, actix-web drops this future, which drops the
/// handler.
pub(super) async fn forward(
    router: Router,
    runtime: Handle,
    request: HttpRequest,
    payload: web::Payload,
) -> Result<HttpResponse, Error> {
    let is_head: bool = request.method() == Method::HEAD;
    let payload: Payload = payload.into_inner();
    if !matches!(payload, Payload::None) {
        // actix-web calls a handler before it decodes the bytes that have arrived with the head.
        yield_once().await;
    }
    let request: Request = convert_request(&request, payload)
        .map_err(|error| Error::new(ErrorKind::Invalid, format!("cannot read the request: {error}")))?;
    let (reply, response) = oneshot::channel();
    let task = runtime.spawn(respond(router, request, CurrentRequest::get(), reply));
    let Ok(response) = response.await else {
        if let Err(Ok(panic)) = task.await.map_err(JoinError::try_into_panic) {
            // The server reports it like the panic of an actix-web handler.
            resume_unwind(panic);
        }
        let message: &str = "the handler has ended without a response; see the log of the node";
        return Err(Error::new(ErrorKind::Unknown, message));
    };
    Ok(convert_response(response, is_head))
}

async fn respond(
    mut router: Router,
    request: Request,
    current: Option<Arc<CurrentRequest>>,
    mut reply: oneshot::Sender<Response>,
) {
    // A router is always ready, and never fails.
    let Ok(response) = tokio::select! {
        response = CurrentRequest::scope(current, async { router.call(request).await }) => response,
        () = reply.closed() => return,
    };
    let (head, body) = response.into_parts();
    // The response to `HEAD` has a length, but an empty body.
    let declared: Option<u64> =
        head.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    let (exact, chunks) = (body.size_hint().exact(), body.into_data_stream());
    let length: Option<u64> = declared.or(exact);
    // Any other body may block or fail, so its head must leave first.
    let chunks = match exact.is_some() && exact == length {
        true => match whole(chunks) {
            Ok(bytes) => return drop(reply.send(Response { head, body: ResponseBody::Whole(bytes) })),
            Err(chunks) => chunks.left_stream(),
        },
        false => chunks.right_stream(),
    };
    let (writer, body) = pipe(chunks);
    if reply.send(Response { head, body: ResponseBody::Piped(body, length) }).is_ok() {
        writer.await;
    }
}

fn convert_request(request: &HttpRequest, payload: Payload) -> Result<Request, http::Error> {
    let is_old: bool = request.version() == Version::HTTP_10;
    let mut builder = Request::builder()
        .method(request.method().as_str())
        .uri(request.uri().to_string())
        .version(if is_old { http::Version::HTTP_10 } else { http::Version::HTTP_11 });
    for (name, value) in request.headers() {
        builder = builder.header(name.as_str(), value.as_bytes());
    }
    if let Some(address) = request.peer_addr() {
        builder = builder.extension(ConnectInfo(address));
    }
    if let Some(hash) = request.extensions().get::<BodyHash>() {
        builder = builder.extension(hash.clone());
    }
    if let Some(caller) = request.extensions().get::<LoggedIn>() {
        builder = builder.extension(caller.clone());
    }
    if let Some(history) = request.app_data::<FeedHistory>() {
        builder = builder.extension(history.clone());
    }
    if matches!(payload, Payload::None) {
        return builder.body(Body::empty());
    }
    if let Some(upload) = Upload::of(request) {
        builder = builder.extension(upload);
    }
    let payload = match whole(payload) {
        Ok(bytes) => return builder.body(Body::from(bytes)),
        Err(payload) => payload,
    };
    // The payload can't leave this thread. It has its own task, because a response can begin before it ends.
    let (writer, body) = pipe(payload);
    rt::spawn(writer);
    builder.body(Body::from_stream(body.into_stream()))
}

fn convert_response(Response { mut head, body }: Response, is_head: bool) -> HttpResponse {
    // Both versions of `http` accept the same statuses and header values.
    let status = StatusCode::from_u16(head.status.as_u16()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut builder = HttpResponse::build(status);
    // axum gives a 304 the length 0, which a cache would take for that of the resource.
    if status == StatusCode::NOT_MODIFIED {
        head.headers.remove(CONTENT_LENGTH);
    }
    // actix-web ignores the header.
    let options = head.headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    if options.flat_map(|list| list.split(',')).any(|option| option.trim().eq_ignore_ascii_case("close")) {
        builder.force_close();
    }
    for (name, value) in &head.headers {
        builder.append_header((name.as_str(), value.as_bytes()));
    }
    match body {
        // axum has removed the body, so the length of a stream is unknown.
        _ if is_head && !head.headers.contains_key(CONTENT_LENGTH) => builder.body(body::None::new()),
        ResponseBody::Whole(bytes) => builder.body(bytes),
        ResponseBody::Piped(body, Some(length)) => builder.body(SizedStream::new(length, body.into_stream())),
        ResponseBody::Piped(body, None) => builder.body(BodyStream::new(body.into_stream())),
    }
}
