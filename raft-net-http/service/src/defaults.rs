//! Other defaults for the settings of the framework.

use raft_net_http::{
    Settings,
    settings::{DEFINITIONS, Definition},
};

#[track_caller]
pub(crate) fn with_default(name: &str, default: &'static str) -> Definition {
    match DEFINITIONS.iter().find(|it| it.name == name && !it.required) {
        Some(definition) => Definition { default, ..*definition },
        None => panic!("the framework has no optional setting with the name `{name}`"),
    }
}

/// Applies the defaults of a service that also hold for settings which the program has read itself.
pub(crate) fn for_service(mut settings: Settings) -> Settings {
    settings.raft.skip_panics.get_or_insert(true);
    settings
}
