//! Routes that declare their role. The guard of the server runs before the router, and sees only the path and
//! the name of a route. So the name carries the role.

use actix_web::{HttpRequest, Resource};
use raft_actor_protocol::CallerRole;

const EVERYONE: &str = "raft-role-none";
const VIEWERS: &str = "raft-role-viewer";
pub(super) const OPERATORS: &str = "raft-role-operator";

/// Lets everyone read a resource, without a certificate or a token. See [`for_viewers`] for the conditions.
pub fn for_everyone(resource: Resource) -> Resource {
    resource.name(EVERYONE)
}

/// Lets viewers read a resource. This applies only to safe methods, such as `GET`.
///
/// This replaces the name of the resource. Do not add an actix-web guard to it: the requests that such a
/// guard declines would reach later routes with the lower role.
pub fn for_viewers(resource: Resource) -> Resource {
    resource.name(VIEWERS)
}

/// Returns the role that the route of a request declares, or else `default`.
pub(super) fn declared_role(request: &HttpRequest, default: CallerRole) -> Option<CallerRole> {
    // The router matches the decoded path.
    match request.resource_map().match_name(request.match_info().as_str()) {
        Some(EVERYONE) if request.method().is_safe() => None,
        Some(VIEWERS) if request.method().is_safe() => Some(CallerRole::Viewer),
        Some(OPERATORS) => Some(CallerRole::Operator),
        _ => Some(default),
    }
}

/// Returns whether a request goes to a route for exactly its path, and not to a wildcard or a fallback.
pub(super) fn has_own_route(request: &HttpRequest) -> bool {
    request.match_pattern().is_some_and(|pattern| pattern == request.path())
}
