//! Finds a field of a JSON request that this build would ignore.

use std::collections::BTreeMap;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// Each candidate costs one more decoding of the request.
const CANDIDATES_MAX: usize = 64;

/// Part of a value that only a field of any type accepts.
const PROBE: &str = "raft-probe-5f1c9d";

/// The JSON pointer of the first missing field with each depth and name.
type Candidates<'a> = BTreeMap<(usize, &'a str), String>;

/// Returns the JSON pointer of a field that has a value in `body`, but no effect on `decoded`.
///
/// serde drops unknown fields of tagged enums and of `flatten` silently. So the candidates are the fields
/// that are missing when the value is encoded again. That includes aliases and skipped fields, but the type
/// either refuses or keeps a nonsensical value in one of those.
pub(super) fn first_ignored<T: Serialize + DeserializeOwned>(body: &[u8], decoded: &T) -> Option<String> {
    let input: Value = serde_json::from_slice(body).ok()?;
    let mut candidates: Candidates<'_> = Candidates::new();
    find_missing(&input, &serde_json::to_value(decoded).ok()?, &mut Vec::new(), &mut candidates);
    candidates.into_values().find(|pointer| {
        let mut changed: Value = input.clone();
        let Some(field) = changed.pointer_mut(pointer) else { return false };
        *field = json!([{ PROBE: [-0.5] }, PROBE]);
        let again = T::deserialize(changed).and_then(|changed| serde_json::to_string(&changed));
        again.is_ok_and(|again| !again.contains(PROBE))
    })
}

fn find_missing<'a>(input: &'a Value, again: &Value, path: &mut Vec<String>, missing: &mut Candidates<'a>) {
    match (input, again) {
        (Value::Object(input), Value::Object(again)) => {
            for (name, input) in input.iter().filter(|(_, input)| !input.is_null()) {
                path.push(format!("/{}", name.replace('~', "~0").replace('/', "~1")));
                if let Some(again) = again.get(name) {
                    find_missing(input, again, path, missing);
                } else if missing.len() < CANDIDATES_MAX {
                    missing.entry((path.len(), name)).or_insert_with(|| path.concat());
                }
                path.pop();
            }
        }
        (Value::Array(input), Value::Array(again)) => {
            for (index, (input, again)) in input.iter().zip(again).enumerate() {
                path.push(format!("/{index}"));
                find_missing(input, again, path, missing);
                path.pop();
            }
        }
        _ => {}
    }
}
