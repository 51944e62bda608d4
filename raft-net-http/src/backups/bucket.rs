//! Backups in an S3 bucket. Only this file and `bucket_variables` know the crate `object_store`.

use std::{
    error::Error,
    io::{self, ErrorKind, Read},
    iter,
    sync::OnceLock,
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream::BoxStream};
use object_store::{
    BackoffConfig, ClientOptions, GetOptions, GetRange, GetResult, MultipartUpload, ObjectStore,
    ObjectStoreExt, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, Checksum},
    client::HttpError,
    list::{PaginatedListOptions, PaginatedListStore},
    path::Path,
};
use tokio::runtime::Runtime;

use super::{
    bucket_variables::{configure, variables},
    folder::{Folder, Pages, Pieces, UNAVAILABLE, runtime},
    secrets::{status_in, without_secrets},
};

/// The size of every part but the last, and so the memory that an upload needs. S3 allows 10,000 parts.
const PART_BYTES: usize = 16 << 20;

/// A smaller file gets the timeout of other requests.
const SMALL_BYTES: usize = 1 << 20;

/// The timeout for one attempt to upload a part. It suffices for 0.25 Mbit/s.
const PART_TIMEOUT: Duration = Duration::from_secs(600);

/// The timeout for any other request with its retries, and for each piece of a download.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The ten retries of a request outlast an outage of at least ten seconds. The schedule repeats the whole
/// backup.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_secs(1),
        max_backoff: Duration::from_secs(5),
        base: 2.0,
    },
    max_retries: 10,
    retry_timeout: PART_TIMEOUT.saturating_mul(3),
};

pub(super) struct Bucket {
    builder: AmazonS3Builder,
    store: AmazonS3,
    /// The client that sends checksums, once it has worked.
    with_checksums: OnceLock<AmazonS3>,
    /// Empty, or ends with a slash.
    prefix: String,
    runtime: &'static Runtime,
}

impl Bucket {
    /// Takes the credentials, the region and the endpoint from the variables `AWS_*`.
    pub(super) fn new(bucket: &str, path: &str) -> io::Result<Bucket> {
        let options = ClientOptions::new().with_timeout_disabled().with_read_timeout(PART_TIMEOUT);
        let builder = configure(options, variables()).map_err(io::Error::other)?;
        // Every S3-compatible server deletes single objects.
        let builder = builder.with_retry(RETRY).with_disable_bulk_delete(true).with_bucket_name(bucket);
        Ok(Bucket {
            store: builder.clone().build().map_err(failure)?,
            builder,
            with_checksums: OnceLock::new(),
            prefix: if path.is_empty() { String::new() } else { format!("{path}/") },
            runtime: runtime()?,
        })
    }

    /// `Path::from` would escape letters outside of ASCII in the key itself.
    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)
    }

    fn wait<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        let response = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, request).await });
        let is_late =
            |_| io::Error::new(UNAVAILABLE, format!("the server has not responded for {TIMEOUT:?}"));
        response.map_err(is_late)?.map_err(failure)
    }

    fn wait_long<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        self.runtime.block_on(request).map_err(failure)
    }

    /// Object Lock demands a checksum for each part, which some other servers refuse.
    fn with_any_checksum<T>(&self, send: impl Fn(&AmazonS3) -> io::Result<T>) -> io::Result<T> {
        if let Some(store) = self.with_checksums.get() {
            return send(store);
        }
        match send(&self.store) {
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                let store = self
                    .builder
                    .clone()
                    .with_checksum_algorithm(Checksum::SHA256)
                    .build()
                    .map_err(failure)?;
                send(&store).inspect(|_| drop(self.with_checksums.set(store)))
            }
            sent => sent,
        }
    }

    /// Begins an upload with its first part.
    fn begin(&self, store: &AmazonS3, name: &str, part: &Bytes) -> io::Result<Box<dyn MultipartUpload>> {
        let mut upload = self.wait(store.put_multipart(&self.path(name)?))?;
        let sent = self.wait_long(upload.put_part(part.clone().into()));
        sent.inspect_err(|_| _ = self.wait(upload.abort())).map(|()| upload)
    }

    fn get(&self, name: &str, options: GetOptions) -> io::Result<GetResult> {
        self.wait(self.store.get_opts(&self.path(name)?, options))
    }
}

/// Returns the parts of a file. Some servers require parts of the same size.
fn parts(pieces: Pieces<'_>) -> impl Iterator<Item = io::Result<Bytes>> {
    let (mut pieces, mut rest) = (pieces.fuse(), Bytes::new());
    let next = move || {
        let mut part: Vec<u8> = Vec::new();
        while part.len() < PART_BYTES {
            if rest.is_empty() {
                let Some(piece) = pieces.next() else { break };
                rest = piece?;
            }
            part.extend_from_slice(&rest.split_to(rest.len().min(PART_BYTES - part.len())));
        }
        Ok((!part.is_empty()).then(|| Bytes::from(part)))
    };
    iter::repeat_with(next).map_while(Result::transpose)
}

