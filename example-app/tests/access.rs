//! Which callers may use which routes, if the nodes have certificates and tokens.

use std::{collections::BTreeSet, process::Command};

use raft_harness::any_program::Cluster;

/// The roles that a route can need, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Nobody,
    Viewer,
    Client,
    Operator,
}

/// Returns the role that a route needs.
fn needed(route: &str) -> Role {
    let controls = [
        "/raft/v1/init",
        "/raft/v1/members",
        "/raft/v1/leader",
        "/raft/v1/size",
        "/raft/v1/skip",
        "/raft/v1/snapshot",
        "/raft/v1/purge",
        "/raft/v1/outboxes/events",
        "/raft/v1/outboxes/skip",
        "/raft/v1/tables/rows",
        "/raft/v1/tables/check",
        "/raft/v1/tables/correct",
        "/raft/v1/compare",
        "/raft/v1/shards",
        "/raft/v1/shards/give-up",
        "/raft/v1/shards/install",
        "/raft/v1/shards/open",
        "/v3/cluster/member/add",
        "/v3/cluster/member/promote",
        "/v3/cluster/member/remove",
        "/v3/cluster/member/update",
        "/v3/maintenance/transfer-leadership",
    ];
    match route.split_once(' ').expect("the route has a method") {
        ("GET", "/livez" | "/readyz" | "/raft/") => Role::Nobody,
        ("GET", "/raft/v1/backup" | "/raft/v1/backup/error" | "/raft/v1/backup/skipped") => Role::Operator,
        ("GET", "/raft/v1/tables/export") => Role::Operator,
        ("GET", path) if path.starts_with("/raft/") || ["/metrics", "/health"].contains(&path) => {
            Role::Viewer
        }
        ("POST", path) if controls.contains(&path) => Role::Operator,
        _ => Role::Client,
    }
}

/// Returns all routes in the tables of the reference pages, such as `GET /livez`.
fn routes() -> BTreeSet<String> {
    let page = concat!(include_str!("../../docs/src/reference/http-api.md"), include_str!("../API.md"));
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    let codes = rows.flat_map(|row| row.split('|').next().unwrap_or_default().split("`, `"));
    let codes = codes.map(|code| code.trim_end().trim_end_matches('`'));
    let routes = codes.filter_map(|code| match code.split_once(' ') {
        None if code.starts_with('/') => Some(format!("POST {code}")),
        Some(("GET" | "POST", _)) => Some(code.to_owned()),
        _ => None,
    });
    routes.collect()
}

/// Sends a request to each route, and returns the statuses.
fn statuses(address: &str, caller: &[String], routes: &BTreeSet<String>) -> Vec<u16> {
    let mut curl = Command::new("curl");
    for (number, route) in routes.iter().enumerate() {
        let (method, path) = route.split_once(' ').expect("the route has a method");
        // The body of an answer can be endless, so get only its head. This needs the same role.
        let request: &[&str] = if method == "GET" { &["--head"] } else { &["--data", "{}"] };
        curl.args((number > 0).then_some("--next"))
            .args(["--silent", "--insecure", "--max-time", "20", "--output", "/dev/null"])
            .args(["--write-out", "%{http_code} "])
            .args(request)
            .args(caller)
            .arg(format!("https://{address}{path}"));
    }
    let output = curl.output().expect("curl is installed");
    let statuses = String::from_utf8(output.stdout).expect("the statuses are numbers");
    statuses.split_whitespace().map(|status| status.parse().expect("the status is a number")).collect()
}

#[test]
fn each_route_needs_a_certificate_or_a_token_with_its_role() {
    let (for_shards, others): (BTreeSet<_>, BTreeSet<_>) =
        routes().into_iter().partition(|route| route.contains("/shards"));
    assert!(others.len() >= 25 && others.contains("POST /raft/v1/write"), "{others:?}");
    assert!(for_shards.contains("POST /raft/v1/shards"), "{for_shards:?}");
    check_roles(&[super::PROGRAM, "serve"], &others);
    check_roles(&[super::PROGRAM, "serve-sharded", "--groups", "1"], &for_shards);
}

