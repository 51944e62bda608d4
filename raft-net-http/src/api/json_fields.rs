//! Finds a field of a JSON request that this build would ignore.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// Each candidate costs one more decoding of the request.
const CANDIDATES_MAX: usize = 32;

/// Returns the JSON pointer of a field that has a value in `body`, but no effect on `decoded`.
///
/// serde drops unknown fields of tagged enums and of `flatten` silently. So the candidates are the fields
/// that are missing when the value is encoded again. That includes aliases and skipped fields, but the type
/// notices if one of those gets a nonsensical value.
pub(super) fn first_ignored<T: Serialize + DeserializeOwned>(body: &[u8], decoded: &T) -> Option<String> {
    let (input, again): (Value, Value) =
        (serde_json::from_slice(body).ok()?, serde_json::to_value(decoded).ok()?);
    let mut candidates: Vec<String> = Vec::new();
    find_missing(&input, &again, &mut String::new(), &mut candidates);
    candidates.into_iter().find(|pointer| {
        let mut changed: Value = input.clone();
        let Some(field) = changed.pointer_mut(pointer) else { return false };
        *field = json!([{ "\0": [-0.5] }]);
        T::deserialize(changed).and_then(serde_json::to_value).is_ok_and(|changed| changed == again)
    })
}

fn find_missing(input: &Value, again: &Value, pointer: &mut String, missing: &mut Vec<String>) {
    let parent: usize = pointer.len();
    let mut descend = |name: &str, input: &Value, again: Option<&Value>| {
        if input.is_null() || Some(input) == again || missing.len() == CANDIDATES_MAX {
            return;
        }
        pointer.push('/');
        pointer.push_str(&name.replace('~', "~0").replace('/', "~1"));
        match again {
            Some(again) => find_missing(input, again, pointer, missing),
            None => missing.push(pointer.clone()),
        }
        pointer.truncate(parent);
    };
    match (input, again) {
        (Value::Object(input), Value::Object(again)) => {
            input.iter().for_each(|(name, value)| descend(name, value, again.get(name)));
        }
        (Value::Array(input), Value::Array(again)) => {
            for (index, (input, again)) in input.iter().zip(again).enumerate() {
                descend(&index.to_string(), input, Some(again));
            }
        }
        _ => {}
    }
}
