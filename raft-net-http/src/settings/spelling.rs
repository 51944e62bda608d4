//! Finds the setting that a misspelled variable or key means.

use super::Definition;

/// A name of this length may have two typos. With two, a shorter one is often another word.
const LONG_NAME: usize = 10;

/// Returns the setting that `name` almost names. Letter case, dashes, a plural and the unit `_ms` do not
/// count as typos.
pub(super) fn closest(name: &str, definitions: &[Definition]) -> Option<&'static str> {
    let typed: String = stem(name);
    let typos_max: usize = if typed.len() < LONG_NAME { 1 } else { 2 };
    let typos = definitions.iter().map(|it| (strsim::osa_distance(&typed, &stem(it.name)), it.name));
    typos.filter(|(typos, _)| *typos <= typos_max).min().map(|(_, name)| name)
}

fn stem(name: &str) -> String {
    name.to_lowercase().replace('-', "_").trim_end_matches("_ms").trim_end_matches('s').to_owned()
}
