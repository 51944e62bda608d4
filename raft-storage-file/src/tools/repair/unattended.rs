//! Repairs a data directory without an operator, before its node starts.

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use raft_actor::{
    internal::host::{NeedsLeader, RequiredFiles},
    node::Survey,
    storage::StorageError,
};

use super::{
    own_log,
    plan::{Directory, Plan, Step, waiting},
    put_aside, refuse, repair_with,
    snapshots::Snapshots,
};
use crate::{
    Identity,
    disk::{Disk, RealDisk},
    repair_limit,
    shared::member::Member,
    tools::{
        data_folder::DataFolder,
        inspect::{Verdict, logged_addresses},
        shared_log,
    },
};

/// Checks the data directory of a node that is about to start, and repairs any damage.
///
/// If the repair costs an entry or a vote, or if a file is missing or unreadable, it first needs a response
/// from a current leader of each affected group. It also drops a restored state that has never served, if the
/// cluster runs with other data.
#[derive(Clone, Debug)]
pub struct SelfRepair(Directory);

impl SelfRepair {
    /// Prepares the repair of a data directory.
    ///
    /// If the state is in a database, or the snapshots are elsewhere, pass the directory of the log instead.
    /// Then only damage in the log counts, because the node may start without an intact snapshot in its
    /// files.
    pub fn new(folder: impl Into<PathBuf>, node: Identity) -> SelfRepair {
        SelfRepair(Directory {
            disk: Arc::new(RealDisk),
            path: folder.into(),
            owner: node,
            is_sharded: false,
            has_database: false,
        })
    }

    /// Uses your own implementation of [`Disk`].
    pub fn with_disk(self, disk: Arc<dyn Disk>) -> SelfRepair {
        SelfRepair(Directory { disk, ..self.0 })
    }

    /// Use this for a sharded node with a [`SharedGroupStorage`](crate::SharedGroupStorage). That node starts
    /// without the data groups whose snapshots are damaged, and repairs them while it runs.
    pub fn with_shards(self) -> SelfRepair {
        SelfRepair(Directory { is_sharded: true, ..self.0 })
    }

    /// Prepares the repair of some `files` in a data directory with the usual layout. This method is public
    /// only for `raft-service`.
    #[doc(hidden)]
    pub fn of(files: RequiredFiles, data: &Path, node: Identity) -> SelfRepair {
        let log = SelfRepair::new(data.join("raft"), node);
        match files {
            RequiredFiles::Log => log,
            RequiredFiles::Store => SelfRepair(Directory { has_database: true, ..log.0 }),
            RequiredFiles::LogAndSnapshots => SelfRepair::new(data, node),
            RequiredFiles::Shards => SelfRepair::new(data, node).with_shards(),
        }
    }

    /// Returns the description of the repair, if there was one, for `Admin::report_startup_repairs` of
    /// `raft-actor-admin`. Blocks while it reads and writes the files.
    ///
    /// If the last repair is less than a day old, or if the repair is unsafe, this method logs
    /// the reason, and the start fails as it would without the call.
    ///
    /// # Errors
    ///
    /// [`StorageError::Waiting`] if no leader has responded within a few seconds, or if the repair needs
    /// space, or a file that is missing or unreadable. Don't open the storage, and try again later.
    pub async fn run(&self, survey: &Survey) -> Result<Option<String>, StorageError> {
        match SelfRepair(self.0.with_needed_snapshots()).repair_with_leaders(survey).await {
            Err(error) if !matches!(error, StorageError::Waiting(_)) => {
                self.give_up(&error);
                Ok(None)
            }
            result => result,
        }
    }

    /// Waits for a leader that can replace the database next to this log. This method is public only for
    /// `raft-service`.
    #[doc(hidden)]
    pub async fn await_leader(&self, survey: &Survey, state: NeedsLeader) -> Result<(), StorageError> {
        let NeedsLeader { problem, contents } = state;
        let no_log = || waiting(&format!("{problem}, and {} has no log", self.0.path.display()));
        let replica = self.0.replica(&self.0.path, contents).ok_or_else(no_log)?;
        self.with_stored_members(survey).await_leaders(&[replica], &problem).await
    }

