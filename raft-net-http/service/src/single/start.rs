//! Starts a service with one Raft group from its parts.

use std::{error::Error, future::ready};

use raft_actor::{
    BatchStateMachine, Node, NodeBuilder, SerdeMachine, Sessions, StateMachine, StateMachineError,
    error::StartError,
    internal::{
        ProblemKind, SharedMonitor,
        host::{HostError, RequiredFiles, Started, StateRepairs},
    },
    state_machine::Codec,
    storage::{LogStorage, SnapshotStorage, StorageError},
};
use raft_actor_admin::Admin;
use raft_net_http::{Settings, cannot_start, settings::SettingsError};
use serde::{Serialize, de::DeserializeOwned};

use super::{CustomService, Service, Single};
use crate::{
    builder::{Builder, exit},
    defaults::for_service,
    form,
    initial_state::InitialState,
    into_send_sync,
    kind::Setup,
    logging,
    offline::program::Program,
    parts::{self, HttpHost},
    storage::{self, Contents},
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
        builder.setup.files = RequiredFiles::LogAndSnapshots;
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
fn start_error(error: HostError) -> Box<dyn Error> {
    match error.downcast::<StartError>().map(|error| *error) {
        Ok(StartError::Restore(cause)) if cause.is::<StorageError>() => cause,
        Ok(error) => error.into(),
        Err(error) => error,
    }
}

/// A change to the builder of the node, which exists only during the start.
type Step<M> = Box<dyn FnOnce(NodeBuilder<Sessions<M>>) -> NodeBuilder<Sessions<M>> + Send>;

type CheckInitialState<M> = fn(&Settings, &M) -> Result<InitialState, String>;

pub(crate) enum Machine<M> {
    Ready(M),
    /// Opens a state in the data directory that must match the log.
    #[cfg_attr(not(feature = "redb"), allow(dead_code))]
    OnDisk(fn(&Settings, StateRepairs<'_>) -> Result<M, StateMachineError>),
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
    files: RequiredFiles,
}

impl<S, M: BatchStateMachine> Setup for SingleSetup<S, M> {
    fn check(&self, settings: &Settings, has_own_log: bool) -> Result<(), SettingsError> {
        if has_own_log {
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
}

impl<S: 'static, M: BatchStateMachine> ServiceBuilder<S, M> {
    pub(crate) fn new(
        machine: Machine<M>,
        state: fn(&M) -> &S,
        program: fn(Option<M>) -> Program,
    ) -> ServiceBuilder<S, M> {
        Builder::of(SingleSetup {
            files: if matches!(machine, Machine::OnDisk(_)) {
                RequiredFiles::Store
            } else {
                RequiredFiles::Log
            },
            machine,
            state,
            program,
            initial_state: None,
            unlisted_tables: |_| None,
            serve_tables: |_, _, _| {},
            steps: Vec::new(),
        })
    }

    /// Sets the storage for the log. Default: files in the directory `raft` of the data directory.
    pub fn storage(mut self, storage: impl LogStorage) -> ServiceBuilder<S, M> {
        self.parts.storage.log = Some(Box::new(storage));
        self
    }

    /// Sets the storage for snapshots. Default: files in the directory `snapshots` of the data directory.
    pub fn snapshots(mut self, snapshots: impl SnapshotStorage) -> ServiceBuilder<S, M> {
        self.parts.storage.snapshots = Some(Box::new(snapshots));
        self.setup.files = RequiredFiles::Log;
        self
    }

    /// Says that a custom state machine can't start without its snapshot, so `self_repair` also covers that.
    /// This is public only for the example.
    #[doc(hidden)]
    pub fn with_state_in_memory(mut self) -> ServiceBuilder<S, M> {
        self.setup.files = RequiredFiles::LogAndSnapshots;
        self
    }

    /// Changes the builder of the node after the settings have been applied, for example to add an observer.
    /// A part that you set here replaces that of any other method.
    ///
    /// To replace a storage, use the methods of this builder. Otherwise, the default storage is opened, too.
    pub fn configure(
        mut self,
        change: impl FnOnce(NodeBuilder<Sessions<M>>) -> NodeBuilder<Sessions<M>> + Send + 'static,
    ) -> ServiceBuilder<S, M> {
        self.setup.files = RequiredFiles::Log;
        self.setup.steps.push(Box::new(change));
        self
    }

    /// Starts the logger and the node. The other nodes can reach it once [`Service::serve`] runs.
    ///
    /// # Errors
    ///
    /// The storage or the trace file can't be opened, the settings describe a witness, or
    /// [`NodeBuilder::start`] fails. [`cannot_start`] logs the error, and returns the exit code for it.
    /// [`into_send_sync`] lets it cross threads.
    pub async fn start(self) -> Result<Service<S, M>, Box<dyn Error>> {
        let (Builder { setup, parts, defaults, early_exit: _early_exit, .. }, settings) =
            self.load_settings();
        let settings = for_service(settings);
        if settings.witness {
            return Err(WITNESS.into());
        }
        let (has_log, has_snapshots) = (parts.storage.has_log(), parts.storage.snapshots.is_some());
        let found = parts.http_addresses.clone();
        let (mut ready_machine, open_on_disk) = match setup.machine {
            Machine::Ready(machine) => (Some(machine), None),
            Machine::OnDisk(open) => (None, Some(open)),
        };
        let has_store = open_on_disk.is_some();
        let (mut initial_state, mut database, mut unlisted) = (None, None, None);
        let open_state = |repairs: StateRepairs<'_>| {
            let mut machine: M = match open_on_disk {
                Some(open) => open(&settings, repairs)?,
                None => ready_machine.take().expect("only a state on disk opens twice"),
            };
            let check = setup.initial_state.filter(|_| !has_log);
            initial_state = check.map(|check| check(&settings, &machine)).transpose()?;
            database = machine.backend().and_then(|it| it.monitor());
            unlisted = (setup.unlisted_tables)(&machine);
            Ok(Sessions::new(machine))
        };
        let configure = |builder| {
            let builder = settings.configure_in_host(builder).map_err(into_send_sync)?;
            Ok(setup.steps.into_iter().fold(builder, |builder, step| step(builder)))
        };
        let contents = if has_store { Contents::Store } else { Contents::Snapshots };
        let builder = parts.into_host(&settings, contents, setup.files).await.map_err(start_error)?;
        let Started { host, node, repairs } =
            builder.start_node(open_state, configure).await.map_err(start_error)?;
        let mut service = Service::new(node, setup.state, HttpHost::new(host, repairs, settings, found));
        if let Some(database) = database {
            form::record_store(&service.settings().data);
            (setup.serve_tables)(service.admin(), service.node(), database.clone());
            let alarm = |message: String| ProblemKind::NoSpaceForCopy.alarm(message);
            service = service.with_alarms(move || ready(Vec::from_iter(database.space_warning().map(alarm))));
        }
        let endpoint = service.server.endpoint.clone();
        defaults.warn_if_ignored(&endpoint, service.node().config());
        unlisted.inspect(|message| endpoint.warn(ProblemKind::TablesAreUnlisted, message));
        if has_log || has_snapshots {
            parts::report_own_storage(&endpoint, service.settings(), has_log, setup.initial_state.is_some());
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
            if parts.on_inbox.is_none() && (parts.has_own() || !builder.setup.steps.is_empty()) {
                logging::start();
                tracing::warn!(
                    "a witness ignores the builder's parts, and uses the default storage and transport; for \
                     your own transport, call `on_inbox`"
                );
                (parts.transport, parts.runtime) = (None, None);
            }
            exit(witness::serve_boxed(&settings, parts).await);
        }
        builder.start().await.unwrap_or_else(|error| exit(cannot_start(error)))
    }
}
