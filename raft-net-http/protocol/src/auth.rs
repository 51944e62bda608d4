//! Authentication: the roles of callers, certificates for mTLS, and bearer tokens.

pub mod certificates;
pub mod tokens;
