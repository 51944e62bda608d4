//! The format of an archive file.
//!
//! It is the container of a backup, marked as without state, so that no restore accepts it. The header
//! describes the last entry. The content is a version byte, the length of the [`Head`] in four bytes, the
//! head, and the entries, all in Postcard.

use std::{
    hash::{BuildHasher, RandomState},
    io::{self, ErrorKind, Read},
};

use bytes::Bytes;
use raft_actor::{
    backup::{BackupReader, Header},
    entry::{Entry, Payload, SnapshotMeta},
    internal::{AppliedEntries, build_id, offline::write_backup, read_receipt},
    membership::Membership,
    types::{LogId, LogIndex},
};
use serde::{Deserialize, Serialize};

use super::{
    name::{FileName, Writer},
    timeline::Mark,
};
use crate::backups::destination::Destination;

const FORMAT: u8 = 1;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Head {
    /// The entry before the first one.
    pub(super) previous: LogId,
    /// The last entry with a command, or 0.
    pub(super) last_command: LogIndex,
    pub(super) build: String,
    pub(super) marks: Vec<Mark>,
    /// A decision to skip a command follows that command, so its own entry can be in a later file.
    pub(super) skips: Vec<Membership>,
}

/// The entries for the next file.
pub(super) struct Batch {
    head: Head,
    pub(super) last: SnapshotMeta,
    pub(super) entries: Vec<u8>,
}

impl Batch {
    pub(super) fn after(previous: LogId) -> Batch {
        let head = Head { previous, build: build_id(), ..Head::default() };
        let last = SnapshotMeta { last: previous, without_state: true, ..SnapshotMeta::default() };
        Batch { head, last, entries: Vec::new() }
    }

    pub(super) fn add(&mut self, read: AppliedEntries) -> io::Result<()> {
        for entry in read.entries.iter() {
            postcard::to_io(entry, &mut self.entries).map_err(io::Error::other)?;
            (self.last.last, self.last.time) = (entry.id, entry.time);
            if is_command(entry) {
                self.head.last_command = entry.id.index;
            }
        }
        *self.last.membership = read.members;
        for skip in read.skips {
            if !self.head.skips.contains(&skip) {
                self.head.skips.push(skip);
            }
        }
        Ok(())
    }

    pub(super) fn ends_with_command(&self) -> bool {
        self.head.last_command == self.last.last.index
    }

    /// `now_ms` dates a file without marks.
    pub(super) fn finish(
        self,
        writer: Writer,
        marks: Vec<Mark>,
        now_ms: u64,
    ) -> io::Result<(FileName, Bytes)> {
        let seconds: u64 = marks.iter().map(|mark| mark.to_ms).max().unwrap_or(now_ms) / 1000;
        let (first, last) = (self.head.previous.index.next(), self.last.last.index);
        let head: Vec<u8> = postcard::to_allocvec(&Head { marks, ..self.head }).map_err(io::Error::other)?;
        let snapshot = SnapshotMeta { id: RandomState::new().hash_one(()), ..self.last };
        let header = Header { cluster_id: writer.cluster, node_id: writer.node, snapshot };
        let mut file: Vec<u8> = Vec::with_capacity(self.entries.len() + head.len() + (16 << 10));
        let content = move |out: &mut dyn io::Write| {
            let parts = [&[FORMAT][..], &(head.len() as u32).to_le_bytes(), &head, &self.entries];
            parts.iter().try_for_each(|part| out.write_all(part))
        };
        write_backup(&header, &mut file, Box::new(content))?;
        Ok((FileName { first, last, seconds, writer }, file.into()))
    }
}

/// A file whose head has been read.
pub(super) struct Opened<'a> {
    pub(super) head: Head,
    reader: BackupReader<Box<dyn Read + 'a>>,
}

impl<'a> Opened<'a> {
    pub(super) fn new(archive: &'a dyn Destination, name: &FileName) -> io::Result<Opened<'a>> {
        let mut reader = BackupReader::new(archive.open(&name.to_string())?)?;
        let (mut start, mut head) = ([0; 5], Vec::new());
        reader.read_exact(&mut start)?;
        let [format, length @ ..] = start;
        if format != FORMAT {
            return Err(io::Error::other(format!("it has format {format}; use a newer release")));
        }
        reader.by_ref().take(u32::from_le_bytes(length).into()).read_to_end(&mut head)?;
        let opened = Opened { head: postcard::from_bytes(&head).map_err(invalid)?, reader };
        let SnapshotMeta { last, membership, .. } = opened.last();
        let content = (opened.head.previous.index.next(), last.index, membership.genesis());
        match content == (name.first, name.last, name.writer.genesis) {
            true => Ok(opened),
            false => Err(invalid("its content does not match its name")),
        }
    }

    /// Describes the last entry. The membership can be a later one.
    pub(super) fn last(&self) -> &SnapshotMeta {
        &self.reader.header().snapshot
    }

    pub(super) fn verify(self) -> io::Result<()> {
        self.reader.verify().map(drop)
    }

    /// Fails unless the whole file is intact.
    pub(super) fn entries(mut self) -> io::Result<Vec<Entry>> {
        let (mut bytes, mut entries) = (Vec::new(), Vec::<Entry>::new());
        self.reader.read_to_end(&mut bytes)?;
        let mut rest: &[u8] = &bytes;
        while !rest.is_empty() {
            let entry: Entry;
            (entry, rest) = postcard::take_from_bytes(rest).map_err(invalid)?;
            entries.push(entry);
        }
        let expected = self.head.previous.index.0 + 1..=self.last().last.index.0;
        match entries.iter().map(|entry| entry.id.index.0).eq(expected) {
            true => Ok(entries),
            false => Err(invalid("its entries are not consecutive")),
        }
    }
}

/// A receipt changes no state.
pub(super) fn is_command(entry: &Entry) -> bool {
    matches!(entry.payload, Payload::Command(_)) && read_receipt(entry).is_none()
}

fn invalid(problem: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem)
}
