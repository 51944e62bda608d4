//! Starts a sharded service from its parts.

use std::{error::Error, marker::PhantomData, sync::Arc};

use raft_actor::{
    SerdeMachine, Sharded,
    internal::host::{HostError, RequiredFiles, Started},
    storage::GroupStorage,
};
use raft_net_http::{Settings, cannot_start, settings::SettingsError};

use super::{CustomShardedService, ShardedService, Shards};
use crate::{
    builder::{Builder, exit},
    defaults::for_service,
    initial_state::InitialState,
    into_send_sync,
    kind::Setup,
    offline::program::Program,
    parts::{self, HttpHost},
    storage::{self, Contents},
};

/// More groups use more cores, but their batches are smaller. Operators can add groups later.
const INITIAL_GROUPS: u32 = 4;

const SHARDS: u32 = 256;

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
    /// cluster with those of a program that composes a [`ShardedNode`](raft_actor::ShardedNode) itself.
    pub fn custom() -> ShardedServiceBuilder<M, M> {
        Builder::of(ShardedSetup::NEW)
    }
}

/// Replaces parts of a [`ShardedService`], and starts it. Each part defaults to that of
/// [`ShardedService::start`](ShardedService#method.start).
pub type ShardedServiceBuilder<S, M = SerdeMachine<S>> = Builder<Shards<S, M>>;

pub(crate) struct ShardedSetup<M: Sharded> {
    initial_groups: u32,
    shards: u32,
    machine: PhantomData<fn() -> M>,
}

impl<M: Sharded> ShardedSetup<M> {
    const NEW: ShardedSetup<M> =
        ShardedSetup { initial_groups: INITIAL_GROUPS, shards: SHARDS, machine: PhantomData };
}

impl<M: Sharded> Setup for ShardedSetup<M> {
    fn check(&self, settings: &Settings, has_own_log: bool) -> Result<(), SettingsError> {
        storage::check_sharded(settings, !has_own_log)?;
        let Some(codec) = M::CODEC.filter(|_| !has_own_log) else { return Ok(()) };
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
        self.parts.storage.groups = Some(Arc::new(storage));
        self
    }

    /// Starts the logger and the node. The other nodes can reach it once [`ShardedService::serve`] runs.
    ///
    /// # Errors
    ///
    /// The data directory belongs to another node or kind of program, a sharded node does not support a
    /// setting, or [`ShardedNodeBuilder::start`](raft_actor::shards::ShardedNodeBuilder::start) fails.
    /// [`cannot_start`] logs the error, and returns the exit code for it. [`into_send_sync`] lets it cross
    /// threads.
    pub async fn start(self) -> Result<ShardedService<S, M>, Box<dyn Error>> {
        self.start_host().await.map_err(|error| error as Box<dyn Error>)
    }

    async fn start_host(self) -> Result<ShardedService<S, M>, HostError> {
        let (Builder { setup, parts, defaults, early_exit: _early_exit, .. }, settings) =
            self.load_settings();
        let settings = for_service(settings);
        let (uses_files, found) = (!parts.storage.has_log(), parts.http_addresses.clone());
        let builder = parts.into_host(&settings, Contents::Shards, RequiredFiles::Shards).await?;
        let groups = builder.groups();
        let mut initial_state = None;
        let started = builder.start_shards::<M>(&groups, |builder| {
            let check = |codec| InitialState::in_memory(&settings, &M::default(), &codec);
            initial_state = M::CODEC.filter(|_| uses_files).map(check).transpose()?;
            let builder = builder.initial_groups(setup.initial_groups).shards(setup.shards);
            settings.configure_sharded(builder).map_err(into_send_sync)
        });
        let Started { host, node, repairs } = started.await?;
        let service =
            ShardedService::<S, M>::new(node, groups, HttpHost::new(host, repairs, settings, found));
        defaults.warn_if_ignored(&service.server.endpoint, &service.settings().raft);
        initial_state.into_iter().for_each(|state| state.record(&service.server.endpoint));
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
