//! Keeps the open routes of a `Service` apart from its private ones.
//!
//! actix-web has no hook between its router and a handler, so the server guesses from the path whether a
//! request needs a login or a role. Guards and middleware can make that guess wrong. So it only chooses
//! between two routers, and a request that has skipped a check never enters the one with the private routes.

use actix_web::{
    HttpMessage, HttpRequest,
    guard::fn_guard,
    web::{self, ServiceConfig},
};
use raft_actor_protocol::CallerRole;

use crate::auth::caller::is_reserved;

/// The prefix of a copy of the open routes, which never runs. The router's map ends its search at the scope
/// of the private routes, so only this copy shows the others.
const LISTED: &str = "/raft/open-routes";

/// A parameter with one of these can match several segments.
const WILDCARDS: [char; 2] = ['*', '+'];

/// An extension of a request that must not reach a private route, with the role that its caller has proven.
#[derive(Clone, Copy)]
pub(super) struct OnlyOpen(pub(super) Option<CallerRole>);

/// Application data of a server in which only the open routes can lower a role.
struct Apart {
    has_open_routes: bool,
}

/// Adds the routes of an application. This function is public only for `raft-service`.
pub fn mount_apart(
    app: &mut ServiceConfig,
    open: Option<&dyn Fn(&mut ServiceConfig)>,
    private: &dyn Fn(&mut ServiceConfig),
) {
    app.app_data(Apart { has_open_routes: open.is_some() });
    let Some(open) = open else { return private(app) };
    let is_checked = fn_guard(|request| !request.req_data().contains::<OnlyOpen>());
    app.service(web::scope(LISTED).guard(fn_guard(|_| false)).configure(open))
        .service(web::scope("").guard(is_checked).configure(private))
        .configure(open);
}

/// The open route that a request probably means.
pub(super) struct OpenRoute<'a> {
    pub(super) pattern: String,
    name: Option<&'a str>,
    /// Whether a private route can have the path too, for another method or behind middleware.
    is_shared: bool,
}

impl<'a> OpenRoute<'a> {
    /// Returns `None` if a private route can be more specific, as `/rooms/mine` is beside `/rooms/{id}`.
    pub(super) fn of(request: &'a HttpRequest) -> Option<OpenRoute<'a>> {
        // The router matches the decoded path.
        let (map, path) = (request.resource_map(), request.match_info().as_str());
        request.app_data::<Apart>().filter(|it| it.has_open_routes && !is_reserved(path))?;
        let listed: String = format!("{LISTED}{path}");
        let pattern: String = map.match_pattern(&listed)?.strip_prefix(LISTED)?.to_owned();
        let private: Option<String> = map.match_pattern(path);
        let wins: bool = private.as_ref().is_none_or(|private| covers(private, &pattern));
        let is_shared: bool = private.is_some() || pattern.is_empty() || pattern.contains(WILDCARDS);
        wins.then(|| OpenRoute { pattern, name: map.match_name(&listed), is_shared })
    }
}

/// Returns whether each segment of a private pattern is at least as general as that of an open one. In doubt,
/// the private route wins, which gives status 401 and no wrong 200.
fn covers(private: &str, open: &str) -> bool {
    let is_tail = |segment: &str| ["{:.*}", "{:.+}", "{}*"].contains(&segment);
    let mut open = segments(open).into_iter();
    for private in segments(private) {
        match open.next() {
            Some(_) if is_tail(&private) => return true,
            Some(open) if open == private || (private == "{}" && !is_tail(&open)) => {}
            _ => return false,
        }
    }
    // Both match the path, so a shorter private pattern is the prefix of a service.
    true
}

/// Splits a pattern at the slashes outside of braces, and removes the names of its parameters.
fn segments(pattern: &str) -> Vec<String> {
    let (mut all, mut last) = (Vec::new(), String::new());
    let (mut depth, mut is_name): (usize, bool) = (0, false);
    for letter in pattern.chars() {
        is_name &= !":}".contains(letter);
        match letter {
            '/' if depth == 0 => all.push(std::mem::take(&mut last)),
            _ if is_name => {}
            _ => last.push(letter),
        }
        is_name |= letter == '{' && depth == 0;
        depth = (depth + usize::from(letter == '{')).saturating_sub(usize::from(letter == '}'));
    }
    all.push(last);
    all
}

/// Returns the name of the route that a request probably means, if that name can declare a role.
pub(super) fn name_of_route(request: &HttpRequest) -> Option<&str> {
    let path: &str = request.match_info().as_str();
    match request.app_data::<Apart>() {
        Some(_) if !is_reserved(path) || path.starts_with(LISTED) => OpenRoute::of(request)?.name,
        _ => request.resource_map().match_name(path),
    }
}

/// Leads a request that has passed all checks to the open routes, if it means one of them. `is_open` says
/// whether that route is open for the method of the request.
pub(super) fn steer(request: &HttpRequest, is_open: impl FnOnce() -> bool) {
    let is_decided: bool = request.extensions().contains::<OnlyOpen>();
    if !is_decided && OpenRoute::of(request).is_some_and(|route| !route.is_shared || is_open()) {
        request.extensions_mut().insert(OnlyOpen(Some(CallerRole::Client)));
    }
}
