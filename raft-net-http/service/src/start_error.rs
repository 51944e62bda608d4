//! Start errors that can cross threads.

use std::{error::Error, io};

use raft_actor::{error::StartError, storage::StorageError};

/// Converts the error of a builder's `start` for `anyhow`, `tokio::spawn` and other code that needs
/// `Send + Sync`: `builder.start().await.map_err(into_send_sync)?`.
///
/// A [`StartError`], a [`StorageError`] and an [`io::Error`] keep their type and their causes. Any other
/// error keeps its message.
pub fn into_send_sync(error: Box<dyn Error>) -> Box<dyn Error + Send + Sync> {
    keep::<StartError>(error)
        .or_else(keep::<StorageError>)
        .or_else(keep::<io::Error>)
        .unwrap_or_else(|other| other.to_string().into())
}

fn keep<E: Error + Send + Sync + 'static>(
    error: Box<dyn Error>,
) -> Result<Box<dyn Error + Send + Sync>, Box<dyn Error>> {
    Ok(error.downcast::<E>()?)
}
