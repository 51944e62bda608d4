//! Other defaults for the settings of the framework.

use raft_actor::{Config, internal::ProblemKind};
use raft_net_http::{
    Endpoint, Settings,
    settings::{DEFINITIONS, Definition},
};

use crate::offline::program::Program;

/// A list of defaults for the settings, for [`defaults`](crate::ServiceBuilder::defaults) of a builder.
///
/// A list never changes after its release, so no upgrade changes what your program does. A later release adds
/// a new list instead. A program that chooses none has the first defaults, those of `--help`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Defaults {
    /// The recommended defaults since 0.1.6:
    ///
    /// | Setting | Effect |
    /// |---|---|
    /// | `join = "auto"` | Empty nodes wait for their cluster. `raftctl init` creates it. |
    /// | `self_repair = true` | The cluster replaces lost disks, and admits new nodes. |
    /// | `voters_return = true` | A voter that returns gets its place back from the spare. |
    /// | `client_routes = false` | Only your handlers submit commands, until you call `with_client_routes`. |
    /// | `initial_snapshot = true` | No later build or setting changes the initial state of a cluster. |
    /// | `log_archive = true` | With `backup_to`, `replay` can return to any recent moment. |
    /// | `uniform_json = true` | `StrictJson` accepts what the client routes accept, and has their errors. |
    /// | `upload_bytes_max = "64MiB"` | Large requests share a memory budget. |
    /// | `feed_history = true` | A reader of an `EventStream` notices a cluster that was created anew. |
    /// | `fair_key_limits = true` | Four million idempotency keys fit, and one caller can use most of them. |
    /// | `packed_keys = true` | The store keeps these keys in a faster format. |
    ///
    /// It also makes `export` print whole floats as numbers, as with `--plain-floats`.
    V2,
}

impl Defaults {
    fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Defaults::V2 => &[
                ("join", "auto"),
                ("self_repair", "true"),
                ("voters_return", "true"),
                ("client_routes", "false"),
                ("initial_snapshot", "true"),
                ("log_archive", "true"),
                ("uniform_json", "true"),
                ("upload_bytes_max", "67108864"),
                ("feed_history", "true"),
                ("fair_key_limits", "true"),
                ("packed_keys", "true"),
            ],
        }
    }
}

/// The defaults that a program has chosen. Later ones win.
#[derive(Default)]
pub(crate) struct ChosenDefaults {
    list: Option<Defaults>,
    all: Vec<Definition>,
    /// How many there were when the builder read the settings.
    used: Option<usize>,
}

impl ChosenDefaults {
    #[track_caller]
    pub(crate) fn add(&mut self, name: &str, default: &'static str) {
        self.all.push(definition(name, default));
    }

    #[track_caller]
    pub(crate) fn choose(&mut self, list: Defaults) {
        assert!(self.used.is_none(), "call `defaults` before `read_settings`");
        self.list = Some(list);
    }

    /// Applies the list to the subcommands.
    pub(crate) fn for_program(&self, mut program: Program) -> Program {
        program.has_plain_floats = self.list.is_some();
        program
    }

    pub(crate) fn with_own(&mut self, own: &[Definition]) -> Vec<Definition> {
        self.used = Some(self.all.len());
        let listed = self.list.iter().flat_map(|list| list.settings()).map(|it| definition(it.0, it.1));
        listed.chain(self.all.iter().chain(own).copied()).collect()
    }

    /// Does the same as [`for_service`], and closes the client routes if the list says so.
    pub(crate) fn complete(&self, mut settings: Settings) -> Settings {
        if self.list.is_some() {
            settings.raft.client_routes.get_or_insert(false);
        }
        for_service(settings)
    }

    /// Reports the settings that have not reached the `config` of the node.
    pub(crate) fn warn_if_ignored(&self, endpoint: &Endpoint, config: &Config) {
        // `for_service` has set this field.
        if config.skip_panics.is_none() {
            let message = "`configure` has replaced the whole `Config`, so the node ignores its settings. \
                           Use `default_setting`.";
            endpoint.warn(ProblemKind::SettingsAreIgnored, message);
        } else if let Some(Definition { name, .. }) = self.all.get(self.used.unwrap_or(0)) {
            let message = format!(
                "The default for `{name}` has no effect. Call `default_setting` before `read_settings`, and \
                 not together with `settings`."
            );
            endpoint.warn(ProblemKind::SettingsAreIgnored, &message);
        } else if self.list.is_some() && self.used.is_none() && !config.self_repair && !config.drill {
            let message = "Together with `settings`, `defaults` only closes the client routes. Set the other \
                           values in those settings, or let the builder read them.";
            endpoint.warn(ProblemKind::SettingsAreIgnored, message);
        }
    }
}

#[track_caller]
fn definition(name: &str, default: &'static str) -> Definition {
    match DEFINITIONS.iter().find(|it| it.name == name && !it.required) {
        Some(definition) => Definition { default, ..*definition },
        None => panic!("the framework has no optional setting with the name `{name}`"),
    }
}

/// Applies the defaults of a service that also hold for settings which the program has read itself.
pub(crate) fn for_service(mut settings: Settings) -> Settings {
    settings.raft.skip_panics.get_or_insert(true);
    settings.raft = settings.raft.isolating_drill();
    settings
}
