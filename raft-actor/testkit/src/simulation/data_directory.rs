//! A simulated disk as the data directory of a host.

use std::sync::Arc;

use async_trait::async_trait;

use super::{
    sharded::MonitoredGroups,
    storage::{Disk, NodeContext, Startup},
};
use raft_actor::{
    NodeId, StartError,
    internal::host::{DataDirectory, HostError, NeedsLeader, RequiredFiles},
    node::Survey,
    runtime::SharedRuntime,
    storage::{GroupStorage, StorageError, Storages},
};

pub(crate) struct SimulatedDirectory {
    disk: Arc<dyn Disk>,
    node: NodeId,
    runtime: SharedRuntime,
    files: RequiredFiles,
    /// Set if the storages report to a monitor.
    context: Option<NodeContext>,
}

impl SimulatedDirectory {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        node: NodeId,
        runtime: SharedRuntime,
        files: RequiredFiles,
    ) -> Self {
        SimulatedDirectory { disk, node, runtime, files, context: None }
    }

    pub(super) fn monitored(disk: Arc<dyn Disk>, context: NodeContext, files: RequiredFiles) -> Self {
        let directory = SimulatedDirectory::new(disk, context.node, context.runtime.clone(), files);
        SimulatedDirectory { context: Some(context), ..directory }
    }

    fn startup(&self, survey: &Survey) -> Startup {
        Startup { node: self.node, survey: survey.clone(), files: self.files }
    }
}

#[async_trait]
impl DataDirectory for SimulatedDirectory {
    /// A simulated disk has only the files of its host, and they check their owner when they open.
    fn check(&self) -> Result<(), HostError> {
        Ok(())
    }

    async fn repair(&mut self, survey: &Survey) -> Result<Option<String>, StorageError> {
        self.disk.self_repair(self.startup(survey)).await
    }

    async fn await_leader(&mut self, survey: &Survey, state: NeedsLeader) -> Result<(), StorageError> {
        self.disk.await_leader(self.startup(survey), state).await
    }

    fn open(&mut self) -> Result<Storages, HostError> {
        let storages = self.disk.open(self.node, &self.runtime)?;
        Ok(match &self.context {
            Some(context) => context.watch(storages),
            None => storages,
        })
    }

    fn open_groups(&mut self) -> Result<Arc<dyn GroupStorage>, HostError> {
        let storage = self.disk.open_groups(self.node, &self.runtime).expect("the disk can hold groups");
        Ok(match &self.context {
            Some(context) => Arc::new(MonitoredGroups(storage, context.clone())),
            None => storage,
        })
    }
}

/// Gives the error of a simulated host its type again.
pub(crate) fn start_error(error: HostError) -> StartError {
    match error.downcast::<StorageError>() {
        Ok(error) => StartError::Storage(*error),
        Err(error) => error.downcast().map_or_else(StartError::Load, |error| *error),
    }
}
