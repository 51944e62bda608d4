//! Other defaults for the settings of the framework.

use raft_actor::{Config, internal::ProblemKind};
use raft_net_http::{
    Endpoint, Settings,
    internal::judge_removed_setting,
    settings::{DEFINITIONS, Definition},
};

/// The defaults that a program has chosen. Later ones win.
#[derive(Default)]
pub(crate) struct ChosenDefaults {
    all: Vec<Definition>,
    /// How many there were when the builder read the settings.
    used: Option<usize>,
}

impl ChosenDefaults {
    #[track_caller]
    pub(crate) fn add(&mut self, name: &str, default: &'static str) {
        match (
            DEFINITIONS.iter().find(|it| it.name == name && !it.required),
            judge_removed_setting(name, default),
        ) {
            (Some(definition), _) => self.all.push(Definition { default, ..*definition }),
            (None, Some(Ok(warning))) => eprintln!("{warning}"),
            (None, Some(Err(step))) => panic!("{step}"),
            (None, None) => panic!("the framework has no optional setting with the name `{name}`"),
        }
    }

    pub(crate) fn with_own(&mut self, own: &[Definition]) -> Vec<Definition> {
        self.used = Some(self.all.len());
        [&self.all, own].concat()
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
        }
    }
}

/// Applies the defaults of a service that also hold for settings which the program has read itself.
pub(crate) fn for_service(mut settings: Settings) -> Settings {
    settings.raft.skip_panics.get_or_insert(true);
    settings.raft = settings.raft.isolating_drill();
    settings
}
