//! Starts a service with one Raft group from its parts.

use std::{error::Error, future::ready, sync::Arc};

use raft_actor::{
    BatchStateMachine, Node, NodeBuilder, SerdeMachine, Sessions, StateMachine, StateMachineError,
    error::StartError,
    internal::{ProblemKind, SharedMonitor},
    runtime::SharedRuntime,
    state_machine::Codec,
    storage::{LogStorage, SnapshotStorage, StorageError},
    transport::Transport,
};
use raft_actor_admin::Admin;
use raft_net_http::{Settings, cannot_start, internal::HttpAddresses, settings::SettingsError};
use serde::{Serialize, de::DeserializeOwned};

use super::{CustomService, Service, Single};
use crate::{
    builder::{Builder, exit},
    defaults::for_service,
    form,
    initial_state::InitialState,
    kind::Setup,
    logging,
    offline::program::Program,
    parts,
    storage::{self, Files},
    witness,
};

impl<S: StateMachine + PartialEq + Serialize + DeserializeOwned> Service<S> {
    /// Starts the node of this process. `state` is the state before the first command. Call this in `main`,
    /// on an actix or tokio runtime, and then call [`Service::serve`].
    ///
    /// The [`Settings`] come from the command line, the environment and a file. The node keeps its log and
    /// its snapshots in the directories `raft` and `snapshots` of the data directory. It logs to standard
    /// error, unless you have installed a `tracing` subscriber. `RUST_LOG` adds filter directives.
    ///
    /// If the command line begins with `export`, `import` or `replay`, this function runs that subcommand
    /// instead, and ends the process.
    ///
    /// If the node can't start, this function logs the reason and ends the process with the exit code of
    /// [`cannot_start`]. To handle the error yourself, use [`Service::builder`]. A witness has no state, so
    /// with the setting `witness`, this function [runs the witness](crate::serve_witness) and then ends the
    /// process.
    pub async fn start(state: S) -> Service<S> {
        Service::builder(state).start_or_exit().await
    }

    /// Returns a builder with the defaults of [`Service::start`].
    pub fn builder(state: S) -> ServiceBuilder<S> {
        let mut builder: ServiceBuilder<S> = ServiceBuilder::new(
            Machine::Ready(SerdeMachine::new(state)),
            |machine| machine,
            |machine| Program::in_memory(machine.expect(IN_MEMORY), Some(Codec::SERDE)),
        );
        builder.setup.files = Files::LogAndSnapshots;
        builder.setup.initial_state =
            Some(|settings, machine| InitialState::in_memory(settings, machine, &Codec::SERDE));
        builder
    }
}

impl<M: BatchStateMachine> CustomService<M> {
    /// Returns a builder that runs `machine` as it is, with its own encoding and snapshots. Use this for a
    /// [`BatchStateMachine`], or for state that serde can't serialize.
    pub fn custom(machine: M) -> ServiceBuilder<M, M> {
        ServiceBuilder::new(
            Machine::Ready(machine),
            |machine| machine,
            |machine| Program::in_memory(machine.expect(IN_MEMORY), None),
        )
    }
}

const IN_MEMORY: &str = "this builder has its state machine from the start";

const WITNESS: &str = "the setting `witness` is on, but a witness has no state; call `serve_witness`, or \
                       `start_or_exit` if it needs your own transport";

/// If the disk of a store fails during a restore, the exit code and the advice are those for the disk.
fn start_error(error: StartError) -> Box<dyn Error> {
    match error {
        StartError::Restore(cause) if cause.is::<StorageError>() => cause,
        error => error.into(),
    }
}

/// A change to the builder of the node. That builder needs the node id, which comes with the settings.
type Step<M> = Box<dyn FnOnce(NodeBuilder<Sessions<M>>, &Settings) -> NodeBuilder<Sessions<M>> + Send>;

type CheckInitialState<M> = fn(&Settings, &M) -> Result<InitialState, String>;

pub(crate) enum Machine<M> {
    Ready(M),
    /// Opens a state in the data directory that must match the log. Once a leader has responded, it gets the
    /// list of repairs, and may replace an unusable state.
    #[cfg_attr(not(feature = "redb"), allow(dead_code))]
    OnDisk(fn(&Settings, Option<&mut Vec<String>>) -> Result<M, StateMachineError>),
}

