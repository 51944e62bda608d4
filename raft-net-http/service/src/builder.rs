//! Starts a service from its parts.

use std::{
    error::Error,
    future::ready,
    io,
    process::{self, ExitCode},
    sync::Arc,
};

use raft_actor::{
    BatchStateMachine, Node, NodeBuilder, SerdeMachine, Sessions, StateMachine, StateMachineError,
    error::StartError,
    internal::ProblemKind,
    runtime::Runtime,
    state_machine::Codec,
    storage::{LogStorage, SnapshotStorage, StorageError},
    transport::{Inbox, Transport},
};
use raft_net_http::{
    Settings, cannot_start,
    run::{EXIT_FAILED, EXIT_PORT_BUSY, EXIT_REFUSED, EarlyExit, exit_on_early_signal},
    settings::{Definition, SettingsError, Values},
};
use raft_storage_file::Options;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    defaults::{ChosenDefaults, for_service},
    form,
    initial_state::InitialState,
    logging,
    offline::{self, program::Program},
    parts::{self, OnInbox, Parts},
    service::{CustomService, Service},
    storage::{self, Files},
    witness,
};

impl<S: StateMachine + Serialize + DeserializeOwned> Service<S> {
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
        builder.files = Files::LogAndSnapshots;
        builder.initial_state =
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

/// Ends the process. An `ExitCode` does not reveal its number.
pub(crate) fn exit(code: ExitCode) -> ! {
    let number: Option<u8> =
        [0, EXIT_FAILED, EXIT_PORT_BUSY].into_iter().find(|number| ExitCode::from(*number) == code);
    process::exit(number.unwrap_or(EXIT_REFUSED).into())
}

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
#[must_use = "a builder does nothing until you call `start`"]
pub struct ServiceBuilder<S, M: BatchStateMachine = SerdeMachine<S>> {
    machine: Machine<M>,
    state: fn(&M) -> &S,
    /// Describes the application for the subcommands. A state on disk has no instance yet.
    program: fn(Option<M>) -> Program,
    pub(crate) initial_state: Option<CheckInitialState<M>>,
    /// Returns a notice about the data that this build can't reach.
    pub(crate) unlisted_tables: fn(&M) -> Option<String>,
    settings: Option<Settings>,
    defaults: ChosenDefaults,
    steps: Vec<Step<M>>,
    parts: Parts,
    on_inbox: Option<OnInbox>,
    has_storage: bool,
    has_snapshots: bool,
    files: Files,
    /// Set from the moment that the builder reads the settings of the process.
    early_exit: Option<EarlyExit>,
}

impl<S: 'static, M: BatchStateMachine> ServiceBuilder<S, M> {
    pub(crate) fn new(
        machine: Machine<M>,
        state: fn(&M) -> &S,
        program: fn(Option<M>) -> Program,
    ) -> ServiceBuilder<S, M> {
        ServiceBuilder {
            files: if matches!(machine, Machine::OnDisk(_)) { Files::Store } else { Files::Log },
            machine,
            state,
            program,
            initial_state: None,
            unlisted_tables: |_| None,
            settings: None,
            defaults: ChosenDefaults::default(),
            steps: Vec::new(),
            parts: Parts::default(),
            on_inbox: None,
            has_storage: false,
            has_snapshots: false,
            early_exit: None,
        }
    }

    /// Sets the settings. Default: [`Settings::of_this_process`], which exits if they are invalid.
    pub fn settings(mut self, settings: Settings) -> ServiceBuilder<S, M> {
        self.settings = Some(settings);
        self
    }

    /// Changes the default of one of the framework's settings, such as `self_repair`. A flag, a variable or
    /// the file can still set it. Call this before `read_settings`. It has no effect with `settings`.
    ///
    /// # Panics
    ///
    /// There is no such setting, or it is required.
    #[track_caller]
    pub fn default_setting(mut self, name: &str, value: &'static str) -> ServiceBuilder<S, M> {
        self.defaults.add(name, value);
        self
    }

