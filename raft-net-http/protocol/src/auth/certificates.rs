//! The certificates of a cluster. Each holder has a folder with these files:
//!
//! | File | Content |
//! |---|---|
//! | `ca.pem` | The certificate of the authority that has signed all certificates of the cluster |
//! | `cert.pem` | The certificate of the holder |
//! | `key.pem` | Its private key |
//!
//! If a file is missing, its name in a Kubernetes TLS secret counts: `ca.crt`, `tls.crt` or `tls.key`.
//!
//! A certificate says who its holder is with a DNS name. Node 1 of cluster 7 has the name
//! `node-1.cluster-7.raft.internal`, and an operator has the name `operator.cluster-7.raft.internal`. Nothing
//! ever looks up these names.
//!
//! A client without a certificate needs only `ca.pem`, and proves with a [token](crate::tokens) who it is.

#[cfg(feature = "generate")]
mod authority;
#[cfg(feature = "certificates")]
pub(crate) mod files;
#[cfg(feature = "certificates")]
mod pem;

use std::{fmt, str::FromStr};

use raft_actor::types::{ClusterId, NodeId};

#[cfg(feature = "generate")]
pub use self::authority::{authority_expiry, create, create_for};
#[cfg(feature = "certificates")]
pub use self::files::Certificates;

/// The file with the certificate of the authority.
#[cfg(feature = "certificates")]
pub(crate) const AUTHORITY_FILE: &str = "ca.pem";
/// The file with the certificate of the holder.
#[cfg(feature = "certificates")]
pub(crate) const CERTIFICATE_FILE: &str = "cert.pem";
/// The file with the private key of the holder.
#[cfg(feature = "certificates")]
pub(crate) const KEY_FILE: &str = "key.pem";

/// Returns the name in the certificate of a node.
pub fn node_name(cluster: ClusterId, node: NodeId) -> String {
    format!("node-{node}.cluster-{cluster}.raft.internal")
}

/// The role of a caller, which decides what it may do. Each role includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerRole {
    /// Looks at the cluster.
    Viewer,
    /// Uses the application.
    Client,
    /// Controls the cluster.
    Operator,
}

impl CallerRole {
    /// All roles. The role that includes the others comes first.
    pub const ALL: [CallerRole; 3] = [CallerRole::Operator, CallerRole::Client, CallerRole::Viewer];

    /// Returns the name in the certificate of a caller with this role.
    pub fn name_in(self, cluster: ClusterId) -> String {
        format!("{self}.cluster-{cluster}.raft.internal")
    }
}

impl fmt::Display for CallerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CallerRole::Viewer => "viewer",
            CallerRole::Client => "client",
            CallerRole::Operator => "operator",
        })
    }
}

impl FromStr for CallerRole {
    type Err = String;

    fn from_str(text: &str) -> Result<CallerRole, String> {
        let role = CallerRole::ALL.into_iter().find(|role| role.to_string() == text);
        role.ok_or_else(|| format!("{text:?} is not a role; use operator, client or viewer"))
    }
}

/// Why certificates or tokens can't be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct CredentialError {
    /// The path of the file.
    pub file: String,
    /// Why it can't be used.
    pub reason: String,
}

/// Returns a function that adds a path to an error.
pub(crate) fn at<E: fmt::Display>(path: &std::path::Path) -> impl Fn(E) -> CredentialError {
    move |error| CredentialError { file: path.display().to_string(), reason: error.to_string() }
}
