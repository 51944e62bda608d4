//! Keeps a drill apart from production. A file in the data directory records that its data is that of a
//! drill.

use std::{fs, io, path::PathBuf};

use raft_actor::{
    backup::BackupReader,
    internal::{Problem, ProblemKind},
    types::NodeId,
};

use super::{
    Settings, Values,
    check::{has_log, has_snapshot},
    is_development,
};
use crate::backups::fetch::{read_header, verify};

impl Settings {
    /// A program can keep its log in the data directory itself, and a log ignores only hidden files.
    fn drill_marker(&self) -> PathBuf {
        self.data.join(".drill")
    }

    /// The content of the marker. `rm -r DIRECTORY/*` leaves that file, so it must not vouch for other data.
    fn drill_identity(&self) -> String {
        let members = self.members.iter().map(|(node, address)| format!(" {node}={address}"));
        format!("cluster {}{}\n", self.cluster_id, String::from_iter(members))
    }

    /// Continues the drill in the data directory, and refuses one that could reach another cluster.
    pub(super) fn read_drill(&mut self, values: &mut Values) {
        let marker = self.drill_marker();
        let (data, file, recorded) =
            (self.data.display(), marker.display(), fs::read_to_string(&marker).ok());
        let has_data = (self.raft.drill || marker.exists()) && has_log(&self.data);
        if has_data && !self.raft.drill && values.has_drill {
            values.report(format!(
                "drill: the setting is false, but {file} says that the data is that of a drill; to make it \
                 production, delete that file, and otherwise remove the setting"
            ));
        }
        self.raft.drill |= has_data;
        self.raft = self.raft.clone().isolating_drill();
        match recorded.as_deref() {
            // An operator has created the file.
            Some("") => {}
            Some(identity) if has_data && identity != self.drill_identity() => values.report(format!(
                "drill: {file} records a drill with another `cluster_id` or other `members`; use its \
                 settings, or a new directory; if that drill has changed, empty the file, and if it has \
                 ended, delete it"
            )),
            None if has_data && !self.restores_alone() => values.report(format!(
                "drill: {data} already has data, so this node would connect to the members of that cluster; \
                 restore a backup into an empty directory; if release 0.1.4 has run a drill here, create the \
                 empty file {file}"
            )),
            _ if !self.raft.drill || !self.join || has_data => {}
            _ if values.is_join_auto && self.may_list_production() => values.report(
                "drill: `members` may name nodes of production; pass a backup in `restore`, a new \
                 `cluster_id`, and only the drill's nodes in `members`",
            ),
            _ if !values.is_join_auto => values.report(format!(
                "drill: with `join`, this node could become a member of production; pass --join=false, a new \
                 `cluster_id`, and only the drill's nodes in `members`; to add a node to a running drill, \
                 create the empty file {file}"
            )),
            _ => {}
        }
    }

    /// A node that has data needs no backup, but a drill must prove that its backup can be read.
    pub(super) fn drill_alarm(&self) -> Option<Problem> {
        let error: String =
            verify(self.restore.as_ref().filter(|_| self.raft.drill && !self.witness)?).err()?;
        Some(ProblemKind::DrillNotRestored.with(format!(
            "This drill serves the data of an earlier start, and {error}. Check the backup, and repeat the \
             drill in an empty directory."
        )))
    }

    /// Returns whether this node has peers, and no backup shows that they differ from those of its cluster.
    fn may_list_production(&self) -> bool {
        let peers = Vec::from_iter(self.members.iter().filter(|(node, _)| **node != self.node_id));
        if peers.is_empty() || is_development() {
            return false;
        }
        // The start reports a backup that it can't read.
        self.restore.as_ref().is_none_or(|backup| {
            read_header(backup).is_ok_and(|(header, _)| {
                let is_original = |(node, address): &(&NodeId, &String)| {
                    header.snapshot.membership.address(**node) == Some(address)
                };
                header.cluster_id == self.cluster_id && peers.iter().any(is_original)
            })
        })
    }

    /// Recognizes the command with which release 0.1.4 has begun a drill. It has left no marker.
    fn restores_alone(&self) -> bool {
        let backup = self.restore.as_ref().and_then(|file| BackupReader::open(file).ok());
        !self.join
            && self.members.len() == 1
            && backup.is_some_and(|it| it.header().cluster_id != self.cluster_id)
    }

    /// Called before the node stores data.
    pub(super) fn record_drill(&self) -> Result<(), String> {
        let (marker, identity) = (self.drill_marker(), self.drill_identity());
        let create = || -> io::Result<()> {
            fs::create_dir_all(&self.data)?;
            fs::write(&marker, &identity)?;
            [&marker, &self.data].into_iter().try_for_each(|path| fs::File::open(path)?.sync_all())
        };
        let recorded = match (self.raft.drill, fs::read_to_string(&marker).ok()) {
            (true, known) if known.as_ref() != Some(&identity) => create(),
            // The program has changed the settings after it has read them.
            (false, Some(_)) if has_snapshot(&self.data) => {
                return Err(format!(
                    "this data is that of a drill; set `drill`, or delete {}",
                    marker.display()
                ));
            }
            (false, Some(_)) => fs::remove_file(&marker),
            _ => Ok(()),
        };
        recorded.map_err(|error| format!("cannot change {}: {error}", marker.display()))
    }
}
