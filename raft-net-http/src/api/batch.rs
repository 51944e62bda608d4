//! Serves a request with many writes or many queries.
//!
//! A batch has the path of a single request, so every guard, middleware and proxy rule for that path covers
//! it. Only the content type differs, which a node without batches rejects before it applies anything.

mod json;

use std::{convert::Infallible, future::poll_fn, panic::AssertUnwindSafe, task::Poll};

use actix_web::{HttpMessage, HttpRequest, HttpResponse, rt, web::Bytes};
use futures_util::{
    FutureExt, Stream, StreamExt,
    stream::{self, FuturesUnordered},
};
use raft_actor::internal::Allowance;
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    internal::batch::{
        ItemHead, MESSAGE_PACK_BATCH, POSTCARD_BATCH, QUERIES_MAX, ResultHead, WRITES_MAX, read_frame,
        write_frame,
    },
    requests::{CONSISTENCY_HEADER, LOWEST_AWAITED_HEADER, SEQUENCE_HEADER, SESSION_HEADER, SHARD_HEADER},
};
use tokio::sync::mpsc;

use super::{
    Answer, Body, Budget, KeyHeader, Refusal,
    call::{Call, Operation, Replied, Reply},
    format::{Format, complete},
    invalid, unread_forms,
};
use crate::{
    common::media::JSON_LINES,
    server::{drain::Unfinished, panics::report_panic},
};

const ITEM_HEADERS: [&str; 5] =
    [SHARD_HEADER, SESSION_HEADER, SEQUENCE_HEADER, LOWEST_AWAITED_HEADER, CONSISTENCY_HEADER];

/// A chunk of the response takes no further result beyond this size.
const CHUNK_BYTES: usize = 64 << 10;

/// Smaller results are exempt from [`Limits::result_bytes`].
const LARGE_RESULT_BYTES: usize = 64 << 10;

/// Beyond this size of a batch's results, the applier drops large ones as it produces them.
const PRODUCED_BYTES_MAX: usize = 32 << 20;

const QUERY_TOO_LARGE: &str = "the results of this batch are too large; send this query as a single request";

#[derive(Clone, Copy)]
pub(super) struct Limits {
    items: usize,
    /// After this many bytes of results, the node refuses large ones. It must keep them for a slow reader.
    result_bytes: usize,
    /// Explains the error of an item after the applier has begun to drop results.
    explain: fn(ApiError) -> ApiError,
}

/// A write may be impossible to repeat, so it gets every output that the applier has kept.
pub(super) const WRITES: Limits =
    Limits { items: WRITES_MAX, result_bytes: usize::MAX, explain: explain_write };
pub(super) const QUERIES: Limits = Limits {
    items: QUERIES_MAX,
    result_bytes: 4 << 20,
    explain: |_| ApiError::new(ErrorKind::TooLarge, QUERY_TOO_LARGE),
};

fn explain_write(error: ApiError) -> ApiError {
    let message = "outcome unknown: the outputs of this batch exceed 32 MiB, so this write may have been \
                   applied without its output; send writes with large outputs as single requests";
    if error.error == ErrorKind::Unknown { ApiError::new(ErrorKind::Unknown, message) } else { error }
}

type Item = Result<(ItemHead, Bytes), ApiError>;

/// Returns the format of the items, or `None` if the request is not a batch.
pub(super) fn format_of(request: &HttpRequest) -> Option<Format> {
    match request.content_type() {
        JSON_LINES => Some(Format::Json),
        POSTCARD_BATCH => Some(Format::Postcard),
        MESSAGE_PACK_BATCH => Some(Format::MessagePack),
        _ => None,
    }
}

