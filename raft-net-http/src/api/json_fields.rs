//! Finds a field of a JSON request that this build would ignore.
//!
//! serde drops unknown fields of tagged enums and of `flatten` silently. So the candidates are the fields
//! that are missing when the value is encoded again. That includes aliases and skipped fields, but the type
//! refuses, keeps or otherwise notices nonsense in one of those.

mod outline;
pub(super) mod wrong_value;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
    panic::catch_unwind,
};

use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::Deserializer;

use self::outline::{Field, Outline};

/// Each candidate costs one more decoding of the request.
const CANDIDATES_MAX: usize = 64;

/// The entries of a collection are mostly alike, so a few of them stand for all.
const ALIKE_MAX: usize = 8;

/// Candidates that look alike can still have different types. Their trials decode about this much.
const ALIKE_BYTES: usize = 1 << 20;

/// All trials together decode about this much, so that no request occupies a thread for long.
const TRIAL_BYTES_MAX: usize = 32 << 20;

/// Only a field of any type accepts this value. It then keeps [`TRACE`].
const NONSENSE: &[u8] = br#"[{"raft-probe-5f1c9d":[-0.5]},"raft-probe-5f1c9d"]"#;
const TRACE: &str = "raft-probe-5f1c9d";

#[derive(Clone, Copy, PartialEq)]
enum Step<'a> {
    Name(&'a str),
    Index(usize),
}

type Path<'a> = Vec<Step<'a>>;

/// Returns the JSON pointer of a field that has a value in `body`, but no effect on `decoded`.
pub(super) fn first_ignored<T: Serialize + DeserializeOwned>(body: &[u8], decoded: &T) -> Option<String> {
    // `to_value` fails for an integer of more than 64 bits.
    let again: Vec<u8> = serde_json::to_vec(decoded).ok()?;
    find_ignored(body, &again, |json| serde_json::to_vec(&serde_json::from_slice::<T>(json)?))
}

/// `again` is the decoded `body` as JSON, and `round_trip` does the same to another request.
fn find_ignored(
    body: &[u8],
    again: &[u8],
    round_trip: fn(&[u8]) -> serde_json::Result<Vec<u8>>,
) -> Option<String> {
    if body.trim_ascii() == again {
        return None;
    }
    let input = Outline::of(body)?;
    let (again, size) = input.overlap(again)?;
    let others_max: usize = (ALIKE_BYTES / body.len()).clamp(ALIKE_MAX, 4 * CANDIDATES_MAX);
    let mut candidates: Candidates<'_> = Candidates { others_max, ..Candidates::default() };
    candidates.find(&input, &again, None);
    let is_ignored = |path: &Path<'_>| -> Option<bool> {
        // The rest of the text stays as it is, because a `Value` can't represent all of it.
        let Range { start, end } = locate(body, path)?;
        let changed: Vec<u8> = [&body[..start], NONSENSE, &body[end..]].concat();
        let result = String::from_utf8(catch_unwind(|| round_trip(&changed)).ok()?.ok()?).ok()?;
        // A random default can change the result, but does not shrink it.
        Some(!result.contains(TRACE) && Outline::Null.overlap(result.as_bytes())?.1 >= size)
    };
    let trials_max = ALIKE_MAX.max(TRIAL_BYTES_MAX / body.len());
    let best = candidates.found.map(|by_rank| by_rank.into_values().flatten().take(2 * CANDIDATES_MAX));
    let mut paths = best.into_iter().flatten().chain(candidates.others).take(trials_max);
    Some(pointer(&paths.find(|path| is_ignored(path) == Some(true))?))
}

fn pointer(path: &[Step<'_>]) -> String {
    let text = |step: &Step<'_>| match step {
        Step::Name(name) => format!("/{}", name.replace('~', "~0").replace('/', "~1")),
        Step::Index(index) => format!("/{index}"),
    };
    path.iter().map(text).collect()
}

