//! The order of the folders in `raft-actor`, in the HTTP server and in the admin routes. It leaves no room
//! for a cycle between them.

use super::{assert_none, files, imports::imports};

/// The top-level modules of a crate. Each one may import only modules of earlier rows. `lib` stands for the
/// items that `lib.rs` defines itself.
type Layers = &'static [&'static [&'static str]];

const ACTOR: Layers = &[
    &["model"],
    &["codec", "core", "environment"],
    &["state"],
    &["actors"],
    &["node"],
    &["shards"],
    &["host"],
    &["backups"],
    &["internal"],
    &["lib"],
];

#[rustfmt::skip]
const SERVER: Layers = &[
    &["common", "nodes", "wire"],
    &["auth", "backups"],
    &["peer"],
    &["server"],
    &["api", "settings"],
    &["internal"],
    &["lib"],
];

const ADMIN: Layers = &[
    &["answer", "clock_skew"],
    &["state"],
    &["rpc"],
    &["survey"],
    &["divergence", "overview", "target"],
    &["routes"],
    &["internal", "responder"],
    &["lib"],
    &["client_addresses"],
];

fn violations(directory: &str, layers: Layers, files: &[(String, String)]) -> Vec<String> {
    let mut errors = Vec::new();
    for import in imports(directory, files) {
        let [from, to] = [&import.from, &import.to].map(|path| path.first().map_or("lib", String::as_str));
        let row = |module| layers.iter().position(|row| row.contains(&module));
        if row(from).is_none() {
            errors.push(format!("{}: add the module `{from}` to a layer in {}", import.file, file!()));
        } else if from != to && row(to) >= row(from) {
            errors.push(format!("{}: `{from}` must not import `{to}`", import.file));
        }
    }
    errors.dedup();
    errors
}

#[test]
fn modules_import_only_lower_layers() {
    let files = files(&[".rs"]);
    assert_none(&violations("raft-actor/src/", ACTOR, &files));
    assert_none(&violations("raft-net-http/src/", SERVER, &files));
    assert_none(&violations("raft-net-http/admin/src/", ADMIN, &files));
}

#[test]
fn a_planted_violation_is_found() {
    let real = files(&[".rs"]);
    for (directory, layers, file, code, expected) in [
        ("raft-actor/src/", ACTOR, "codec/new", "use crate::StateMachine;", "must not import `state`"),
        ("raft-net-http/src/", SERVER, "auth/new", "use crate::Endpoint;", "`auth` must not import `peer`"),
        ("raft-net-http/src/", SERVER, "settings/new", "use crate::Api;", "`settings` must not import `api`"),
        ("raft-net-http/src/", SERVER, "new", "use crate::Api;", "add the module `new`"),
        (
            "raft-net-http/admin/src/",
            ADMIN,
            "state/new",
            "use crate::Admin;",
            "`state` must not import `lib`",
        ),
    ] {
        let files = [&real[..], &[(format!("{directory}{file}.rs"), code.to_owned())]].concat();
        let errors = violations(directory, layers, &files);
        assert!(errors.iter().any(|error| error.contains(expected)), "{code}: {errors:?}");
    }
}

#[test]
fn only_the_tests_of_the_server_depend_on_the_client() {
    for package in ["raft-net-http", "raft-net-http/admin", "raft-net-http/protocol"] {
        let manifest = std::fs::read_to_string(super::root().join(package).join("Cargo.toml")).unwrap();
        let tables = manifest.split("\n[").filter(|table| !table.starts_with("dev-dependencies]"));
        for line in tables.flat_map(str::lines).filter(|line| !line.starts_with('#')) {
            let is_client = line.contains("raft-actor-client") || line.contains("raftctl");
            assert!(!is_client, "{package} must use raft-actor-protocol instead of: {line}");
        }
    }
}