    async fn repair_with_leaders(&self, survey: &Survey) -> Result<Option<String>, StorageError> {
        let Some(plan) = self.0.plan()? else { return Ok(None) };
        if let Some(first) = plan.replicas.first() {
            let survey = self.with_stored_members(survey);
            match plan.step {
                Step::DropBackup { genesis, .. } if survey.is_superseded(first.group, genesis).await => {}
                Step::DropBackup { .. } => return Ok(None),
                _ => survey.await_leaders(&plan.replicas, &plan.problem).await?,
            }
            // A volume may have been mounted in the meantime.
            let Some(current) = self.0.plan()? else { return Ok(None) };
            if current != plan {
                return Err(waiting("two checks of the data directory had different results"));
            }
        }
        let problem = plan.problem.clone();
        match self.carry_out(plan, survey.unix_time()) {
            Err(error) if lacks_space(&error) => {
                repair_limit::cancel(&*self.0.disk, &self.0.path);
                Err(StorageError::Waiting(format!("{problem}, and the repair waits for free space: {error}")))
            }
            result => result.map(Some),
        }
    }

    /// The settings may name no member that still exists.
    fn with_stored_members(&self, survey: &Survey) -> Survey {
        let Directory { disk, path, .. } = &self.0;
        let logs = DataFolder::find(&**disk, path).unwrap_or_default().logs;
        logs.iter().fold(survey.clone(), |survey, log| {
            let snapshots = self.0.snapshots(log).into_iter();
            let of_snapshots = BTreeMap::from_iter(snapshots.flat_map(|(_, it)| it.membership.addresses()));
            survey.with_members(of_snapshots).with_members(logged_addresses(disk, log))
        })
    }

    fn carry_out(&self, Plan { problem, step, .. }: Plan, now: Duration) -> Result<String, StorageError> {
        let Directory { disk, path, owner, .. } = &self.0;
        // An unused backup says nothing about the health of the disk.
        if !matches!(step, Step::DropBackup { .. }) {
            repair_limit::record(&**disk, path, None, now).or_else(|error| {
                if lacks_space(&error) { Err(error) } else { refuse(format!("{problem}: {error}")) }
            })?;
        }
        let (has_loss, put_aside) = match step {
            Step::Repair => {
                repair_with(disk, path, true, true).map(|it| (!it.losses.is_empty(), it.put_aside))?
            }
            Step::Empty { log } => (true, empty_log(disk, &log, Vec::new())?),
            Step::DropBackup { log, snapshot, .. } => (true, empty_log(disk, &log, vec![snapshot])?),
        };
        let rest = if has_loss { "the leader sends what is lost" } else { "nothing is lost" };
        let node = owner.node_id;
        tracing::warn!(%node, ?put_aside, "self-repair: repaired the files, because {problem}; {rest}");
        Ok(format!("repairs its files at startup, because {problem}; {rest}"))
    }

    fn give_up(&self, error: &StorageError) {
        tracing::error!(node = %self.0.owner.node_id, "self-repair: this node needs an operator: {error}");
    }
}

fn lacks_space(error: &StorageError) -> bool {
    let kinds = [ErrorKind::StorageFull, ErrorKind::QuotaExceeded];
    matches!(error, StorageError::Io { source, .. } if kinds.contains(&source.kind()))
}

/// Empties and fences a compacted log, and then puts its snapshots aside. Returns the renamed files.
fn empty_log(
    disk: &Arc<dyn Disk>,
    log: &Path,
    snapshots: Vec<PathBuf>,
) -> Result<Vec<PathBuf>, StorageError> {
    let Some(member) = Member::read(&**disk, log)? else {
        return Ok(
            own_log::repair(disk, (log, log), &Snapshots::unusable(snapshots), &Verdict::Valid)?.put_aside
        );
    };
    let mut shared = shared_log::open_around(disk, &member, true)?;
    shared.empty_group(&member)?;
    shared.store.close()?;
    snapshots.iter().map(|file| put_aside(&**disk, file)).collect()
}
