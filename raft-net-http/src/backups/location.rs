//! The syntax of `backup_to`: a directory, or a URL such as `s3://bucket/prefix`.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use raft_actor_protocol::parse_bool;

use super::{directory::Directory, folder::Folder};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    /// `path` has no slash at either end, and may be empty.
    Bucket {
        bucket: String,
        path: String,
    },
}

impl Location {
    /// Also true for `s3:/bucket`, which would otherwise become a directory on the node's own disk.
    pub(crate) fn is_url(text: &str) -> bool {
        text.split_once(':').is_some_and(|(scheme, rest)| {
            let is_scheme: bool = scheme.chars().all(|it| it.is_ascii_alphanumeric() || it == '+');
            scheme.eq_ignore_ascii_case("s3") || (is_scheme && rest.starts_with("//"))
        })
    }

    /// Whether the text says that there is no location.
    pub(crate) fn is_off(text: &str) -> bool {
        parse_bool(text) == Ok(false)
            || ["none", "null", "nil", "disable", "disabled", "never"]
                .iter()
                .any(|word| text.eq_ignore_ascii_case(word))
    }

    /// Whether a URL has a part that can hold credentials.
    pub(crate) fn may_have_secret(url: &str) -> bool {
        url.contains(['@', '?', '#'])
    }

    /// An error never repeats the URL, because it may contain a secret.
    pub(crate) fn parse(text: &str) -> Result<Location, &'static str> {
        if !Location::is_url(text) {
            return check_directory(text).map(|()| Location::Directory(Path::new(text).to_owned()));
        }
        if Location::may_have_secret(text) {
            return Err("the URL must not contain `@`, `?` or `#`; pass credentials in the environment \
                        variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        }
        let rest: &str = text.strip_prefix("s3://").or(text.strip_prefix("S3://")).ok_or(
            "the URL must begin with s3://; write a directory as a plain path, and the address of an \
             S3-compatible server into the environment variable AWS_ENDPOINT_URL",
        )?;
        let rest: &str = rest.strip_suffix('/').unwrap_or(rest);
        let is_plain = |part: &str, is_special: fn(char) -> bool| {
            !["", ".", ".."].contains(&part)
                && part.trim() == part
                && part.chars().all(|it| it.is_ascii_alphanumeric() || "-_.=".contains(it) || is_special(it))
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_in_path = |it: char| it.is_alphanumeric() || "+ ".contains(it);
        if !is_plain(bucket, |_| false) || !rest.split('/').all(|part| is_plain(part, is_in_path)) {
            return Err("the URL must have the form s3://bucket/path, with only letters, digits and `-_.=` \
                        between the slashes, and in the path also `+` and inner spaces");
        }
        if !cfg!(feature = "s3") {
            return Err(LACKS_FEATURE);
        }
        Ok(Location::Bucket { bucket: bucket.to_owned(), path: path.to_owned() })
    }

    /// Contacts no server yet. Don't use the result in async code.
    pub(crate) fn open(&self) -> io::Result<Box<dyn Folder + Send + Sync>> {
        match self {
            Location::Directory(path) => Ok(Box::new(Directory::new(path, ""))),
            #[cfg(feature = "s3")]
            Location::Bucket { bucket, path } => Ok(Box::new(super::bucket::Bucket::new(bucket, path)?)),
            #[cfg(not(feature = "s3"))]
            Location::Bucket { .. } => Err(io::Error::other(LACKS_FEATURE)),
        }
    }
}

/// Refuses what was meant as something else. A node would create such a directory on its own disk.
fn check_directory(text: &str) -> Result<(), &'static str> {
    let first: &str = text.split('/').next().unwrap_or_default();
    let is_placeholder = |name: &str| {
        [('%', '%'), ('<', '>')].iter().any(|(start, end)| name.starts_with(*start) && name.ends_with(*end))
    };
    let has_comment: bool = text.split_whitespace().skip(1).any(|word| {
        word.strip_prefix('#').is_some_and(|rest| !rest.starts_with(|it: char| it.is_ascii_digit()))
    });
    if text.starts_with(['“', '”', '„', '‘', '«']) || has_comment {
        Err("the value must have neither a comment nor typographic quotes")
    } else if first.contains([':', '\\']) || text.to_ascii_lowercase().starts_with("s3//") {
        Err("the value is neither a directory of this machine nor s3://bucket/path; mount a share, and name \
             its mount point; if you mean a directory with this name, write ./ before it")
    } else if [",/", ";/", ":/", " /"].iter().any(|separator| text.contains(separator)) {
        Err("the value must be one directory or one URL")
    } else if text.contains("{{")
        || ["undefined", "[]", "{}"].contains(&text)
        || text.split('/').any(is_placeholder)
    {
        Err("the value contains a placeholder of a template; write the full path")
    } else if parse_bool(text).is_ok() || Location::is_off(text) {
        Err("the value must be a directory or a URL; for a directory with this name, write ./ before it")
    } else {
        Ok(())
    }
}

const LACKS_FEATURE: &str =
    "this build has no object storage; enable the Cargo feature `s3` of raft-service or raft-net-http";

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(f),
            Location::Bucket { bucket, path } if path.is_empty() => write!(f, "s3://{bucket}"),
            Location::Bucket { bucket, path } => write!(f, "s3://{bucket}/{path}"),
        }
    }
}
