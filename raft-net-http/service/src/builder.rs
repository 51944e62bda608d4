//! The builder of a service of either kind: its settings, its subcommands and its shared parts.
//!
//! `single::start` and `sharded::start` have the storage and the start of one kind.

use std::{
    io,
    process::{self, ExitCode},
    sync::Arc,
};

use raft_actor::{
    StateMachineError,
    runtime::Runtime,
    transport::{Inbox, Transport},
};
use raft_net_http::{
    Settings,
    run::{EXIT_FAILED, EXIT_PORT_BUSY, EXIT_REFUSED, EarlyExit, exit_on_early_signal},
    settings::{Definition, Values},
};
use raft_storage_file::Options;

use crate::{
    defaults::ChosenDefaults,
    kind::{Kind, Setup},
    offline,
    parts::Parts,
};

/// Replaces parts of a service, and starts it. Programs call it [`ServiceBuilder`](crate::ServiceBuilder) or
/// [`ShardedServiceBuilder`](crate::ShardedServiceBuilder), and the page of each alias lists only its
/// methods.
#[must_use = "a builder does nothing until you call `start`"]
pub struct Builder<K: Kind> {
    pub(crate) setup: K::Setup,
    settings: Option<Settings>,
    pub(crate) defaults: ChosenDefaults,
    pub(crate) parts: Parts,
    /// Set from the moment that the builder reads the settings of the process.
    pub(crate) early_exit: Option<EarlyExit>,
}

impl<K: Kind> Builder<K> {
    pub(crate) fn of(setup: K::Setup) -> Builder<K> {
        let (defaults, parts) = (ChosenDefaults::default(), Parts::default());
        Builder { setup, settings: None, defaults, parts, early_exit: None }
    }

    /// Sets the settings. Default: [`Settings::of_this_process`], which exits if they are invalid.
    pub fn settings(mut self, settings: Settings) -> Builder<K> {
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
    pub fn default_setting(mut self, name: &str, value: &'static str) -> Builder<K> {
        self.defaults.add(name, value);
        self
    }

    /// Reads the settings of this process together with your `own`, and returns the builder and the result of
    /// `read`. Both kinds come from the same flags, variables and file, and follow the same rules. `--help`
    /// and `--check-config` cover both. If any setting is invalid, this lists the problems and exits.
    ///
    /// ```no_run
    /// # type Counter = raft_service::Interface<u64, u64>;
    /// use raft_service::{Definition, Service};
    ///
    /// # async fn start() {
    /// let own = [Definition::required("webhook", "https://example.com/hook", "Receives each change.")];
    /// let builder = Service::builder(Counter::default());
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
    ) -> (Builder<K>, T) {
        self = self.run_subcommand();
        self.early_exit = Some(exit_on_early_signal());
        let definitions = self.defaults.with_own(own);
        let check = |settings: &Settings| self.setup.check(settings, self.parts.storage.has_log());
        let (settings, own) = Settings::of_this_process_with_own(&definitions, read, check);
        (self.settings(settings), own)
    }

    /// If the command line begins with `export`, `import` or `replay`, runs that subcommand and ends the
    /// process. The builder does this itself before it reads the settings. So call this method only in a
    /// program that passes its own [`settings`](Builder::settings), before it reads them.
    pub fn run_subcommand(self) -> Builder<K> {
        if offline::is_requested() { offline::run_and_exit(self.setup.into_program()) } else { self }
    }

    /// Runs a subcommand in this process, and returns its summary. This is public only for our tests.
    #[doc(hidden)]
    pub fn run_offline(self, arguments: &[&str], out: &mut Vec<u8>) -> Result<String, StateMachineError> {
        offline::run(
            self.setup.into_program(),
            ["node"].iter().chain(arguments).map(Into::into).collect(),
            out,
        )
    }

    /// Reads the settings unless the builder has them, and returns a copy, for example to open your own
    /// storage. Unlike [`Settings::of_this_process`], this applies each `default_setting`.
    pub fn load_settings(mut self) -> (Builder<K>, Settings) {
        // A program that passes its own settings may already serve other clients.
        if self.settings.is_none() {
            self = self.read_settings(&[], |_| ()).0;
        }
        let settings = self.settings.clone().expect("`read_settings` sets them");
        (self, settings)
    }

    /// Sets the options of the default log. Unlike with `storage`, the node still checks and repairs its
    /// files.
    pub fn log_options(mut self, options: Options) -> Builder<K> {
        self.parts.log_options = options;
        self
    }

    /// Sets the transport for Raft messages. Receive them with [`on_inbox`](Builder::on_inbox). The
    /// admin routes still reach the other nodes over HTTP. Default: [`Settings::transport`].
    pub fn transport(mut self, transport: impl Transport) -> Builder<K> {
        self.parts.transport = Some(Arc::new(transport));
        self
    }

    /// Calls `listen` once the node has started. Start the server of your transport there, and deliver its
    /// messages to the inbox. An error fails the start.
    ///
    /// With this, the witness of [`start_or_exit`](crate::ServiceBuilder::start_or_exit) also uses your
    /// transport and your runtime. It always keeps its log in the default files.
    pub fn on_inbox(
        mut self,
        listen: impl FnOnce(&Settings, Arc<dyn Inbox>) -> io::Result<()> + Send + 'static,
    ) -> Builder<K> {
        self.parts.on_inbox = Some(Box::new(listen));
        self
    }

    /// Sets the runtime of the actors. Default: an actix arbiter with its own thread. With shards, one
    /// arbiter per core, and at most eight.
    pub fn runtime(mut self, runtime: impl Runtime) -> Builder<K> {
        self.parts.runtime = Some(Arc::new(runtime));
        self
    }
}

/// Ends the process. An `ExitCode` does not reveal its number.
pub(crate) fn exit(code: ExitCode) -> ! {
    let number: Option<u8> =
        [0, EXIT_FAILED, EXIT_PORT_BUSY].into_iter().find(|number| ExitCode::from(*number) == code);
    process::exit(number.unwrap_or(EXIT_REFUSED).into())
}
