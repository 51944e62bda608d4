//! The receiving end of [requests between nodes](crate::peer::requests).

use std::{pin::pin, time::Duration};

use actix_web::{HttpRequest, HttpResponse, rt, web};
use futures_util::future::select;
use tokio::{sync::mpsc, time::timeout};

use super::{Endpoint, admit::admit, rejection};
use crate::{
    common::close_after::close_after,
    peer::handshake::{
        GREETING_HEADER, JOIN_HEADER, JOIN_WITNESS_HEADER, NO_REQUESTS, RELEASE_HEADER, REQUEST_HEADER,
    },
};

/// If the other node reads no answer for this long, its connection is closed.
const STALLED_AFTER: Duration = Duration::from_secs(5);

const NO_JOINS: &str = "it lacks `self_repair`; turn that on, or use `raftctl member add`";

/// Returns the answers to a request from a node of the given release. The connection is closed when the
/// sender of this channel is dropped.
pub(crate) type Responder = Box<dyn Fn(String, &str) -> mpsc::Receiver<String> + Send + Sync>;

/// `GET /raft/v1/request`: answers a request from [`Endpoint::request`].
pub(crate) async fn respond(
    request: HttpRequest,
    body: web::Payload,
    endpoint: web::Data<Endpoint>,
) -> HttpResponse {
    let is_witness = request.headers().contains_key(JOIN_WITNESS_HEADER);
    let join_header = if is_witness { JOIN_WITNESS_HEADER } else { JOIN_HEADER };
    let joins: bool = request.headers().contains_key(join_header);
    let from = match endpoint.check(&request, joins) {
        Ok(from) => from,
        Err(error) => return rejection(&error).map_body(|_, answer| close_after(answer, body.into_inner())),
    };
    let join = endpoint.joinable.as_ref().map(|host| move |address| admit(host, from, address, is_witness));
    let greet = |address| endpoint.discovery.respond(from, address);
    let release = request.headers().get(RELEASE_HEADER).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let answer = endpoint.responder.get().map(|responder| move |text| responder(text, release));
    let (header, respond, refusal): (&str, Option<&dyn Fn(String) -> _>, &str) = match joins {
        true => (join_header, join.as_ref().map(|it| it as _), NO_JOINS),
        false if request.headers().contains_key(GREETING_HEADER) => {
            (GREETING_HEADER, Some(&greet), NO_REQUESTS)
        }
        false => (REQUEST_HEADER, answer.as_ref().map(|it| it as _), NO_REQUESTS),
    };
    let text = request.headers().get(header).and_then(|value| value.to_str().ok());
    let (Some(text), Some(respond)) = (text, respond) else {
        return HttpResponse::NotImplemented().content_type("text/plain; charset=utf-8").body(refusal);
    };
    let (mut response, session, mut stream) = match actix_ws::handle(&request, body) {
        Ok(upgraded) => upgraded,
        Err(error) => return error.as_response_error().error_response(),
    };
    endpoint.identify(&mut response);
    let mut answers: mpsc::Receiver<String> = respond(text.to_owned());
    rt::spawn(async move {
        let mut sender = session.clone();
        let sent = async {
            while let Some(answer) = answers.recv().await {
                let Ok(Ok(())) = timeout(STALLED_AFTER, sender.text(answer)).await else { return };
            }
        };
        let closed = async { while let Some(Ok(_)) = stream.recv().await {} };
        select(pin!(sent), pin!(closed)).await;
        // An error means that the connection is already closed.
        let _ = session.close(None).await;
    });
    response
}