    /// Reads the settings of this process together with your `own`, and returns the builder and the result of
    /// `read`. Both kinds come from the same flags, variables and file, and follow the same rules. `--help`
    /// and `--check-config` cover both. If any setting is invalid, this lists the problems and exits.
    ///
    /// ```no_run
    /// # use raft_service::{Position, StateMachine};
    /// # #[derive(serde::Serialize, serde::Deserialize)] struct Counter(u64);
    /// # impl StateMachine for Counter {
    /// #     type Command = u64; type Output = u64;
    /// #     fn apply(&mut self, _: Position, _: u64) -> u64 { 0 }
    /// # }
    /// use raft_service::{Definition, Service};
    ///
    /// # async fn start() {
    /// let own = [Definition::required("webhook", "https://example.com/hook", "Receives each change.")];
    /// let builder = Service::builder(Counter(0));
    /// let (builder, url) = builder.read_settings(&own, |values| values.text("webhook"));
    /// let raft = builder.start_or_exit().await;
    /// # }
    /// ```
    ///
    /// `--check-config` checks the default storage, unless you have already replaced it.
    ///
    /// # Panics
    ///
    /// `read` omits one of the settings, or the framework already has a setting or an option with its name.
    pub fn read_settings<T>(
        mut self,
        own: &[Definition],
        read: impl FnOnce(&mut Values) -> T,
    ) -> (ServiceBuilder<S, M>, T) {
        self = self.run_subcommand();
        self.early_exit = Some(exit_on_early_signal());
        let definitions = self.defaults.with_own(own);
        let (settings, own) = Settings::of_this_process_with_own(&definitions, read, |it| self.check(it));
        (self.settings(settings), own)
    }

    /// If the command line begins with `export`, `import` or `replay`, runs that subcommand and ends the
    /// process. The builder does this itself before it reads the settings. So call this method only in a
    /// program that passes its own [`settings`](ServiceBuilder::settings), before it reads them.
    pub fn run_subcommand(self) -> ServiceBuilder<S, M> {
        if offline::is_requested() { offline::run_and_exit(self.into_program()) } else { self }
    }

    /// Runs a subcommand in this process, and returns its summary. This is public only for our tests.
    #[doc(hidden)]
    pub fn run_offline(self, arguments: &[&str], out: &mut Vec<u8>) -> Result<String, StateMachineError> {
        offline::run(self.into_program(), ["node"].iter().chain(arguments).map(Into::into).collect(), out)
    }

    fn into_program(self) -> Program {
        let machine = if let Machine::Ready(machine) = self.machine { Some(machine) } else { None };
        (self.program)(machine)
    }

    /// Runs the checks of `--check-config`.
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

    /// Reads the settings unless the builder has them, and returns a copy, for example to open your own
    /// storage. Unlike [`Settings::of_this_process`], this applies each `default_setting`.
    pub fn load_settings(mut self) -> (ServiceBuilder<S, M>, Settings) {
        // A program that passes its own settings may already serve other clients.
        if self.settings.is_none() {
            self = self.read_settings(&[], |_| ()).0;
        }
        let settings = self.settings.clone().expect("`read_settings` sets them");
        (self, settings)
    }

    /// Sets the options of the default log. Unlike with [`storage`](ServiceBuilder::storage), the node still
    /// checks and repairs its files.
    pub fn log_options(mut self, options: Options) -> ServiceBuilder<S, M> {
        self.parts.log_options = options;
        self
    }

    /// Sets the storage for the log. Default: files in the directory `raft` of the data directory.
    pub fn storage(mut self, storage: impl LogStorage) -> ServiceBuilder<S, M> {
        self.has_storage = true;
        self.configure(|node| node.storage(storage))
    }

    /// Sets the storage for snapshots. Default: files in the directory `snapshots` of the data directory.
    pub fn snapshots(mut self, snapshots: impl SnapshotStorage) -> ServiceBuilder<S, M> {
        self.has_snapshots = true;
        self.configure(|node| node.snapshots(snapshots))
    }

    /// Sets the transport for Raft messages. Receive them with [`on_inbox`](ServiceBuilder::on_inbox). The
    /// admin routes still reach the other nodes over HTTP. Default: [`Settings::transport`].
    pub fn transport(mut self, transport: impl Transport) -> ServiceBuilder<S, M> {
        let own = self.parts.transport.insert(Arc::new(transport)).clone();
        let found = self.parts.http_addresses.clone();
        self.steps.push(Box::new(|node, settings| node.transport(settings.beside_http(own, found))));
        self
    }

