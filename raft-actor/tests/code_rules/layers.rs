//! The imports that `raft-actor` forbids, although the order of its folders would allow them.

use super::{
    assert_none, files,
    imports::{module_of, written_paths},
};

/// Modules, the modules that they must not name, and the reason. A path includes the modules inside it.
struct Rule {
    modules: &'static [&'static str],
    forbidden: &'static [&'static str],
    /// The parts of `forbidden` that they may name.
    allowed: &'static [&'static str],
    reason: &'static str,
}

const TRAITS: &[&str] = &["environment::runtime", "environment::storage", "environment::transport"];
const SESSIONS: &[&str] = &["state::exactly_once", "state::sessions"];

/// A module follows only the first rule that includes it.
const RULES: &[Rule] = &[
    Rule {
        modules: TRAITS,
        forbidden: TRAITS,
        allowed: &[],
        reason: "a user can replace the implementation of one trait alone",
    },
    Rule {
        modules: &["state::state_machine"],
        forbidden: &["core", "environment", "state"],
        allowed: &[],
        reason: "a state machine needs neither a node nor sessions",
    },
    Rule {
        modules: SESSIONS,
        forbidden: &["core", "environment"],
        allowed: &[],
        reason: "sessions wrap a state machine, and need no other part of a node",
    },
    Rule {
        modules: &["actors::observer", "actors::trace", "actors::events", "actors::shutdown_state"],
        forbidden: &["actors", "environment", "state"],
        allowed: &["actors::observer", "actors::shutdown_state", "environment::runtime"],
        reason: "observers and events describe a node, but do not control it",
    },
    Rule {
        modules: &["actors"],
        forbidden: SESSIONS,
        allowed: &[],
        reason: "to the actors, sessions are a state machine like any other",
    },
    Rule {
        modules: &["node::client", "node::actix"],
        forbidden: &["actors", "core"],
        allowed: &["actors::events", "actors::shutdown_state"],
        reason: "they use a node through its handle, as an application does",
    },
    Rule {
        modules: &["node::groups"],
        forbidden: &["actors", "core", "node::client", "state::exactly_once", "state::sessions"],
        allowed: &["actors::observer"],
        reason: "groups connect nodes, and know nothing about Raft",
    },
    Rule {
        modules: &["node"],
        forbidden: &["node::actix", "node::client", "node::groups", "state::exactly_once", "state::sessions"],
        allowed: &[],
        reason: "the node combines all parts, but does not need the code that uses it",
    },
    Rule {
        modules: &["backups::offline"],
        forbidden: &["node"],
        allowed: &[],
        reason: "the offline tools read and apply what a node has stored, and start no node",
    },
    Rule {
        modules: &["shards", "backups", "host", "internal"],
        forbidden: &["actors", "core"],
        allowed: &["actors::events", "actors::observer", "actors::shutdown_state", "actors::trace"],
        reason: "they use a node through its handle, and know nothing about Raft",
    },
];

fn violations(file: &str, source: &str) -> Vec<String> {
    let Some(module) = file.strip_prefix("raft-actor/src/").and_then(module_of) else { return Vec::new() };
    let is_in = |path: &[String], parent: &str| (path.join("::") + "::").starts_with(&format!("{parent}::"));
    let mut rules = RULES.iter().flat_map(|rule| rule.modules.iter().map(move |own| (own, rule)));
    let Some((own, rule)) = rules.find(|(own, _)| is_in(&module, own)) else { return Vec::new() };
    let mut paths = written_paths(&module, source);
    // A module may import itself, even if it is in a forbidden folder.
    let is_forbidden = |path: &[String], it| is_in(path, it) && !(is_in(&module, it) && is_in(path, own));
    paths.retain(|path| rule.forbidden.iter().any(|it| is_forbidden(path, it)));
    paths.retain(|path| !rule.allowed.iter().any(|it| is_in(path, it)));
    paths
        .iter()
        .map(|path| format!("{file} must not import `{}`: {}", path.join("::"), rule.reason))
        .collect()
}

#[test]
fn modules_import_only_what_their_layer_allows() {
    let files = files(&[".rs"]);
    assert_none(&Vec::from_iter(files.iter().flat_map(|(file, source)| violations(file, source))));
}

#[test]
fn a_planted_import_is_found() {
    for (file, code, count) in [
        ("shards/new", "use crate::{core::Raft, actors::{events::Event, messages::Read}};", 2),
        ("node/new", "fn f() { super::client::run() } // crate::node::groups", 1),
        ("environment/storage/new", "use crate::environment::{storage::Storages, transport::Inbox};", 1),
    ] {
        let errors = violations(&format!("raft-actor/src/{file}.rs"), code);
        assert_eq!(errors.len(), count, "{code}: {errors:?}");
    }
}