/// Replaces parts of a [`Service`], and starts it. Each part defaults to that of [`Service::start`].
///
/// ```no_run
/// # type Counter = raft_service::Interface<u64, u64>;
/// # async fn start() -> std::process::ExitCode {
/// use raft_service::Service;
///
/// let builder = Service::builder(Counter::default()).default_setting("http_workers", "auto");
/// let raft = builder.start_or_exit().await;
/// raft.with_client_routes().serve(|_| {}).await
/// # }
/// ```
pub type ServiceBuilder<S, M = SerdeMachine<S>> = Builder<Single<S, M>>;

pub(crate) struct SingleSetup<S, M: BatchStateMachine> {
    machine: Machine<M>,
    state: fn(&M) -> &S,
    /// Describes the application for the subcommands. A state on disk has no instance yet.
    program: fn(Option<M>) -> Program,
    pub(crate) initial_state: Option<CheckInitialState<M>>,
    /// Returns a notice about the data that this build can't reach.
    pub(crate) unlisted_tables: fn(&M) -> Option<String>,
    /// Lets operators see and correct the rows of a store.
    pub(crate) serve_tables: fn(&Admin, &Node<Sessions<M>>, SharedMonitor),
    steps: Vec<Step<M>>,
    has_storage: bool,
    has_snapshots: bool,
    files: Files,
}

impl<S, M: BatchStateMachine> Setup for SingleSetup<S, M> {
    fn check(&self, settings: &Settings) -> Result<(), SettingsError> {
        if self.has_storage {
            return settings.check();
        }
        storage::check(settings)?;
        match (&self.machine, self.initial_state) {
            (Machine::Ready(machine), Some(check)) => {
                InitialState::for_check(settings, &|| check(settings, machine))
            }
            _ => Ok(()),
        }
    }

    fn into_program(self) -> Program {
        let machine = if let Machine::Ready(machine) = self.machine { Some(machine) } else { None };
        (self.program)(machine)
    }

    fn note_transport(&mut self, own: Arc<dyn Transport>, found: HttpAddresses) {
        self.steps.push(Box::new(|node, settings| node.transport(settings.beside_http(own, found))));
    }

    fn note_runtime(&mut self, runtime: SharedRuntime) {
        self.steps.push(Box::new(|node, _| node.runtime(runtime)));
    }
}

