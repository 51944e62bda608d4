//! Reads the parts of a backup, and writes a new one.

use std::{
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use raft_actor::{
    ClusterId, ClusterTime, LogId, LogIndex, Membership, NodeId, SnapshotView, Term,
    backup::{BackupReader, CHUNK_BYTES, Header},
    entry::SnapshotMeta,
    internal::offline::{ShardHead, write_backup, write_sharded_backup},
    sessions::SessionTable,
};
use serde::{Deserialize, Serialize};

use super::{
    Result,
    files::{Input, Output, Progress, Reading},
    program::{Form, check_version},
};

/// The newest version of the format of exports.
pub(crate) const FORMAT: u32 = 5;

/// Release 0.2.0 can still import a state in memory in which no key or session has stored a conflict.
const FORMAT_WITHOUT_CONFLICTS: u32 = 4;

/// Release 0.1.6 can still import the data of a cluster that it has created.
const FORMAT_WITHOUT_ORIGIN: u32 = 3;

/// What a backup says about itself. Exports contain the names of the fields.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) format: u32,
    pub(crate) form: Form,
    pub(crate) cluster: ClusterId,
    pub(crate) term: Term,
    pub(crate) index: LogIndex,
    pub(crate) time: ClusterTime,
    pub(crate) version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shards: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<HexOrigin>,
}

impl Head {
    pub(super) fn of(cluster: ClusterId, snapshot: &SnapshotMeta, form: Form, shards: Option<u32>) -> Head {
        let (LogId { term, index }, time) = (snapshot.last, snapshot.time);
        let (version, origin) = (snapshot.membership.version(), snapshot.membership.origin().map(HexOrigin));
        let format = if origin.is_some() { FORMAT_WITHOUT_CONFLICTS } else { FORMAT_WITHOUT_ORIGIN };
        Head { format, form, cluster, term, index, time, version, shards, origin }
    }

    pub(crate) fn origin(&self) -> Option<u64> {
        self.origin.map(|it| it.0)
    }

    /// A restore takes only the version, the origin and the switch from the members, and recognizes its
    /// backup by the id.
    pub(super) fn members(&self, logs_rows: bool) -> Result<Membership> {
        let members = Membership::new([(NodeId(1), String::new())])?.with_version(self.version);
        Ok(members.with_rows(logs_rows).with_origin(self.origin()))
    }
}

/// jq would round a number of this size.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct HexOrigin(u64);

impl From<HexOrigin> for String {
    fn from(origin: HexOrigin) -> String {
        format!("{:016x}", origin.0)
    }
}

impl TryFrom<String> for HexOrigin {
    type Error = &'static str;

    fn try_from(text: String) -> Result<HexOrigin, &'static str> {
        let origin = u64::from_str_radix(&text, 16).ok().map(HexOrigin);
        origin
            .filter(|it| String::from(*it) == text)
            .ok_or("`origin` must have 16 lowercase hexadecimal digits")
    }
}

/// The beginning of the state in the snapshot of a store.
const STORE_MARK: &[u8] = b"\xC1store\xC1";

/// One state in a backup: the only one, or a shard.
pub(crate) struct Part<'a> {
    pub(crate) shard: Option<(u32, ShardHead)>,
    pub(crate) sessions: SessionTable,
    pub(crate) state: &'a mut dyn BufRead,
}

pub(crate) struct Source {
    pub(crate) head: Head,
    pub(crate) reader: BackupReader<BufReader<Reading>>,
}

impl Source {
    /// Opens a backup for a program with this form.
    pub(crate) fn open(input: &Input, form: Form, progress: Progress) -> Result<Source> {
        let reader = BackupReader::new(BufReader::with_capacity(CHUNK_BYTES, input.reader(progress)?));
        let reader = reader.map_err(|error| format!("cannot read the backup: {error}"))?;
        let (Header { cluster_id, snapshot, .. }, shards) = (reader.header(), reader.shards());
        if snapshot.without_state {
            return Err("the file contains no state; use one from `raftctl backup save`".into());
        }
        if snapshot.membership.is_first_layout() {
            return Err("the backup is from release 0.1.0; restore it, and save a new one".into());
        }
        if shards.is_some() != (form == Form::Shards) {
            if shards.is_some() { Form::Shards } else { Form::Memory }.check(form)?;
        }
        let head = Head::of(*cluster_id, snapshot, form, shards);
        Ok(Source { head, reader })
    }

