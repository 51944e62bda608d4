//! Authentication with mTLS or tokens, and authorization by role.

pub(crate) mod caller;
pub(crate) mod expiry;
pub(crate) mod logged_in;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(not(feature = "tls"))]
#[path = "tls/absent.rs"]
pub(crate) mod tls;
pub(crate) mod tokens;
