//! The number of rows in each collection of an export. A filter can drop more lines than its author meant.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::internal::offline::{Token, Tokens};

/// Exports contain the names.
#[derive(Default)]
pub(super) struct Counts(pub(super) BTreeMap<String, u64>);

impl Counts {
    /// Counts a line with these fields, if it is a row.
    pub(super) fn add(&mut self, fields: &[(&str, &[u8])]) {
        let collection = fields.iter().find_map(|(field, value)| match (*field, Tokens(value).next()) {
            ("field", Ok(Token::Str(""))) => Some("(state)"),
            ("field" | "table", Ok(Token::Str(name))) => Some(name),
            ("outputs", _) => Some("(sessions)"),
            ("idempotency_key", _) => Some("(idempotency keys)"),
            _ => None,
        });
        if let Some(name) = collection {
            *self.0.entry(name.to_owned()).or_default() += 1;
        }
    }

    /// Returns a line for each collection. `before` lacks the empty ones, and with format 1 all.
    pub(super) fn report(&self, before: &Counts) -> String {
        let line = |name: &String| {
            let after = i128::from(self.0.get(name).copied().unwrap_or(0));
            match before.0.get(name).map(|before| (before, after - i128::from(*before))) {
                None => format!("{name}: {after} rows\n"),
                Some((before, 0)) => format!("{name}: {before} rows before, {after} after\n"),
                Some((before, change)) => {
                    format!("{name}: {before} rows before, {after} after ({change:+})\n")
                }
            }
        };
        BTreeSet::from_iter(self.0.keys().chain(before.0.keys())).into_iter().map(line).collect()
    }
}
