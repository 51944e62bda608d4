//! jq 1.6 and JavaScript print 2.0 as 2. A field of the type `f64` reads both alike, but a
//! `serde_json::Value` or an untagged enum does not. An export marks those floats with `$float`, and leaves
//! the others readable.

use std::collections::BTreeMap;

use raft_actor::internal::offline::Fault;

use super::{json, packing::Packed};

/// Decodes a value, and encodes it again.
pub(super) type Import<'a> = &'a mut dyn FnMut(&[u8]) -> Result<Vec<u8>, Fault>;

/// Counts whole floats by their bits and the name of their field. A hash map changes their order.
#[derive(Default)]
pub(super) struct WholeFloats(BTreeMap<(u64, String), u64>);

impl WholeFloats {
    /// Returns the floats of a value that would not return from an integer.
    pub(super) fn at_risk(value: &[u8], import: Import<'_>) -> WholeFloats {
        let (mut floats, text) = WholeFloats::as_integers(value);
        if !floats.0.is_empty()
            && let Ok(Packed(packed)) = serde_json::from_str(&{ text })
            && let Ok(again) = import(&packed)
        {
            let (kept, _) = WholeFloats::as_integers(&again);
            floats.0.retain(|float, count| kept.0.get(float) != Some(count));
        }
        floats
    }

    fn as_integers(value: &[u8]) -> (WholeFloats, String) {
        let (mut floats, mut text) = (WholeFloats::default(), String::new());
        // The export itself reports a malformed value.
        let _ = json::write(value, false, &mut text, &mut |name, number| {
            *floats.0.entry((number.to_bits(), name.to_owned())).or_default() += 1;
            Some((number as i128).to_string())
        });
        (floats, text)
    }

    /// Returns the JSON for one of these floats. The value of a line has lost the name of its field.
    pub(super) fn mark(&self, name: &str, number: f64) -> Option<String> {
        let ((bits, known), _) = self.0.range((number.to_bits(), name.to_owned())..).next()?;
        (*bits == number.to_bits() && (name.is_empty() || name == known)).then(|| json::marked_float(number))
    }
}
