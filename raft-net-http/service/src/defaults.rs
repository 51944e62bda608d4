//! Other defaults for the settings of the framework.

use raft_net_http::settings::{DEFINITIONS, Definition};

#[track_caller]
pub(crate) fn with_default(name: &str, default: &'static str) -> Definition {
    match DEFINITIONS.iter().find(|it| it.name == name && !it.required) {
        Some(definition) => Definition { default, ..*definition },
        None => panic!("the framework has no optional setting with the name `{name}`"),
    }
}
