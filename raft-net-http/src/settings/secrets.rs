//! Reads lists of secrets. A text that only looks like one must not let a caller in, so this reader accepts
//! few characters. No problem quotes the value.

use std::collections::{BTreeMap, BTreeSet};

use config::{Value, ValueKind};
use raft_actor_protocol::internal::without_mark;

use super::values::{Converted, Values};

impl Values {
    /// Returns a list of secrets, such as API keys: an array of texts, or a text with commas or line breaks
    /// between them. A secret has only ASCII letters, digits and `-._~+/=`, like a bearer token.
    ///
    /// Anything else is a problem, such as a comment, an inner space or `${VARIABLE}`. The list is then
    /// empty.
    pub fn secrets(&mut self, name: &str) -> Vec<String> {
        self.read_secrets(name, |item| Ok(((), secret(item)?))).into_iter().map(|(_, it)| it).collect()
    }

    /// Does the same as [`Values::secrets`] for items `NAME=SECRET`, or a table. Returns the name and the
    /// secret of each item. A name can have several secrets, but a secret has only one name.
    ///
    /// A name begins with a letter or a digit, and can also have `-._@+:|`.
    pub fn named_secrets(&mut self, name: &str) -> Vec<(String, String)> {
        let mut seen = BTreeSet::new();
        self.read_secrets(name, |item| {
            let (owner, text) = item.split_once('=').ok_or("is not NAME=SECRET")?;
            let (owner, secret) = (owner.trim_end(), secret(text.trim_start())?);
            if !owner.starts_with(char::is_alphanumeric)
                || !owner.chars().all(|it| it.is_alphanumeric() || "-._@+:|".contains(it))
            {
                return Err("has no valid name before `=`; remove any comment, quote or variable");
            }
            let is_new = seen.insert(secret.clone());
            is_new.then_some((owner.to_owned(), secret)).ok_or("repeats the secret of another item")
        })
    }

    fn read_secrets<N>(
        &mut self,
        name: &str,
        mut parse: impl FnMut(&str) -> Result<(N, String), &'static str>,
    ) -> Vec<(N, String)> {
        let settings: Vec<&str> = self.known_names();
        let list = self.take(name, |value| {
            // In TOML, a table takes all later lines, so the value of a setting would become a secret.
            if let ValueKind::Table(table) = &value.kind
                && let Some(setting) = settings.iter().find(|it| table.contains_key(**it))
            {
                return Err(format!(
                    "the table contains the setting {setting}; move it above [{name}]; for a user \
                     with that name, write the list as [\"NAME=SECRET\"]"
                )
                .into());
            }
            let parse =
                |(number, item): (u32, String)| Ok(parse(&item).map_err(|it| format!("item {number} {it}"))?);
            (1..).zip(items(value)?).map(parse).collect::<Converted<Vec<_>>>()
        });
        if list.as_ref().is_some_and(Vec::is_empty) {
            self.report_if_required(name);
        }
        list.unwrap_or_default()
    }
}

fn items(value: &Value) -> Converted<Vec<String>> {
    let text = |value: &Value| match &value.kind {
        ValueKind::String(text) => Ok(without_mark(text).trim().to_owned()),
        _ => Err("write each secret in quotes".into()),
    };
    match &value.kind {
        ValueKind::Array(list) => list.iter().map(text).collect(),
        ValueKind::Table(table) => BTreeMap::from_iter(table)
            .into_iter()
            .map(|(key, it)| Ok(format!("{key}={}", text(it)?)))
            .collect(),
        _ => {
            let whole = text(value)?;
            let parts = whole.split([',', '\n']).map(str::trim);
            Ok(parts.filter(|part| !part.is_empty()).map(str::to_owned).collect())
        }
    }
}

fn secret(text: &str) -> Result<String, &'static str> {
    if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte)) {
        return Err(
            "has a character other than letters, digits and -._~+/= in its secret; remove any comment, \
                    space, quote or unexpanded variable",
        );
    }
    // Without its name, the padding of base64 would be the secret.
    let is_empty = !text.bytes().any(|byte| byte.is_ascii_alphanumeric());
    if is_empty { Err("has no secret") } else { Ok(text.to_owned()) }
}
