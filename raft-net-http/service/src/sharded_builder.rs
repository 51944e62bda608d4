//! Starts a sharded service from its parts.

use std::{error::Error, io, marker::PhantomData, num::NonZero, sync::Arc, thread};

use raft_actor::{
    ActixRuntime, Groups, SerdeMachine, Sharded, ShardedNode,
    runtime::{Runtime, SharedRuntime},
    shards::ShardedNodeBuilder,
    storage::GroupStorage,
    transport::{Inbox, Transport},
};
use raft_net_http::{
    Settings, cannot_start,
    run::{EarlyExit, exit_on_early_signal},
    settings::{Definition, Values},
};
use raft_storage_file::Options;

use crate::{
    builder::exit,
    defaults::{ChosenDefaults, for_service},
    initial_state::InitialState,
    logging,
    offline::{self, program::Program},
    parts::{self, OnInbox, Parts},
    sharded::{CustomShardedService, ShardedService},
    storage,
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
    /// `StateMachine`, `Queries`, [`Sharded`], `Serialize` and `Deserialize`. `Default` is an empty shard.
    ///
    /// A new cluster has 256 shards in 4 data groups. They share one log in the data directory, as
    /// `SharedGroupStorage` describes.
    ///
    /// If the node can't start, this function logs the reason and ends the process with the exit code of
    /// [`cannot_start`].
    pub async fn start() -> ShardedService<S> {
        Self::builder().start_or_exit().await
    }

    /// Returns a builder with the defaults of [`ShardedService::start`].
    pub fn builder() -> ShardedServiceBuilder<S> {
        ShardedServiceBuilder::new()
    }
}

impl<M: Sharded> CustomShardedService<M> {
    /// Returns a builder that runs `M` as it is, with its own encoding and snapshots. Its nodes can share a
    /// cluster with those of a program that composes a [`ShardedNode`] itself.
    pub fn custom() -> ShardedServiceBuilder<M, M> {
        ShardedServiceBuilder::new()
    }
}

/// A storage of any type, which becomes the builder of the node once the groups exist.
type WithStorage<M> = Box<dyn FnOnce(&Groups) -> ShardedNodeBuilder<M> + Send>;

/// Replaces parts of a [`ShardedService`], and starts it. Each part defaults to that of
/// [`ShardedService::start`].
#[must_use = "a builder does nothing until you call `start`"]
pub struct ShardedServiceBuilder<S, M: Sharded = SerdeMachine<S>> {
    initial_groups: u32,
    shards: u32,
    settings: Option<Settings>,
    defaults: ChosenDefaults,
    parts: Parts,
    on_inbox: Option<OnInbox>,
    storage: Option<WithStorage<M>>,
    /// Set from the moment that the builder reads the settings of the process.
    early_exit: Option<EarlyExit>,
    state: PhantomData<fn() -> S>,
}