/// Returns where a value is in valid JSON.
fn locate(json: &[u8], path: &[Step<'_>]) -> Option<Range<usize>> {
    fn next<T: DeserializeOwned>(json: &[u8], start: usize) -> Option<(T, usize)> {
        let mut values = Deserializer::from_slice(json.get(start..)?).into_iter::<T>();
        Some((values.next()?.ok()?, start + values.byte_offset()))
    }
    // Skips a bracket, a colon or a comma.
    let after_sign = |at: usize| Some(json.len() - json.get(at..)?.trim_ascii_start().len() + 1);
    let mut at: usize = 0;
    for step in path {
        for index in 0.. {
            at = after_sign(at)?;
            if let Step::Name(wanted) = step {
                let (name, end): (String, usize) = next(json, at)?;
                at = after_sign(end)?;
                if name == *wanted {
                    break;
                }
            } else if *step == Step::Index(index) {
                break;
            }
            at = next::<IgnoredAny>(json, at)?.1;
        }
    }
    Some(at..next::<IgnoredAny>(json, at)?.1)
}

/// The fields that are missing in the encoded value.
#[derive(Default)]
struct Candidates<'a> {
    /// The steps to the current value.
    path: Path<'a>,
    /// For each depth and name, the objects that have a candidate. See [`variant_of`].
    variants: BTreeMap<(usize, &'a str), Vec<[u64; 2]>>,
    /// The paths by their position in `variants` and their depth, so that the first of every name is tried
    /// before the second of any. The second map has the fields inside missing ones, which can be all keys of
    /// a collection.
    found: [BTreeMap<(usize, usize), Vec<Path<'a>>>; 2],
    /// The first candidates for which `found` has no room.
    others: Vec<Path<'a>>,
    others_max: usize,
}

impl<'a> Candidates<'a> {
    /// `again` is null if `input` is missing, too. `tag` is the name of `input`, if that can be an enum's
    /// tag.
    fn find(&mut self, input: &'a Outline<'_>, again: &Outline<'_>, tag: Option<&str>) {
        for (index, item) in input.items().iter().enumerate() {
            self.path.push(Step::Index(index));
            self.find(item, again.items().get(index).unwrap_or(&Outline::Null), None);
            self.path.pop();
        }
        let fields = input.fields();
        let mut variant: Option<[u64; 2]> = None;
        for (name, field) in fields.iter().filter(|(_, field)| !matches!(field, Outline::Null)) {
            self.path.push(Step::Name(name));
            if again.field(name).is_none() {
                let has_parent = matches!(again, Outline::Object(_));
                self.add(name, *variant.get_or_insert_with(|| variant_of(tag, fields)), has_parent);
            }
            self.find(
                field,
                again.field(name).unwrap_or(&Outline::Null),
                (fields.len() == 1).then_some(name),
            );
            self.path.pop();
        }
    }

    fn add(&mut self, name: &'a str, variant: [u64; 2], has_parent: bool) {
        let known: &mut Vec<[u64; 2]> = self.variants.entry((self.path.len(), name)).or_default();
        let has_new_names: bool = known.iter().all(|other| other[0] != variant[0]);
        let variants_max: usize = if has_new_names { CANDIDATES_MAX } else { ALIKE_MAX };
        let rank: (usize, usize) = (known.len(), self.path.len());
        let paths: &mut Vec<_> = self.found[usize::from(!has_parent)].entry(rank).or_default();
        if !known.contains(&variant) && known.len() < variants_max && paths.len() < CANDIDATES_MAX {
            paths.push(self.path.clone());
            known.push(variant);
        } else if self.others.len() < self.others_max {
            self.others.push(self.path.clone());
        }
    }
}

/// Returns the hashes of an object's names and of its texts, which tell the variants of an enum apart. An
/// external tag counts as a text.
fn variant_of(tag: Option<&str>, fields: &[Field<'_>]) -> [u64; 2] {
    let (mut names, mut texts): (DefaultHasher, DefaultHasher) = Default::default();
    tag.hash(&mut texts);
    for (name, value) in fields {
        name.hash(&mut names);
        value.text().hash(&mut texts);
    }
    [names.finish(), texts.finish()]
}
