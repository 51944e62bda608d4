//! Receives a backup, and asks its node afterwards for what the file does not say.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
};

use raft_actor::{GroupId, NodeId};

use super::{BACKUP_SILENCE_MAX, Operator};
use crate::{
    http::{ClientError, HttpClient, Stream},
    printable,
};

/// The body of a backup. If it breaks off, asks the node for the cause.
pub struct BackupBody {
    body: Stream,
    node: Option<HttpClient>,
}

impl BackupBody {
    /// Does the same as [`Operator::backup`].
    ///
    /// # Errors
    ///
    /// The same as that method.
    pub fn open(operator: &Operator, is_stale: bool) -> Result<BackupBody, ClientError> {
        let (http, path) = (&operator.http, format!("/raft/v1/backup?stale={is_stale}"));
        let (node, body) =
            operator.repeat(|| http.open(&path, Some("application/octet-stream"), BACKUP_SILENCE_MAX))?;
        Ok(BackupBody { body, node: http.each_node().find(|http| http.nodes() == [node.as_str()]) })
    }

    /// Returns the members that a complete stale backup of shards has skipped, if its node says so.
    pub fn skipped_members(&self) -> Option<BTreeMap<GroupId, BTreeSet<NodeId>>> {
        self.node.as_ref()?.get("/raft/v1/backup/skipped").ok()
    }
}

impl Read for BackupBody {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.body.read(buffer).map_err(|error| {
            let node: Option<&HttpClient> =
                self.node.as_ref().filter(|_| error.kind() != io::ErrorKind::TimedOut);
            let cause = node.and_then(|node| node.get("/raft/v1/backup/error").ok()?);
            cause.map_or(error, |cause: String| io::Error::other(printable(&cause)))
        })
    }
}
