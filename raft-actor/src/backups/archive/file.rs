//! The format of an archive file.
//!
//! It is the container of a backup, marked as without state, so that no restore accepts it. The header
//! describes the last entry. The content is a version byte, the length of the [`Head`] in four bytes, the
//! head, and the entries, all in Postcard.

use std::io::{self, ErrorKind, Read};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    name::{FileName, Writer},
    timeline::Mark,
};
use crate::{
    codec::{
        backup_file::{BackupReader, Header, write_file},
        digest::build_id,
    },
    model::{
        entry::{Entry, Payload, SnapshotMeta},
        executed::{Executed, Work},
        membership::Membership,
        receipt::read_receipt,
        types::{ClusterTime, LogId, LogIndex},
    },
    node::archive::AppliedEntries,
};

const FORMAT: u8 = 1;

/// A file without entries has this version, and is otherwise the same.
const FORMAT_OF_MARKS: u8 = 2;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The entry before the first one.
    pub(super) previous: LogId,
    /// The last entry with a command, or 0.
    pub(crate) last_command: LogIndex,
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
            postcard::to_extend(entry, &mut self.entries).map_err(io::Error::other)?;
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

    /// `seconds` is the date in the name, and `id` a random number.
    pub(super) fn finish(
        self,
        writer: Writer,
        marks: Vec<Mark>,
        (seconds, id): (u64, u64),
    ) -> io::Result<(FileName, Bytes)> {
        let format: u8 = if self.entries.is_empty() { FORMAT_OF_MARKS } else { FORMAT };
        let (first, last) = (self.head.previous.index.next(), self.last.last.index);
        let head: Vec<u8> = postcard::to_vec(&Head { marks, ..self.head }).map_err(io::Error::other)?;
        let snapshot = SnapshotMeta { id, ..self.last };
        let header = Header { cluster_id: writer.cluster, node_id: writer.node, snapshot };
        let mut file: Vec<u8> = Vec::with_capacity(self.entries.len() + head.len() + (16 << 10));
        let content = move |out: &mut dyn io::Write| {
            let parts = [&[format][..], &(head.len() as u32).to_le_bytes(), &head, &self.entries];
            parts.iter().try_for_each(|part| out.write_all(part))
        };
        write_file(&header, &mut file, Box::new(content))?;
        Ok((FileName { first, last, seconds, writer }, file.into()))
    }
}

/// A file whose head has been read.
struct Opened<'a> {
    head: Head,
    reader: BackupReader<&'a mut dyn Read>,
}

impl<'a> Opened<'a> {
    fn new(name: FileName, source: &'a mut dyn Read) -> io::Result<Opened<'a>> {
        let mut reader = BackupReader::new(source)?;
        let (mut start, mut head) = (Vec::new(), Vec::new());
        reader.by_ref().take(5).read_to_end(&mut start)?;
        let [format, length @ ..]: [u8; 5] = start.try_into().map_err(|_| invalid("it has no head"))?;
        if ![FORMAT, FORMAT_OF_MARKS].contains(&format) {
            let problem: String = format!("it has format {format}; use a newer release");
            return Err(io::Error::new(ErrorKind::Unsupported, problem));
        }
        reader.by_ref().take(u32::from_le_bytes(length).into()).read_to_end(&mut head)?;
        let head: Head = crate::model::postcard_values::take(&head).map_err(invalid)?.0;
        let SnapshotMeta { last, membership, .. } = &reader.header().snapshot;
        let content = (head.previous.index.next(), last.index, membership.genesis());
        match content == (name.first, name.last, name.writer.genesis) {
            true => Ok(Opened { head, reader }),
            false => Err(invalid("its content does not match its name")),
        }
    }
}

/// Also returns the id and the time of the last entry.
pub(crate) fn read_head(name: FileName, source: &mut dyn Read) -> io::Result<(Head, (LogId, ClusterTime))> {
    let Opened { head, reader } = Opened::new(name, source)?;
    Ok((head, (reader.header().snapshot.last, reader.header().snapshot.time)))
}

pub(super) fn verify(name: FileName, source: &mut dyn Read) -> io::Result<()> {
    Opened::new(name, source)?.reader.verify().map(drop)
}

/// Also returns the entry before them. Fails unless the whole file is intact.
pub(super) fn read_entries(name: FileName, source: &mut dyn Read) -> io::Result<(LogId, Vec<Entry>)> {
    let Opened { head, mut reader } = Opened::new(name, source)?;
    let (mut bytes, mut entries) = (Vec::new(), Vec::<Entry>::new());
    reader.read_to_end(&mut bytes)?;
    let mut rest: &[u8] = &bytes;
    while !rest.is_empty() {
        let entry: Entry;
        (entry, rest) = crate::model::postcard_values::take(rest).map_err(invalid)?;
        entries.push(entry);
    }
    match entries.iter().map(|entry| entry.id.index.0).eq(name.first.0..=name.last.0) {
        true => Ok((head.previous, entries)),
        false => Err(invalid("its entries are not consecutive")),
    }
}

/// A receipt changes no state, and a tick comes from no client.
pub(super) fn is_command(entry: &Entry) -> bool {
    matches!(entry.payload, Payload::Command(_))
        && read_receipt(entry).is_none()
        && Executed::of(entry).is_none_or(|it| it.work == Work::Request)
}

fn invalid(problem: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem)
}
