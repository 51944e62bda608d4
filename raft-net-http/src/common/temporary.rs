//! Marks the refusals that a restart can heal, for the exit code. `CredentialError` and `SettingsError` carry
//! only text.

pub(crate) const NOT_VALID_YET: &str = "the certificate is not valid yet";

/// The end of any other such error.
pub(crate) const MAY_SUCCEED_LATER: &str = "; a later attempt may succeed";

pub(crate) fn is_temporary(reason: &str) -> bool {
    reason.contains(NOT_VALID_YET) || reason.contains(MAY_SUCCEED_LATER)
}