/// Runs all items concurrently, and sends each result when it is ready. After an error, no item has run.
pub(super) async fn serve(
    operation: &Operation,
    mut limits: Limits,
    format: Format,
    request: HttpRequest,
    body: Body,
) -> Answer {
    // Ignoring a session would apply a repeated write twice.
    if let Some(name) = ITEM_HEADERS.iter().find(|name| request.headers().contains_key(**name)) {
        return Err(invalid(format!("a batch can't have the header {name}; set it in each item")).into());
    }
    let body = complete(body)?;
    let (budget, key) = (Budget::reserved_for(&request, body.len()).await?, KeyHeader::of(&request));
    let start = |(index, item): (usize, Item)| {
        let request = request.clone();
        let call = |head| Call {
            request: request.clone(),
            format,
            item: Some(head),
            budget: budget.clone(),
            key: key.clone(),
        };
        let running = item.map(|(head, body)| operation(call(head), Ok(body)));
        AssertUnwindSafe(async { running?.await }).catch_unwind().map(move |caught| {
            (
                index,
                caught.unwrap_or_else(|it| Err(report_panic(request.method(), request.path(), &*it).into())),
            )
        })
    };
    let items = split(format, body.clone(), limits.items);
    if !items.as_ref().is_ok_and(|items| items.first().is_none_or(Result::is_ok)) {
        // A later line can be malformed by itself.
        let first_line = body.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default();
        unread_forms::check(&request, format.is_json(), first_line)?;
    }
    let items = items?;
    let allowance = Allowance::new(PRODUCED_BYTES_MAX);
    let spent = allowance.clone();
    let finish = move |(index, result): (usize, Replied)| match result {
        Ok(reply) => (index, admit(reply, &mut limits.result_bytes)),
        Err(Refusal { error, .. }) if spent.has_refused() => (index, Err((limits.explain)(error).into())),
        failed => (index, failed),
    };
    let mut running = FuturesUnordered::from_iter(items.into_iter().enumerate().map(start)).map(finish);
    let first = allowance.scope(next_chunk(format, &mut running)).await.unwrap_or_default();
    let mut response = HttpResponse::Ok();
    response.content_type(request.content_type());
    if running.get_ref().is_empty() {
        return Ok(response.body(first));
    }
    let unfinished = Unfinished::default();
    response.extensions_mut().insert(unfinished.clone());
    // actix does not poll the body for a slow reader, but an item can hold a lock that other requests need.
    // The channel has at most one chunk per item.
    let (sender, mut chunks) = mpsc::unbounded_channel();
    rt::spawn(async move {
        let _unfinished = unfinished;
        while let Some(chunk) = tokio::select! {
            chunk = allowance.scope(next_chunk(format, &mut running)) => chunk,
            () = sender.closed() => None,
        } {
            let _ = sender.send(chunk);
        }
    });
    let rest = stream::poll_fn(move |task| chunks.poll_recv(task));
    // Otherwise, a proxy holds results back until the slowest one is ready.
    response.insert_header(("x-accel-buffering", "no")).insert_header(("cache-control", "no-transform"));
    Ok(response.streaming(stream::iter([first]).chain(rest).map(Ok::<_, Infallible>)))
}

fn split(format: Format, mut body: Bytes, items_max: usize) -> Result<Vec<Item>, ApiError> {
    let mut items = Vec::new();
    if matches!(format, Format::Json) {
        items.extend(json::items(&body).take(items_max + 1));
    } else {
        while !body.is_empty() && items.len() <= items_max {
            let frame = read_frame(&body).and_then(|it| it.ok_or_else(|| "it is incomplete".to_owned()));
            let (head, content) = frame.map_err(|cause| {
                invalid(format!("cannot read frame {} of the batch: {cause}", items.len()))
            })?;
            items.push(Ok((head, body.split_to(content.end).slice(content))));
        }
    }
    if items.len() > items_max {
        let message = format!("the batch has more than {items_max} items; split it");
        return Err(ApiError::new(ErrorKind::TooLarge, message));
    }
    Ok(items)
}

fn admit(reply: Reply, bytes_left: &mut usize) -> Replied {
    if *bytes_left == 0 && reply.body.len() > LARGE_RESULT_BYTES {
        return Err(ApiError::new(ErrorKind::TooLarge, QUERY_TOO_LARGE).into());
    }
    *bytes_left = bytes_left.saturating_sub(reply.body.len());
    Ok(reply)
}

/// Waits for a result, and returns it with the others that are ready. Returns `None` after the last one.
async fn next_chunk(
    format: Format,
    running: &mut (impl Stream<Item = (usize, Replied)> + Unpin),
) -> Option<Bytes> {
    let mut chunk = Vec::new();
    append(format, &mut chunk, running.next().await?);
    poll_fn(|task| {
        while chunk.len() < CHUNK_BYTES
            && let Poll::Ready(Some(result)) = running.poll_next_unpin(task)
        {
            append(format, &mut chunk, result);
        }
        Poll::Ready(())
    })
    .await;
    Some(chunk.into())
}

fn append(format: Format, chunk: &mut Vec<u8>, (index, result): (usize, Replied)) {
    let is_error = result.is_err();
    let (content, leader) = match result {
        Ok(Reply { body, leader }) => (body, leader.map(|leader| leader.0)),
        Err(Refusal { error, reason, .. }) => {
            (serde_json::to_vec(&error.body_with(reason)).unwrap_or_default(), None)
        }
    };
    let head = ResultHead { index, is_error, leader };
    match format {
        Format::Json => json::write_result(chunk, &head, &content),
        Format::Postcard | Format::MessagePack => write_frame(chunk, &head, &content),
    }
}