    /// Calls `listen` once the node has started. Start the server of your transport there, and deliver its
    /// messages to the inbox. An error fails the start.
    ///
    /// With this, the witness of [`start_or_exit`](ServiceBuilder::start_or_exit) also uses your transport
    /// and your runtime. It always keeps its log in the default files.
    pub fn on_inbox(
        mut self,
        listen: impl FnOnce(&Settings, Arc<dyn Inbox>) -> io::Result<()> + Send + 'static,
    ) -> ServiceBuilder<S, M> {
        self.on_inbox = Some(Box::new(listen));
        self
    }

    /// Sets the runtime of the actors. Default: an actix arbiter with its own thread.
    pub fn runtime(mut self, runtime: impl Runtime) -> ServiceBuilder<S, M> {
        let runtime = self.parts.runtime.insert(Arc::new(runtime)).clone();
        self.steps.push(Box::new(|node, _| node.runtime(runtime)));
        self
    }

    /// Changes the builder of the node after the settings have been applied, for example to add an observer.
    ///
    /// To replace a storage, use the methods of this builder. Otherwise, the default storage is opened, too.
    pub fn configure(
        mut self,
        change: impl FnOnce(NodeBuilder<Sessions<M>>) -> NodeBuilder<Sessions<M>> + Send + 'static,
    ) -> ServiceBuilder<S, M> {
        self.files = Files::Log;
        self.steps.push(Box::new(|node, _| change(node)));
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
        let has_store = matches!(self.machine, Machine::OnDisk(_));
        if has_store || !self.has_storage {
            storage::check_log(&settings)?;
            form::check(&settings, has_store)?;
        }
        let mut repairs = Vec::new();
        if !self.has_storage {
            repairs.extend(storage::repair(&settings, &self.parts, self.files).await?);
        }
        let machine = match self.machine {
            Machine::Ready(machine) => Ok(machine),
            Machine::OnDisk(open) => match open(&settings, None) {
                Err(error) => storage::await_leader(&settings, &self.parts, error)
                    .await
                    .and_then(|()| open(&settings, Some(&mut repairs))),
                opened => opened,
            },
        };
        let mut machine = machine.map_err(|error| error as Box<dyn Error>)?;
        let check = self.initial_state.filter(|_| !self.has_storage);
        let initial_state = check.map(|check| check(&settings, &machine)).transpose()?;
        let (database, unlisted) =
            (machine.backend().and_then(|it| it.monitor()), (self.unlisted_tables)(&machine));
        let mut builder = settings
            .configure(Node::builder(settings.node_id, Sessions::new(machine)))?
            .transport(settings.transport().with_sharding(false));
        if !self.has_storage {
            builder = builder.storage(storage::open_log(&settings, &self.parts)?);
        }
        if !self.has_snapshots {
            builder = builder.snapshots(storage::open_snapshots(&settings)?);
        }
        let builder = self.steps.into_iter().fold(builder, |builder, step| step(builder, &settings));
        let node = builder.start().await.map_err(start_error)?;
        if let Err(error) = parts::listen(self.on_inbox, &settings, node.inbox()) {
            node.shutdown().await;
            return Err(error.into());
        }
        let mut service = Service::new(node, self.state, settings, self.parts.http_addresses);
        if let Some(database) = database {
            form::record_store(&service.settings().data);
            let alarm = |message: String| ProblemKind::NoSpaceForCopy.alarm(message);
            service = service.with_alarms(move || ready(Vec::from_iter(database.space_warning().map(alarm))));
        }
        let endpoint = service.server.endpoint.clone();
        self.defaults.warn_if_ignored(&endpoint, service.node().config());
        unlisted.inspect(|message| endpoint.warn(ProblemKind::TablesAreUnlisted, message));
        service.admin().report_startup_repairs(repairs);
        if self.has_storage || self.has_snapshots {
            let checks_state = self.initial_state.is_some();
            parts::report_own_storage(&endpoint, service.settings(), self.has_storage, checks_state);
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
            if builder.on_inbox.is_none() && !builder.steps.is_empty() {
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
