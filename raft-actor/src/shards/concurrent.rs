//! Runs several futures in one task.

use std::{future::poll_fn, pin::Pin, task::Poll};

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::model::error::ReadError;

const QUERIES_MAX: usize = 32;

/// Runs the queries of a `query_all`. Returns their answers in the same order, or the first error.
pub(super) async fn answers<T>(
    queries: Vec<impl Future<Output = Result<T, ReadError>>>,
) -> Result<Vec<T>, ReadError> {
    stream::iter(queries).buffered(QUERIES_MAX).try_collect().await
}

/// Runs `work` for each item, in order, and at most `count_max` at a time. After an error, it begins no more
/// work, completes what is in progress, and returns the first error.
pub(super) async fn try_for_each<T, E, F: Future<Output = Result<(), E>>>(
    items: Vec<T>,
    count_max: usize,
    work: impl Fn(T) -> F,
) -> Result<(), E> {
    let mut items: std::vec::IntoIter<T> = items.into_iter();
    let mut running: Vec<Pin<Box<F>>> = Vec::new();
    let mut error: Option<E> = None;
    loop {
        if error.is_none() {
            let room: usize = count_max - running.len();
            running.extend(items.by_ref().take(room).map(|item| Box::pin(work(item))));
        }
        if running.is_empty() {
            return error.map_or(Ok(()), Err);
        }
        let (position, result): (usize, Result<(), E>) = poll_fn(|task| {
            for (position, future) in running.iter_mut().enumerate() {
                if let Poll::Ready(result) = future.as_mut().poll(task) {
                    return Poll::Ready((position, result));
                }
            }
            Poll::Pending
        })
        .await;
        drop(running.remove(position));
        error = error.or(result.err());
    }
}
