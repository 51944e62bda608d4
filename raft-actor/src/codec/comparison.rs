//! Compares a value with what its encoding decodes to. The encodings alone show neither a skipped field nor
//! an `untagged` variant.

use std::ops::{Deref, DerefMut};

use serde::{Serialize, de::value::Error};

use super::message_pack::{changed, have_same_encoding};

/// A field that may lose its value whenever the framework stores it, such as a cache.
///
/// The framework refuses a command, a row or a snapshot that does not read back as an equal value. All values
/// of this type are equal. Mark the field with `#[serde(skip)]`, and rebuild it on demand. The result of a
/// command must not depend on whether it is filled.
///
/// ```
/// use std::sync::OnceLock;
///
/// use raft_actor::Transient;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, PartialEq, Serialize, Deserialize)]
/// struct Text {
///     text: String,
///     #[serde(skip)]
///     words: Transient<OnceLock<usize>>,
/// }
///
/// let text = Text::default();
/// assert_eq!(*text.words.get_or_init(|| text.text.split_whitespace().count()), 0);
/// assert!(text == Text::default());
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Transient<T>(pub T);

impl<T> PartialEq for Transient<T> {
    fn eq(&self, _: &Transient<T>) -> bool {
        true
    }
}

impl<T> Eq for Transient<T> {}

impl<T> Deref for Transient<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Transient<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// Fails if the values differ. If `written` contains NaN, it differs even from itself, and only the encodings
/// count. This is public only for our store.
pub fn check_unchanged<T: PartialEq + Serialize>(written: &T, read: &T) -> Result<(), Error> {
    let is_unchanged = written == read || (has_nan(written) && have_same_encoding(written, read));
    if is_unchanged { Ok(()) } else { Err(changed()) }
}

/// Does the same for a caller that compares the encodings anyway.
pub(super) fn check_equal<T: PartialEq>(written: &T, read: &T) -> Result<(), Error> {
    if written == read || has_nan(written) { Ok(()) } else { Err(changed()) }
}

#[allow(clippy::eq_op, reason = "NaN differs from itself")]
fn has_nan<T: PartialEq>(value: &T) -> bool {
    value != value
}
