//! Starts a sharded service from its parts.

use std::{error::Error, num::NonZero, sync::Arc, thread};

use raft_actor::{
    ActixRuntime, Groups, SerdeMachine, Sharded, ShardedNode, runtime::SharedRuntime,
    shards::ShardedNodeBuilder, storage::GroupStorage,
};
use raft_net_http::{Settings, cannot_start, settings::SettingsError};

use super::{CustomShardedService, ShardedService, Shards};
use crate::{
    builder::{Builder, exit},
    defaults::for_service,
    initial_state::InitialState,
    kind::Setup,
    logging,
    offline::program::Program,
    parts, storage,
};

/// More groups use more cores, but their batches are smaller. Operators can add groups later.
const INITIAL_GROUPS: u32 = 4;

const SHARDS: u32 = 256;

/// A container without a CPU limit sees all cores of its host.
const THREADS_MAX: usize = 8;

impl<S: 'static> ShardedService<S>
where
    SerdeMachine<S>: Sharded,
{
    /// Starts the node of this process, like [`Service::start`](crate::Service::start). `S` implements
    /// `StateMachine`, `Queries`, [`Sharded`], `PartialEq`, `Serialize` and `Deserialize`. `Default` is an
    /// empty shard.
    ///
    /// A new cluster has 256 shards in 4 data groups. They share one log in the data directory, as
    /// `SharedGroupStorage` describes.
    ///
    /// If the node can't start, this function logs the reason and ends the process with the exit code of
    /// [`cannot_start`].
    pub async fn start() -> ShardedService<S> {
        Self::builder().start_or_exit().await
    }

    /// Returns a builder with the defaults of [`ShardedService::start`](ShardedService#method.start).
    pub fn builder() -> ShardedServiceBuilder<S> {
        Builder::of(ShardedSetup::NEW)
    }
}

impl<M: Sharded> CustomShardedService<M> {
    /// Returns a builder that runs `M` as it is, with its own encoding and snapshots. Its nodes can share a
    /// cluster with those of a program that composes a [`ShardedNode`] itself.
    pub fn custom() -> ShardedServiceBuilder<M, M> {
        Builder::of(ShardedSetup::NEW)
    }
}

/// A storage of any type, which becomes the builder of the node once the groups exist.
type WithStorage<M> = Box<dyn FnOnce(&Groups) -> ShardedNodeBuilder<M> + Send>;

/// Replaces parts of a [`ShardedService`], and starts it. Each part defaults to that of
/// [`ShardedService::start`](ShardedService#method.start).
pub type ShardedServiceBuilder<S, M = SerdeMachine<S>> = Builder<Shards<S, M>>;

pub(crate) struct ShardedSetup<M: Sharded> {
    initial_groups: u32,
    shards: u32,
    storage: Option<WithStorage<M>>,
}

impl<M: Sharded> ShardedSetup<M> {
    const NEW: ShardedSetup<M> =
        ShardedSetup { initial_groups: INITIAL_GROUPS, shards: SHARDS, storage: None };
}

impl<M: Sharded> Setup for ShardedSetup<M> {
    fn check(&self, settings: &Settings) -> Result<(), SettingsError> {
        storage::check_sharded(settings, self.storage.is_none())?;
        let Some(codec) = M::CODEC.filter(|_| self.storage.is_none()) else { return Ok(()) };
        InitialState::for_check(settings, &|| InitialState::in_memory(settings, &M::default(), &codec))
    }

    fn into_program(self) -> Program {
        Program::sharded::<M>()
    }
}

impl<S: 'static, M: Sharded> ShardedServiceBuilder<S, M> {
    /// Sets the number of data groups of a new cluster, from 1 to 1,024. An existing cluster ignores this
    /// number. Default: 4.
    pub fn initial_groups(mut self, initial_groups: u32) -> ShardedServiceBuilder<S, M> {
        self.setup.initial_groups = initial_groups;
        self
    }

    /// Sets the number of shards of a new cluster, from 1 to 4,096. An existing cluster ignores this number.
    /// Default: 256.
    pub fn shards(mut self, shards: u32) -> ShardedServiceBuilder<S, M> {
        self.setup.shards = shards;
        self
    }

    /// Sets the storage for the logs and snapshots of all groups. Default: files in the data directory.
    pub fn storage(mut self, storage: impl GroupStorage) -> ShardedServiceBuilder<S, M> {
        self.setup.storage =
            Some(Box::new(move |groups: &Groups| ShardedNode::<M>::builder(groups, storage)));
        self
    }

    /// Starts the logger and the node. The other nodes can reach it once [`ShardedService::serve`] runs.
    ///
    /// # Errors
    ///
    /// The data directory belongs to another node or kind of program, a sharded node does not support a
    /// setting, or [`ShardedNodeBuilder::start`] fails. [`cannot_start`] logs the error, and returns the exit
    /// code for it. [`into_send_sync`](crate::into_send_sync) lets it cross threads.
    pub async fn start(mut self) -> Result<ShardedService<S, M>, Box<dyn Error>> {
        let settings: Settings;
        (self, settings) = self.load_settings();
        let (uses_files, settings) = (self.setup.storage.is_none(), for_service(settings));
        logging::start();
        settings.check_peers().await?;
        let runtime: SharedRuntime = match self.parts.runtime.clone() {
            Some(runtime) => runtime,
            None => {
                let cores: usize = thread::available_parallelism().map_or(1, NonZero::get);
                Arc::new(ActixRuntime::new(cores.min(THREADS_MAX))?)
            }
        };
        let groups: Groups = match self.parts.own_transport(&settings) {
            Some(own) => settings.groups_with(own, runtime),
            None => settings.groups_with(settings.transport().with_sharding(true), runtime),
        };
        let repair = if uses_files {
            storage::repair(&settings, &self.parts, storage::Files::Shards).await?
        } else {
            None
        };
        let check = |codec| InitialState::in_memory(&settings, &M::default(), &codec);
        let initial_state = M::CODEC.filter(|_| uses_files).map(check).transpose()?;
        let builder: ShardedNodeBuilder<M> = match self.setup.storage {
            Some(with_storage) => with_storage(&groups),
            None => ShardedNode::<M>::builder(&groups, storage::group_storage(&settings, &self.parts)?),
        };
        let builder: ShardedNodeBuilder<M> = settings
            .configure_sharded(builder.initial_groups(self.setup.initial_groups).shards(self.setup.shards))?;
        let node: ShardedNode<M> = builder.start().await?;
        if let Err(error) = parts::listen(self.on_inbox, &settings, groups.inbox()) {
            groups.shutdown().await;
            return Err(error.into());
        }
        let service = ShardedService::<S, M>::new(node, groups, settings, self.parts.http_addresses);
        self.defaults.warn_if_ignored(&service.server.endpoint, &service.settings().raft);
        initial_state.into_iter().for_each(|state| state.record(&service.server.endpoint));
        service.admin().report_startup_repairs(repair);
        if !uses_files {
            parts::report_own_storage(&service.server.endpoint, service.settings(), true, M::CODEC.is_some());
        }
        Ok(service)
    }

    /// Does the same as [`start`](ShardedServiceBuilder#method.start), but logs an error and ends the
    /// process.
    pub async fn start_or_exit(self) -> ShardedService<S, M> {
        self.start().await.unwrap_or_else(|error| exit(cannot_start(error)))
    }
}
