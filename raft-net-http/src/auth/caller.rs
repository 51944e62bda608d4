//! The callers of requests, and what they may do. A certificate or a token says who they are.

use actix_web::{HttpMessage, HttpRequest, dev::RequestHead};
use raft_actor::types::{ClusterId, NodeId};
use raft_actor_protocol::{
    certificates::{CallerRole, node_name},
    error::ErrorKind,
};
use sha2::{Digest, Sha256};

use crate::auth::tokens::{Token, bearer};

/// The routes of this framework. The other routes belong to the application.
const RAFT_ROUTES: &str = "/raft/";

/// The path at which Prometheus expects the metrics.
const METRICS_ROUTE: &str = "/metrics";

/// The routes that need no certificate, because orchestrators and load balancers have none.
const HEALTH_ROUTES: [&str; 2] = ["/livez", "/readyz"];

/// The routes of this framework that change the cluster. They have their own guards, but the guard of the
/// server rejects a request first, and must name the right role.
const CONTROL_ROUTES: [&str; 18] = [
    "/raft/v1/members",
    "/raft/v1/size",
    "/raft/v1/leader",
    "/raft/v1/skip",
    "/raft/v1/snapshot",
    "/raft/v1/init",
    "/raft/v1/purge",
    "/raft/v1/outboxes/events",
    "/raft/v1/outboxes/skip",
    "/raft/v1/tables/rows",
    "/raft/v1/tables/check",
    "/raft/v1/tables/correct",
    "/raft/v1/compare",
    "/raft/v1/fault",
    "/raft/v1/shards",
    "/raft/v1/shards/give-up",
    "/raft/v1/shards/install",
    "/raft/v1/shards/open",
];

/// The routes that only operators may read.
const BACKUP_ROUTES: [&str; 4] =
    ["/raft/v1/backup", "/raft/v1/backup/error", "/raft/v1/backup/skipped", "/raft/v1/tables/export"];

/// Returns whether a path belongs to this framework.
pub(crate) fn is_reserved(path: &str) -> bool {
    path.starts_with(RAFT_ROUTES) || ["/raft", METRICS_ROUTE].contains(&path) || HEALTH_ROUTES.contains(&path)
}

/// Returns whether a certificate contains a name.
type HasName = Box<dyn Fn(&str) -> bool>;

/// The caller at the other end of a connection with TLS. Connections without TLS have none.
pub(crate) struct Caller {
    cluster: ClusterId,
    /// `None` if the caller has no certificate.
    certificate: Option<HasName>,
    role: Option<CallerRole>,
    /// The [`fingerprint`] of the certificate.
    fingerprint: u64,
}

impl Caller {
    #[cfg(feature = "tls")]
    pub(crate) fn new(cluster: ClusterId, certificate: Option<HasName>, encoded: &[u8]) -> Caller {
        let has_role =
            |role: &CallerRole| certificate.as_ref().is_some_and(|has| has(&role.name_in(cluster)));
        let role = CallerRole::ALL.into_iter().find(has_role);
        Caller { cluster, certificate, role, fingerprint: fingerprint(encoded) }
    }

    pub(crate) fn role(&self) -> Option<CallerRole> {
        self.role
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.certificate.is_some()
    }

    /// Returns whether the certificate belongs to this node.
    pub(crate) fn is_node(&self, node: NodeId) -> bool {
        self.certificate.as_ref().is_some_and(|has_name| has_name(&node_name(self.cluster, node)))
    }
}

/// Returns the first 64 bits of the SHA-256 hash, which the file of tokens and `openssl x509` also show.
fn fingerprint(credential: &[u8]) -> u64 {
    Sha256::digest(credential)[..8].iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte))
}

/// Names the certificate or the token that has given a request the role `operator`.
pub fn operator_of(request: &HttpRequest) -> String {
    let certified: Option<&Caller> =
        request.conn_data().filter(|it: &&Caller| it.role == Some(CallerRole::Operator));
    let has_token: bool = request.extensions().get() == Some(&Token::Known(CallerRole::Operator));
    match (certified, bearer(request.head()).filter(|_| has_token)) {
        (Some(caller), _) => format!("certificate {:016x}", caller.fingerprint),
        (None, Some(token)) => format!("token {:016x}", fingerprint(token.trim().as_bytes())),
        (None, None) => "anonymous".to_owned(),
    }
}

