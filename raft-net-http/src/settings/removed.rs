//! The names of settings that no longer exist. Ignoring one could change a node's behaviour silently.

use raft_actor_protocol::parse_bool;

use super::Definition;

/// Each name, the value that describes what every node does, and the step for the other value.
const REMOVED: [(&str, bool, &str); 7] = [
    (
        "client_routes",
        false,
        "only the program opens the client routes, with `with_command_check` or `with_client_routes`",
    ),
    ("fair_key_limits", true, "to limit keys, set idempotency_keys_max and idempotency_user_keys_max"),
    ("feed_history", true, "each id of a feed names its cluster, so let readers pass ids on unparsed"),
    ("initial_snapshot", true, "each node keeps its initial state in a snapshot"),
    ("packed_keys", true, "the store always packs its keys, and converts them by itself"),
    ("uniform_json", true, "all routes accept the same JSON, so middleware must refuse what it can't read"),
    ("voters_return", true, "a voter that returns gets its place back, so remove a node to retire it"),
];

/// Returns the removed names, except those that the program uses for its own settings.
pub(super) fn names(definitions: &[Definition]) -> impl Iterator<Item = &'static str> {
    REMOVED.into_iter().map(|it| it.0).filter(|name| definitions.iter().all(|it| it.name != *name))
}

/// Returns all names that a source may contain.
pub(super) fn known_names(definitions: &[Definition]) -> impl Iterator<Item = &'static str> {
    definitions.iter().map(|it| it.name).chain(names(definitions))
}

/// Returns a warning if `value` describes what every node does, and otherwise an error with the upgrade step.
/// Returns `None` for the name of no removed setting. This is public only for `raft-service`.
pub fn judge_removed_setting(name: &str, value: &str) -> Option<Result<String, String>> {
    let (_, today, step) = REMOVED.into_iter().find(|it| it.0 == name)?;
    let text: String = format!("the setting {name} is gone; remove it, and note that {step}");
    Some(if parse_bool(value).is_ok_and(|it| it == today) {
        Ok(format!("warning: {text}"))
    } else {
        Err(text)
    })
}
