//! Finds a field of a JSON request that this build would ignore.

use std::collections::BTreeSet;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// Each candidate costs one more decoding of the request.
const CANDIDATES_MAX: usize = 64;

/// Part of a value that only a field of any type accepts.
const PROBE: &str = "raft-probe-5f1c9d";

/// Returns the JSON pointer of a field that has a value in `body`, but no effect on `decoded`.
///
/// serde drops unknown fields of tagged enums and of `flatten` silently. So the candidates are the fields
/// that are missing when the value is encoded again. That includes aliases and skipped fields, but the type
/// either refuses or keeps a nonsensical value in one of those.
pub(super) fn first_ignored<T: Serialize + DeserializeOwned>(body: &[u8], decoded: &T) -> Option<String> {
    let input: Value = serde_json::from_slice(body).ok()?;
    let again: Value = serde_json::to_value(decoded).ok()?;
    let mut candidates: Candidates<'_> = Candidates::default();
    candidates.find(&input, &again);
    candidates.pointers.into_iter().flatten().find(|pointer| {
        let mut changed: Value = input.clone();
        let Some(field) = changed.pointer_mut(pointer) else { return false };
        *field = json!([{ PROBE: [-0.5] }, PROBE]);
        let again = T::deserialize(changed).and_then(|changed| serde_json::to_string(&changed));
        again.is_ok_and(|again| !again.contains(PROBE))
    })
}

/// The fields that are missing in the encoded value. Equal fields in the items of a list count once.
#[derive(Default)]
struct Candidates<'a> {
    /// The steps to the current value. Only a step into an object has a name.
    path: Vec<(Option<&'a str>, usize)>,
    /// The names that lead to each candidate, and the names next to it, which tell variants apart.
    seen: BTreeSet<(Vec<&'a str>, Vec<&'a str>)>,
    /// JSON pointers. The second list has the fields inside missing ones, which can be a large map.
    pointers: [Vec<String>; 2],
}

impl<'a> Candidates<'a> {
    /// `again` is null if `input` is missing, too.
    fn find(&mut self, input: &'a Value, again: &'a Value) {
        for (index, item) in input.as_array().into_iter().flatten().enumerate() {
            self.path.push((None, index));
            self.find(item, &again[index]);
            self.path.pop();
        }
        for (name, field) in input.as_object().into_iter().flatten().filter(|(_, field)| !field.is_null()) {
            self.path.push((Some(name), 0));
            if again.get(name).is_none() {
                self.add(again);
            }
            self.find(field, &again[name]);
            self.path.pop();
        }
    }

    fn add(&mut self, again: &'a Value) {
        let pointers: &mut Vec<String> = &mut self.pointers[usize::from(!again.is_object())];
        let names = self.path.iter().filter_map(|(name, _)| *name);
        let others = again.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
        if pointers.len() < CANDIDATES_MAX
            && self.seen.insert((names.collect(), others.take(CANDIDATES_MAX).collect()))
        {
            let step = |(name, index): &(Option<&str>, usize)| match name {
                Some(name) => format!("/{}", name.replace('~', "~0").replace('/', "~1")),
                None => format!("/{index}"),
            };
            pointers.push(self.path.iter().map(step).collect());
        }
    }
}
