//! Settings that have a new name, or no meaning.

use raft_net_http::settings::{Definition, SettingsError, Sources, Values};

use crate::logs::print_error;

/// The old and the current name of each renamed setting.
const RENAMED: [(&str, &str); 5] = [
    ("cache_bytes_max", "log_cache_bytes_max"),
    ("writes_max", "pending_writes_max"),
    ("write_bytes_max", "pending_write_bytes_max"),
    ("reads_max", "pending_reads_max"),
    ("snapshot_rate_bytes", "snapshot_bytes_per_second"),
];

const IGNORED: &str = "auto_compaction_interval_ms";

pub(crate) fn definitions() -> Vec<Definition> {
    RENAMED.iter().map(|(old, _)| *old).chain([IGNORED]).map(without_default).collect()
}

fn without_default(name: &'static str) -> Definition {
    Definition::optional(name, "", "")
}

/// Like [`Sources::read`], but also accepts the old names.
pub(crate) fn read(sources: &Sources, current: &[Definition]) -> Result<Values, SettingsError> {
    let mut translated = sources.clone();
    for (old, new) in RENAMED {
        translated.flags.extend(effective_value(sources, old, new).map(|value| (new.to_owned(), value)));
    }
    let mut values = translated.read(&[current, &definitions()].concat())?;
    for old in definitions() {
        // `Values::finish` requires that every setting was read.
        values.text(old.name);
    }
    Ok(values)
}

/// Like [`Sources::describe`], but shows the value and the source of an old name under the current name.
pub(crate) fn describe(sources: &Sources, current: &[Definition]) -> Result<String, SettingsError> {
    let line = |setting: &Definition| match RENAMED.into_iter().find(|(_, new)| *new == setting.name) {
        Some((old, new)) if effective_value(sources, old, new).is_some() => {
            Ok(sources.describe(&[without_default(old)])?.replacen(old, new, 1))
        }
        _ => sources.describe(&[*setting]),
    };
    current.iter().map(line).collect()
}

/// Prints a warning for each old name in use.
pub(crate) fn warn(sources: &Sources) {
    for (old, new) in RENAMED.into_iter().filter(|(old, _)| lookup(sources, old).is_some()) {
        match effective_value(sources, old, new) {
            Some(_) => print_error(format!("warning: the setting {old} is a deprecated name; use {new}")),
            None => {
                print_error(format!("warning: the setting {old} has no effect, because {new} overrides it"))
            }
        }
    }
    if lookup(sources, IGNORED).is_some() {
        print_error(format!(
            "warning: the setting {IGNORED} has no effect, because the leader compacts as soon as the store \
             has twice auto_compaction_retention revisions; remove the setting"
        ));
    }
}

/// Returns the value of `old`, unless a source with the same or a higher precedence sets `new`.
fn effective_value(sources: &Sources, old: &'static str, new: &'static str) -> Option<String> {
    let (precedence, value) = lookup(sources, old)?;
    lookup(sources, new).is_none_or(|(other, _)| other < precedence).then_some(value)
}

/// Returns the precedence of the source that sets `name`, and the value. [`read`] reports an invalid file.
fn lookup(sources: &Sources, name: &'static str) -> Option<(usize, String)> {
    let layers = [
        Sources { file: sources.file.clone(), ..Sources::default() },
        Sources { environment: sources.environment.clone(), ..Sources::default() },
        Sources { flags: sources.flags.clone(), ..Sources::default() },
    ];
    layers.iter().enumerate().rev().find_map(|(precedence, layer)| {
        let value = layer.read(&[without_default(name)]).ok()?.text(name);
        (!value.is_empty()).then_some((precedence, value))
    })
}
