//! Routes that declare their role. The guard of the server runs before the router, and sees only the path and
//! the name of a route. So the name carries the role, and the guard can only guess the route.

use actix_web::{
    HttpRequest, Resource,
    guard::{GuardContext, fn_guard},
};
use raft_actor_protocol::CallerRole;

use super::open::{OnlyOpen, name_of_route};

const EVERYONE: &str = "raft-role-none";
const VIEWERS: &str = "raft-role-viewer";
pub(super) const OPERATORS: &str = "raft-role-operator";

/// Application data, which a request has only if it has really reached a resource with a lower role.
struct HasLowerRole;

/// Lets everyone read a resource, without a certificate or a token. See [`for_viewers`] for the conditions.
pub fn for_everyone(resource: Resource) -> Resource {
    with_role(resource.name(EVERYONE), None)
}

/// Lets viewers read a resource. This applies only to safe methods, such as `GET`, and replaces the name of
/// the resource.
///
/// In a `Service`, this works only in `with_open_routes`. In a server that you compose, an actix-web guard or
/// middleware can lead such a request to another handler. That handler runs, but its caller gets a refusal.
pub fn for_viewers(resource: Resource) -> Resource {
    with_role(resource.name(VIEWERS), Some(CallerRole::Viewer))
}

fn with_role(resource: Resource, role: Option<CallerRole>) -> Resource {
    let admits = move |request: &GuardContext<'_>| {
        let needed = if request.head().method.is_safe() { role } else { Some(CallerRole::Client) };
        request.req_data().get().is_none_or(|OnlyOpen(proven)| *proven >= needed)
    };
    resource.app_data(HasLowerRole).guard(fn_guard(admits))
}

/// Returns the role that the likely route of a request declares, or else `default`.
pub(super) fn declared_role(request: &HttpRequest, default: CallerRole) -> Option<CallerRole> {
    match name_of_route(request) {
        Some(EVERYONE) if request.method().is_safe() => None,
        Some(VIEWERS) if request.method().is_safe() => Some(CallerRole::Viewer),
        Some(OPERATORS) => Some(CallerRole::Operator),
        _ => Some(default),
    }
}

/// Call this after the router has run.
pub(super) fn has_reached_lower_role(request: &HttpRequest) -> bool {
    request.app_data::<HasLowerRole>().is_some()
}

/// Returns whether a request goes to a route for exactly its path, and not to a wildcard or a fallback.
pub(super) fn has_own_route(request: &HttpRequest) -> bool {
    request.match_pattern().is_some_and(|pattern| pattern == request.path())
}
