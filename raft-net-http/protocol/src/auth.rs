//! Authentication: the roles of callers, certificates for mTLS, and bearer tokens.

#[doc(alias("TLS", "mTLS", "CA"))]
pub mod certificates;
pub mod tokens;