/// Returns an error if a caller may not send a request that needs this role. If it has both a certificate and
/// a token, the higher role counts. `caller` is `None` without TLS, and `token` is `None` if this node has no
/// tokens.
pub(crate) fn authorize(
    needed: CallerRole,
    caller: Option<&Caller>,
    token: Option<Token>,
) -> Result<(), (ErrorKind, String)> {
    let of_token = if let Some(Token::Known(role)) = token { Some(role) } else { None };
    let role = caller.and_then(|caller| caller.role).max(of_token);
    let (kind, reason) = match (role, caller) {
        (Some(role), _) if role >= needed => return Ok(()),
        (Some(role), _) => (ErrorKind::Forbidden, format!("the caller has the role {role}")),
        _ if token == Some(Token::Unknown) => {
            (ErrorKind::Unauthenticated, "this node does not know the token".to_owned())
        }
        (None, Some(caller)) if caller.has_certificate() => {
            let reason = format!("the certificate has no role in cluster {}", caller.cluster);
            (ErrorKind::Forbidden, reason)
        }
        (None, caller) => {
            let missing = match (caller, token) {
                (_, None) => "no certificate",
                (None, _) => "no token",
                _ => "neither a certificate nor a token",
            };
            (ErrorKind::Unauthenticated, format!("the caller has {missing}"))
        }
    };
    Err((kind, format!("rejected: this request needs the role {needed}, but {reason}\n")))
}

/// Returns the role that a caller needs for a path, or `None` if everyone may send the request. A route can
/// declare another role to the [guard](crate::guard).
pub(crate) fn role_for(request: &RequestHead) -> Option<CallerRole> {
    let path = request.uri.path();
    match request.method.is_safe() {
        true if HEALTH_ROUTES.contains(&path) => None,
        _ if BACKUP_ROUTES.contains(&path) => Some(CallerRole::Operator),
        false if CONTROL_ROUTES.contains(&path) => Some(CallerRole::Operator),
        true if path.starts_with(RAFT_ROUTES) || path == METRICS_ROUTE => Some(CallerRole::Viewer),
        _ => Some(CallerRole::Client),
    }
}

#[cfg(test)]
mod tests {
    use actix_web::{http::Method, test::TestRequest};

    use super::*;

    #[test]
    fn the_higher_role_of_certificate_and_token_counts() {
        let caller = |role| Caller {
            cluster: ClusterId(7),
            certificate: Some(Box::new(|_| false)),
            role,
            fingerprint: 0,
        };
        let check = |caller: Option<&Caller>, token| {
            authorize(CallerRole::Client, caller, token)
                .map_err(|(kind, reason)| (kind.http_status(), reason))
        };
        let (viewer, client) = (caller(Some(CallerRole::Viewer)), caller(Some(CallerRole::Client)));
        for token in
            [None, Some(Token::Missing), Some(Token::Unknown), Some(Token::Known(CallerRole::Viewer))]
        {
            assert_eq!(check(Some(&client), token), Ok(()));
            assert_eq!(check(Some(&viewer), token).expect_err("a viewer may only look").0, 403);
        }
        assert_eq!(check(Some(&viewer), Some(Token::Known(CallerRole::Client))), Ok(()));
        let nobody = Caller { certificate: None, ..caller(None) };
        let rejected = [
            (Some(&nobody), None, 401, "the caller has no certificate"),
            (Some(&nobody), Some(Token::Missing), 401, "the caller has neither a certificate nor a token"),
            (None, Some(Token::Missing), 401, "the caller has no token"),
            (None, Some(Token::Unknown), 401, "this node does not know the token"),
            (Some(&caller(None)), Some(Token::Missing), 403, "the certificate has no role in cluster 7"),
        ];
        for (caller, token, status, reason) in rejected {
            let error = check(caller, token).expect_err("the caller has no role");
            assert!(error.0 == status && error.1.trim_end().ends_with(reason), "{error:?}");
        }
    }

    #[test]
    fn each_route_needs_a_role_except_the_health_checks() {
        let role = |method: Method, path: &str| {
            role_for(TestRequest::with_uri(path).method(method).to_http_request().head())
        };
        assert_eq!(role(Method::GET, "/readyz"), None);
        assert_eq!(role(Method::GET, "/raft"), Some(CallerRole::Client));
        assert_eq!(role(Method::GET, "/raft/"), Some(CallerRole::Viewer));
        assert_eq!(role(Method::GET, "/raft/page.js"), Some(CallerRole::Viewer));
        assert_eq!(role(Method::GET, "/raft/status"), Some(CallerRole::Viewer));
        assert_eq!(role(Method::POST, "/raft/"), Some(CallerRole::Client));
        assert_eq!(role(Method::GET, "/raft/%76%31/cluster"), Some(CallerRole::Viewer));
        assert_eq!(role(Method::POST, "/readyz"), Some(CallerRole::Client));
        assert_eq!(role(Method::GET, "/readyz/jobs"), Some(CallerRole::Client));
        assert_eq!(role(Method::GET, "/raft/v1/cluster"), Some(CallerRole::Viewer));
        assert_eq!(role(Method::GET, "/metrics"), Some(CallerRole::Viewer));
        assert_eq!(role(Method::POST, "/raft/v1/members"), Some(CallerRole::Operator));
        assert_eq!(role(Method::GET, "/%72aft/v1/cluster"), Some(CallerRole::Client));
        assert_eq!(role(Method::GET, "/"), Some(CallerRole::Client));
    }
}