fn check_roles(program: &[&str], routes: &BTreeSet<String>) {
    let cluster = Cluster::start_all(program, true);
    let file = |name: &str| cluster.credential(name).display().to_string();
    let with_certificate = |holder: &str| {
        let (certificate, key) = (format!("{holder}/cert.pem"), format!("{holder}/key.pem"));
        vec!["--cert".to_owned(), file(&certificate), "--key".to_owned(), file(&key)]
    };
    let with_token = |role: &str| {
        let token = std::fs::read_to_string(cluster.credential(&format!("{role}.token")));
        vec!["--header".to_owned(), format!("authorization: Bearer {}", token.expect("the file exists"))]
    };
    let both = [with_certificate("viewer"), with_token("client")].concat();
    let callers = [
        ("nobody", vec![], Role::Nobody),
        ("another node", with_certificate("node-2"), Role::Nobody),
        ("a certificate of a viewer", with_certificate("viewer"), Role::Viewer),
        ("a certificate of a client", with_certificate("client"), Role::Client),
        ("a certificate of an operator", with_certificate("operator"), Role::Operator),
        ("a token of a viewer", with_token("viewer"), Role::Viewer),
        ("a token of a client", with_token("client"), Role::Client),
        ("a token of an operator", with_token("operator"), Role::Operator),
        ("a viewer's certificate and a client's token", both, Role::Client),
    ];
    for (caller, options, role) in callers {
        let statuses = statuses(&cluster.addresses[0], &options, routes);
        assert_eq!(statuses.len(), routes.len(), "{caller}");
        for (route, status) in routes.iter().zip(statuses) {
            let is_rejected = status == 401 || status == 403;
            assert_eq!(is_rejected, needed(route) > role, "{route} with {caller}: {status}");
        }
    }
    check_refusals(&cluster.addresses[0], &with_token("viewer"), routes);
    if routes.contains("POST /v3/maintenance/alarm") {
        check_alarms(&cluster.addresses[0], &with_token("client"), &with_certificate("operator"));
    }
    // The answer to an unknown token takes a second, so this is only one request.
    let unknown = ["--header".to_owned(), "authorization: Bearer unknown".to_owned()];
    let route = BTreeSet::from(["GET /raft/v1/cluster".to_owned()]);
    assert_eq!(statuses(&cluster.addresses[0], &unknown, &route), [401]);
}

fn post(address: &str, caller: &[String], path: &str, body: &str) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--insecure", "--max-time", "20", "--data", body]).args(caller);
    let output = curl.arg(format!("https://{address}{path}")).output().expect("curl is installed");
    String::from_utf8(output.stdout).expect("the response is text")
}

/// A refusal names the role of the route, and not just the next higher one.
fn check_refusals(address: &str, viewer: &[String], routes: &BTreeSet<String>) {
    let controls = routes.iter().filter(|route| needed(route) == Role::Operator);
    for path in controls.filter_map(|route| route.strip_prefix("POST ")) {
        let refusal = post(address, viewer, path, "{}");
        assert!(refusal.contains("needs the role operator"), "{path}: {refusal}");
    }
}

/// Clients list the alarms, and only operators change them.
fn check_alarms(address: &str, client: &[String], operator: &[String]) {
    let send = |caller: &[String], action: &str| {
        let body = format!(r#"{{"action":"{action}","memberID":"1","alarm":"NOSPACE"}}"#);
        post(address, caller, "/v3/maintenance/alarm", &body)
    };
    for (action, was_active) in [("ACTIVATE", false), ("DEACTIVATE", true)] {
        assert!(send(client, action).contains("needs the role operator"));
        let list = send(client, "GET");
        assert!(list.contains("header") && list.contains("NOSPACE") == was_active, "{list}");
        assert!(send(operator, action).contains("NOSPACE"));
    }
}