impl<S: 'static, M: BatchStateMachine> ServiceBuilder<S, M> {
    pub(crate) fn new(
        machine: Machine<M>,
        state: fn(&M) -> &S,
        program: fn(Option<M>) -> Program,
    ) -> ServiceBuilder<S, M> {
        Builder::of(SingleSetup {
            files: if matches!(machine, Machine::OnDisk(_)) { Files::Store } else { Files::Log },
            machine,
            state,
            program,
            initial_state: None,
            unlisted_tables: |_| None,
            serve_tables: |_, _, _| {},
            steps: Vec::new(),
            has_storage: false,
            has_snapshots: false,
        })
    }

    /// Sets the storage for the log. Default: files in the directory `raft` of the data directory.
    pub fn storage(mut self, storage: impl LogStorage) -> ServiceBuilder<S, M> {
        self.setup.has_storage = true;
        self.configure(|node| node.storage(storage))
    }

    /// Sets the storage for snapshots. Default: files in the directory `snapshots` of the data directory.
    pub fn snapshots(mut self, snapshots: impl SnapshotStorage) -> ServiceBuilder<S, M> {
        self.setup.has_snapshots = true;
        self.configure(|node| node.snapshots(snapshots))
    }

    /// Changes the builder of the node after the settings have been applied, for example to add an observer.
    ///
    /// To replace a storage, use the methods of this builder. Otherwise, the default storage is opened, too.
    pub fn configure(
        mut self,
        change: impl FnOnce(NodeBuilder<Sessions<M>>) -> NodeBuilder<Sessions<M>> + Send + 'static,
    ) -> ServiceBuilder<S, M> {
        self.setup.files = Files::Log;
        self.setup.steps.push(Box::new(|node, _| change(node)));
        self
    }

    /// Starts the logger and the node. The other nodes can reach it once [`Service::serve`] runs.
    ///
    /// # Errors
    ///
    /// The storage or the trace file can't be opened, the settings describe a witness, or
    /// [`NodeBuilder::start`] fails. [`cannot_start`] logs the error, and returns the exit code for it.
    /// [`into_send_sync`](crate::into_send_sync) lets it cross threads.
    pub async fn start(mut self) -> Result<Service<S, M>, Box<dyn Error>> {
        let settings: Settings;
        (self, settings) = self.load_settings();
        let settings = for_service(settings);
        logging::start();
        if settings.witness {
            return Err(WITNESS.into());
        }
        settings.check_peers().await?;
        let has_store = matches!(self.setup.machine, Machine::OnDisk(_));
        if has_store || !self.setup.has_storage {
            storage::check_log(&settings)?;
            form::check(&settings, has_store)?;
        }
        let mut repairs = Vec::new();
        if !self.setup.has_storage {
            repairs.extend(storage::repair(&settings, &self.parts, self.setup.files).await?);
        }
        let machine = match self.setup.machine {
            Machine::Ready(machine) => Ok(machine),
            Machine::OnDisk(open) => match open(&settings, None) {
                Err(error) => storage::await_leader(&settings, &self.parts, error)
                    .await
                    .and_then(|()| open(&settings, Some(&mut repairs))),
                opened => opened,
            },
        };
        let mut machine = machine.map_err(|error| error as Box<dyn Error>)?;
        let check = self.setup.initial_state.filter(|_| !self.setup.has_storage);
        let initial_state = check.map(|check| check(&settings, &machine)).transpose()?;
        let (database, unlisted) =
            (machine.backend().and_then(|it| it.monitor()), (self.setup.unlisted_tables)(&machine));
        let mut builder = settings
            .configure(Node::builder(settings.node_id, Sessions::new(machine)))?
            .transport(settings.transport().with_sharding(false));
        if !self.setup.has_storage {
            builder = builder.storage(storage::open_log(&settings, &self.parts)?);
        }
        if !self.setup.has_snapshots {
            builder = builder.snapshots(storage::open_snapshots(&settings)?);
        }
        let builder = self.setup.steps.into_iter().fold(builder, |builder, step| step(builder, &settings));
        let node = builder.start().await.map_err(start_error)?;
        if let Err(error) = parts::listen(self.on_inbox, &settings, node.inbox()) {
            node.shutdown().await;
            return Err(error.into());
        }
        let mut service = Service::new(node, self.setup.state, settings, self.parts.http_addresses);
        if let Some(database) = database {
            form::record_store(&service.settings().data);
            (self.setup.serve_tables)(service.admin(), service.node(), database.clone());
            let alarm = |message: String| ProblemKind::NoSpaceForCopy.alarm(message);
            service = service.with_alarms(move || ready(Vec::from_iter(database.space_warning().map(alarm))));
        }
        let endpoint = service.server.endpoint.clone();
        self.defaults.warn_if_ignored(&endpoint, service.node().config());
        unlisted.inspect(|message| endpoint.warn(ProblemKind::TablesAreUnlisted, message));
        service.admin().report_startup_repairs(repairs);
        if self.setup.has_storage || self.setup.has_snapshots {
            let checks_state = self.setup.initial_state.is_some();
            parts::report_own_storage(&endpoint, service.settings(), self.setup.has_storage, checks_state);
        }
        match initial_state {
            // A new replica would replay the log with the new capacity. A snapshot has the stored one.
            Some(state) if has_store && state.has_changed() => {
                service.node().compact_first_entry(Box::new(move || state.record(&endpoint)));
            }
            state => state.into_iter().for_each(|state| state.record(&endpoint)),
        }
        Ok(service)
    }

    /// Does the same as [`ServiceBuilder::start`], but handles errors and the setting `witness` as
    /// [`Service::start`] does: it ends the process.
    pub async fn start_or_exit(self) -> Service<S, M> {
        let (builder, settings) = self.load_settings();
        if settings.witness {
            let mut parts = builder.parts;
            if builder.on_inbox.is_none() && !builder.setup.steps.is_empty() {
                logging::start();
                tracing::warn!(
                    "a witness ignores the builder's parts, and uses the default storage and transport; for \
                     your own transport, call `on_inbox`"
                );
                (parts.transport, parts.runtime) = (None, None);
            }
            exit(witness::serve_boxed(&settings, parts, builder.on_inbox).await);
        }
        builder.start().await.unwrap_or_else(|error| exit(cannot_start(error)))
    }
}
