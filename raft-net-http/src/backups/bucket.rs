//! Backups in an S3 bucket. Only this file knows the crate `object_store`.

use std::{
    env,
    io::{self, ErrorKind, Read},
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream::BoxStream};
use object_store::{
    ClientConfigKey, ClientOptions, MultipartUpload, ObjectStoreExt, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey},
    list::{PaginatedListOptions, PaginatedListStore},
    path::Path,
};
use tokio::runtime::{Builder, Runtime};

use super::{
    destination::{Destination, Pieces},
    name::PREFIX,
    secrets::without_secrets,
};

/// The size of every part but the last, and so the memory that an upload needs. S3 allows 10,000 parts.
const PART_BYTES: usize = 16 << 20;

/// The timeout for a response, including the upload of a part, and for each piece of a download.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Retries of one request. The schedule repeats the whole backup.
const RETRIES_MAX: usize = 3;

pub(super) struct Bucket {
    store: AmazonS3,
    /// Empty, or ends with a slash.
    prefix: String,
    runtime: Runtime,
}

impl Bucket {
    /// Takes the credentials, the region and the endpoint from the variables `AWS_*`.
    pub(super) fn new(bucket: &str, path: &str) -> io::Result<Bucket> {
        let options = ClientOptions::new().with_timeout_disabled().with_read_timeout(TIMEOUT);
        let mut builder = AmazonS3Builder::new()
            .with_client_options(options)
            .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() })
            // Every S3-compatible server deletes single objects.
            .with_disable_bulk_delete(true);
        for (name, value) in variables() {
            let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() else { continue };
            // The library would panic.
            if value.contains(char::is_control) {
                return Err(io::Error::other(format!("{name} contains a line break or a control character")));
            }
            builder = builder.with_config(key, value);
        }
        check_endpoint(&builder).map_err(io::Error::other)?;
        Ok(Bucket {
            store: builder.with_bucket_name(bucket).build().map_err(failure)?,
            prefix: if path.is_empty() { String::new() } else { format!("{path}/") },
            runtime: Builder::new_current_thread().enable_all().build()?,
        })
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}{name}", self.prefix))
    }

    fn wait<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        self.runtime.block_on(request).map_err(failure)
    }

    fn upload(&self, upload: &mut dyn MultipartUpload, pieces: Pieces<'_>) -> io::Result<()> {
        let mut part: Vec<u8> = Vec::new();
        for piece in pieces {
            part.extend_from_slice(&piece?);
            // Some servers require parts of the same size.
            while part.len() > PART_BYTES {
                let rest: Vec<u8> = part.split_off(PART_BYTES);
                self.wait(upload.put_part(std::mem::replace(&mut part, rest).into()))?;
            }
        }
        self.wait(upload.put_part(part.into()))?;
        self.wait(upload.complete()).map(drop)
    }
}

impl Destination for Bucket {
    fn list(&self) -> io::Result<Vec<String>> {
        let (prefix, mut names, mut page_token) = (format!("{}{PREFIX}", self.prefix), Vec::new(), None);
        loop {
            let options =
                PaginatedListOptions { delimiter: Some("/".into()), page_token, ..Default::default() };
            let page = self.wait(self.store.list_paginated(Some(&prefix), options))?;
            let paths = page.result.objects.iter().map(|object| object.location.as_ref());
            names.extend(paths.filter_map(|path: &str| Some(path.strip_prefix(&self.prefix)?.to_owned())));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(names);
            }
        }
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let body = self.wait(self.store.get(&self.path(name)))?.into_stream();
        Ok(Box::new(Download { bucket: self, body, piece: Bytes::new() }))
    }

    fn check_writable(&self, name: &str) -> io::Result<()> {
        let mut upload = self.wait(self.store.put_multipart(&self.path(name)))?;
        // A backup needs no permission to abort, and an upload without parts takes no space.
        let _ = self.wait(upload.abort());
        Ok(())
    }

    /// A multipart upload can't be conditional in this library, so the caller checks that the name is new.
    fn save(&self, name: &str, pieces: Pieces<'_>) -> io::Result<()> {
        let mut upload = self.wait(self.store.put_multipart(&self.path(name)))?;
        self.upload(&mut *upload, pieces).inspect_err(|_| _ = self.wait(upload.abort()))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match self.wait(self.store.delete(&self.path(name))) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }
}

struct Download<'a> {
    bucket: &'a Bucket,
    body: BoxStream<'static, object_store::Result<Bytes>>,
    piece: Bytes,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.bucket.runtime.block_on(self.body.next()) {
                Some(piece) => self.piece = piece.map_err(failure)?,
                None => return Ok(0),
            }
        }
        let count: usize = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// An empty variable counts as not set, as in the settings.
fn variables() -> impl Iterator<Item = (String, String)> {
    let all =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    all.filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
}

fn check_endpoint(builder: &AmazonS3Builder) -> Result<(), &'static str> {
    let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    let Some(endpoint) = keys.iter().find_map(|key| builder.get_config_value(key)) else { return Ok(()) };
    let allows_http = builder.get_config_value(&AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp));
    let sources = [
        AmazonS3ConfigKey::AccessKeyId,
        AmazonS3ConfigKey::WebIdentityTokenFile,
        AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
        AmazonS3ConfigKey::ContainerCredentialsFullUri,
        AmazonS3ConfigKey::MetadataEndpoint,
    ];
    let has_credentials: bool = sources.iter().any(|key| builder.get_config_value(key).is_some());
    match endpoint.split_once("://") {
        _ if endpoint.contains(['@', '?', '#']) => Err("the endpoint in AWS_ENDPOINT_URL must not contain \
             `@`, `?` or `#`; pass credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
        Some(("http", _)) if allows_http.is_none_or(|it| it == "false") => {
            Err("the endpoint in AWS_ENDPOINT_URL has no TLS; use https://, or set AWS_ALLOW_HTTP=true")
        }
        // The library would send the credentials of this machine's role to that server.
        Some(("http" | "https", _)) if !has_credentials => {
            Err("AWS_ENDPOINT_URL is set without credentials; \
             set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_METADATA_ENDPOINT for the role of this \
             machine")
        }
        Some(("http" | "https", _)) => Ok(()),
        _ => Err("the endpoint in AWS_ENDPOINT_URL must begin with https:// or http://"),
    }
}

/// Every error of the library passes through here, and loses its source, which could print a secret.
fn failure(error: object_store::Error) -> io::Error {
    let kind: ErrorKind = match &error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        object_store::Error::PermissionDenied { .. } => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    };
    let (mut text, mut cause): (String, &dyn std::error::Error) = (error.to_string(), &error);
    while let Some(source) = cause.source() {
        cause = source;
    }
    // The library omits causes such as a refused connection.
    if !text.contains(&cause.to_string()) {
        text = format!("{text}: {cause}");
    }
    io::Error::new(kind, without_secrets(&text, variables()))
}