impl Folder for Bucket {
    fn list(&self, prefix: &str, start: &str, pages: Pages<'_>) -> io::Result<()> {
        let (prefix, mut page_token) = (format!("{}{prefix}", self.prefix), None);
        let offset: Option<String> = (!start.is_empty()).then(|| format!("{}{start}", self.prefix));
        loop {
            let (delimiter, offset) = (Some("/".into()), offset.clone().filter(|_| page_token.is_none()));
            let options = PaginatedListOptions { delimiter, page_token, offset, ..Default::default() };
            let (began, request) =
                (Instant::now(), || self.wait(self.store.list_paginated(Some(&prefix), options.clone())));
            // The library does not retry a page whose body breaks off. Its own retries take longer.
            let page = request().or_else(|error| {
                match error.kind() == UNAVAILABLE && began.elapsed() < RETRY.backoff.max_backoff {
                    true => request(),
                    false => Err(error),
                }
            })?;
            let paths = page.result.objects.iter().map(|object| object.location.as_ref());
            pages(
                paths.filter_map(|path: &str| Some(path.strip_prefix(&self.prefix)?.to_owned())).collect(),
            )?;
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(());
            }
        }
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let response: GetResult = self.get(name, GetOptions::new())?;
        let (name, e_tag, size) = (name.to_owned(), response.meta.e_tag.clone(), response.meta.size);
        let (body, piece) = (response.into_stream(), Bytes::new());
        Ok(Box::new(Download { bucket: self, name, e_tag, size, received: 0, body_start: 0, body, piece }))
    }

    fn size(&self, name: &str) -> io::Result<u64> {
        Ok(self.get(name, GetOptions::new())?.meta.size)
    }

    fn check_writable(&self, name: &str) -> io::Result<()> {
        let mut upload = self.wait(self.store.put_multipart(&self.path(name)?))?;
        // A backup needs no permission to abort, and an upload without parts takes no space.
        let _ = self.wait(upload.abort());
        Ok(())
    }

    /// A multipart upload can't be conditional in this library, so the caller checks that the name is new.
    fn save(&self, name: &str, pieces: Pieces<'_>) -> io::Result<()> {
        let mut parts = parts(pieces);
        let first: Bytes = parts.next().transpose()?.unwrap_or_default();
        if first.len() < PART_BYTES {
            let path: Path = self.path(name)?;
            let put = |store: &AmazonS3| match store.put(&path, first.clone().into()) {
                request if first.len() < SMALL_BYTES => self.wait(request),
                request => self.wait_long(request),
            };
            return self.with_any_checksum(put).map(drop);
        }
        let mut upload = self.with_any_checksum(|store| self.begin(store, name, &first))?;
        drop(first);
        let sent = parts.try_for_each(|part| self.wait_long(upload.put_part(part?.into())));
        let completed = sent.and_then(|()| self.wait_long(upload.complete()).map(drop));
        completed.inspect_err(|_| _ = self.wait(upload.abort()))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match self.wait(self.store.delete(&self.path(name)?)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }
}

/// Continues after any number of breaks, as long as each connection brings data. The library does that only
/// within the retries of one request.
struct Download<'a> {
    bucket: &'a Bucket,
    name: String,
    e_tag: Option<String>,
    size: u64,
    received: u64,
    /// The offset at which `body` has begun.
    body_start: u64,
    body: BoxStream<'static, object_store::Result<Bytes>>,
    piece: Bytes,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() && self.received < self.size {
            match self.bucket.wait(async { self.body.next().await.transpose() }) {
                Ok(Some(piece)) => (self.received, self.piece) = (self.received + piece.len() as u64, piece),
                Ok(None) => break,
                Err(_) if self.received > self.body_start => {
                    let range = Some(GetRange::Offset(self.received));
                    let options = GetOptions::new().with_range(range).with_if_match(self.e_tag.clone());
                    self.body = self.bucket.get(&self.name, options)?.into_stream();
                    self.body_start = self.received;
                }
                Err(error) => return Err(error),
            }
        }
        let count: usize = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// Every error of the library passes through here, and loses its source, which could print a secret.
fn failure(error: object_store::Error) -> io::Error {
    let causes = || iter::successors(Some(&error as &dyn Error), |&cause| cause.source());
    let mut text: String = error.to_string();
    // The library has no variant for most statuses.
    let kind: ErrorKind = match (&error, status_in(&text)) {
        (object_store::Error::NotFound { .. }, _) => ErrorKind::NotFound,
        (object_store::Error::PermissionDenied { .. }, _) => ErrorKind::PermissionDenied,
        (_, Some(400)) => ErrorKind::InvalidInput,
        (_, Some(408 | 429 | 500..)) => UNAVAILABLE,
        _ if causes().any(|cause| cause.is::<HttpError>()) => UNAVAILABLE,
        _ => ErrorKind::Other,
    };
    // The library omits causes such as a refused connection.
    if let Some(cause) = causes().last().map(ToString::to_string).filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    io::Error::new(kind, without_secrets(&text, variables()))
}