    /// Visits each state. Fails if one needs a newer version than `version`, or if the file is damaged.
    pub(crate) fn read(self, version: u32, visit: &mut dyn FnMut(Part<'_>) -> Result<()>) -> Result<()> {
        let Source { head, mut reader } = self;
        if head.shards.is_none() {
            check_version(head.version, version)?;
            let (sessions, mark) = check_form(&mut reader, head.form)?;
            visit(Part {
                shard: None,
                sessions,
                state: &mut BufReader::new(mark.as_slice().chain(&mut reader)),
            })?;
        }
        while let Some(saved) = reader.next_shard()? {
            let mut read = || {
                let (head, mut state) = ShardHead::of(&saved)?;
                check_version(head.version, version)?;
                let sessions = read_sessions(&mut state)?;
                visit(Part { shard: Some((saved.shard.0, head)), sessions, state: &mut state })
            };
            // An error of standard output keeps its kind.
            read().map_err(|it| {
                if it.is::<io::Error>() { it } else { format!("shard {}: {it}", saved.shard).into() }
            })?;
        }
        Ok(reader.verify().map(drop)?)
    }
}

/// Fails unless the backup of one group has this form. Returns its sessions, and the start of its state.
pub(super) fn check_form(reader: &mut dyn Read, form: Form) -> Result<(SessionTable, Vec<u8>)> {
    let (sessions, mut mark) = (read_sessions(reader)?, Vec::new());
    reader.take(STORE_MARK.len() as u64).read_to_end(&mut mark)?;
    if mark == STORE_MARK { Form::Store } else { Form::Memory }.check(form).map(|()| (sessions, mark))
}

fn read_sessions(reader: &mut dyn Read) -> Result<SessionTable> {
    Ok(SessionTable::read_from(reader).map_err(|error| format!("cannot read the backup: {error}"))?)
}

pub(crate) fn with_sessions(sessions: SessionTable, state: SnapshotView) -> SnapshotView {
    Box::new(move |writer| sessions.write_to(writer).and_then(|()| state(writer)))
}

/// The content of a new backup, with the sessions.
pub(crate) enum Content<'a> {
    Single(SnapshotView),
    Shards(&'a mut dyn FnMut(u32) -> Result<(ShardHead, SnapshotView)>),
}

/// Writes a backup. Publishes it if `check` accepts each state that is read back from the file.
pub(crate) fn write(
    output: Output,
    head: Head,
    content: Content<'_>,
    check: &mut dyn FnMut(&mut dyn Read) -> Result<()>,
) -> Result<()> {
    write_with_members(output, head, head.members(head.form == Form::Store)?, content, check)
}

/// With the members of a cluster, the backup counts as a part of its history.
pub(super) fn write_with_members(
    mut output: Output,
    head: Head,
    members: Membership,
    content: Content<'_>,
    check: &mut dyn FnMut(&mut dyn Read) -> Result<()>,
) -> Result<()> {
    let membership = Box::new(members);
    let (id, last, time) = (fastrand::u64(1..), LogId::new(head.term, head.index), head.time);
    let snapshot = SnapshotMeta { id, last, time, membership, membership_log_id: last, ..Default::default() };
    let header = Header { cluster_id: head.cluster, node_id: NodeId(1), snapshot };
    output.write(|writer| match content {
        Content::Single(view) => Ok(write_backup(&header, writer, view)?),
        Content::Shards(next) => write_sharded_backup(&header, head.shards.unwrap_or(0), writer, next),
    })?;
    let written =
        Source::open(&output.as_input()?, head.form, Progress::new("checking the new backup", true));
    let checked = written.and_then(|it| it.read(u32::MAX, &mut |part| check(part.state)));
    checked.map_err(|error| format!("this build can't read the new backup back: {error}"))?;
    output.publish()
}

pub(crate) fn saved(path: &Path, head: Head) -> String {
    format!("saved {}: the state of cluster {} up to entry {}", path.display(), head.cluster, head.index)
}