impl<S: 'static, M: Sharded> ShardedServiceBuilder<S, M> {
    fn new() -> ShardedServiceBuilder<S, M> {
        ShardedServiceBuilder {
            initial_groups: INITIAL_GROUPS,
            shards: SHARDS,
            settings: None,
            defaults: ChosenDefaults::default(),
            parts: Parts::default(),
            on_inbox: None,
            storage: None,
            early_exit: None,
            state: PhantomData,
        }
    }

    /// Sets the number of data groups of a new cluster, from 1 to 1,024. An existing cluster ignores this
    /// number. Default: 4.
    pub fn initial_groups(self, initial_groups: u32) -> ShardedServiceBuilder<S, M> {
        ShardedServiceBuilder { initial_groups, ..self }
    }

    /// Sets the number of shards of a new cluster, from 1 to 4,096. An existing cluster ignores this number.
    /// Default: 256.
    pub fn shards(self, shards: u32) -> ShardedServiceBuilder<S, M> {
        ShardedServiceBuilder { shards, ..self }
    }

    /// Sets the settings. Default: [`Settings::of_this_process`], which exits if they are invalid.
    pub fn settings(self, settings: Settings) -> ShardedServiceBuilder<S, M> {
        ShardedServiceBuilder { settings: Some(settings), ..self }
    }

    /// Does the same as [`ServiceBuilder::default_setting`](crate::ServiceBuilder::default_setting).
    ///
    /// # Panics
    ///
    /// There is no such setting, or it is required.
    #[track_caller]
    pub fn default_setting(mut self, name: &str, value: &'static str) -> ShardedServiceBuilder<S, M> {
        self.defaults.add(name, value);
        self
    }

    /// Does the same as [`ServiceBuilder::read_settings`](crate::ServiceBuilder::read_settings).
    ///
    /// # Panics
    ///
    /// `read` omits one of the settings, or the framework already has a setting or an option with its name.
    pub fn read_settings<T>(
        mut self,
        own: &[Definition],
        read: impl FnOnce(&mut Values) -> T,
    ) -> (ShardedServiceBuilder<S, M>, T) {
        self = self.run_subcommand();
        self.early_exit = Some(exit_on_early_signal());
        let check = |settings: &Settings| {
            storage::check_sharded(settings, self.storage.is_none())?;
            let Some(codec) = M::CODEC.filter(|_| self.storage.is_none()) else { return Ok(()) };
            InitialState::for_check(settings, &|| InitialState::in_memory(settings, &M::default(), &codec))
        };
        let (settings, own) = Settings::of_this_process_with_own(&self.defaults.with_own(own), read, check);
        (self.settings(settings), own)
    }

    /// Does the same as [`ServiceBuilder::load_settings`](crate::ServiceBuilder::load_settings).
    pub fn load_settings(mut self) -> (ShardedServiceBuilder<S, M>, Settings) {
        // A program that passes its own settings may already serve other clients.
        if self.settings.is_none() {
            self = self.read_settings(&[], |_| ()).0;
        }
        let settings = self.settings.clone().expect("`read_settings` sets them");
        (self, settings)
    }

    /// Does the same as [`ServiceBuilder::run_subcommand`](crate::ServiceBuilder::run_subcommand).
    pub fn run_subcommand(self) -> ShardedServiceBuilder<S, M> {
        if offline::is_requested() { offline::run_and_exit(Program::sharded::<M>()) } else { self }
    }

    /// Runs a subcommand in this process, and returns its summary. This is public only for our tests.
    #[doc(hidden)]
    pub fn run_offline(self, arguments: &[&str], out: &mut Vec<u8>) -> offline::Result<String> {
        offline::run(Program::sharded::<M>(), ["node"].iter().chain(arguments).map(Into::into).collect(), out)
    }

    /// Does the same as [`ServiceBuilder::log_options`](crate::ServiceBuilder::log_options).
    pub fn log_options(mut self, options: Options) -> ShardedServiceBuilder<S, M> {
        self.parts.log_options = options;
        self
    }

    /// Sets the storage for the logs and snapshots of all groups. Default: files in the data directory.
    pub fn storage(mut self, storage: impl GroupStorage) -> ShardedServiceBuilder<S, M> {
        self.storage = Some(Box::new(move |groups: &Groups| ShardedNode::<M>::builder(groups, storage)));
        self
    }

    /// Does the same as [`ServiceBuilder::transport`](crate::ServiceBuilder::transport).
    pub fn transport(mut self, transport: impl Transport) -> ShardedServiceBuilder<S, M> {
        self.parts.transport = Some(Arc::new(transport));
        self
    }

    /// Does the same as [`ServiceBuilder::on_inbox`](crate::ServiceBuilder::on_inbox).
    pub fn on_inbox(
        mut self,
        listen: impl FnOnce(&Settings, Arc<dyn Inbox>) -> io::Result<()> + Send + 'static,
    ) -> ShardedServiceBuilder<S, M> {
        self.on_inbox = Some(Box::new(listen));
        self
    }

    /// Sets the runtime of the actors. Default: one actix arbiter per core, and at most eight.
    pub fn runtime(mut self, runtime: impl Runtime) -> ShardedServiceBuilder<S, M> {
        self.parts.runtime = Some(Arc::new(runtime));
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
        let (uses_files, settings) = (self.storage.is_none(), for_service(settings));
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
        let builder: ShardedNodeBuilder<M> = match self.storage {
            Some(with_storage) => with_storage(&groups),
            None => ShardedNode::<M>::builder(&groups, storage::group_storage(&settings, &self.parts)?),
        };
        let builder: ShardedNodeBuilder<M> =
            settings.configure_sharded(builder.initial_groups(self.initial_groups).shards(self.shards))?;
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

    /// Does the same as [`ShardedServiceBuilder::start`], but logs an error and ends the process.
    pub async fn start_or_exit(self) -> ShardedService<S, M> {
        self.start().await.unwrap_or_else(|error| exit(cannot_start(error)))
    }
}
