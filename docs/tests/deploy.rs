//! Compares the files in `docs/deploy` with the code, the template and the tutorial.

use std::{collections::BTreeMap, io, process::ExitCode};

use raft_actor::storage::StorageError;
use raft_net_http::run::{EXIT_FAILED, EXIT_PORT_BUSY, cannot_start};

use crate::figure_2::read;

const PRODUCTION: &str = "docs/deploy/node.toml";
/// The values of these settings depend on the machines. All others are the same in every deployment.
const LOCAL: [&str; 8] =
    ["node_id", "data", "address", "peer_address", "members", "client_addresses", "certs", "backup_to"];

type Setup = BTreeMap<String, String>;

/// Accepts both the keys of a file and the names of environment variables.
fn setup_of<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Setup {
    let setting = |(name, value): (&str, &str)| {
        let name = name.trim().trim_start_matches("RAFT_").to_lowercase();
        let value = if LOCAL.contains(&name.as_str()) { "local" } else { value.trim_matches('"') };
        (name, value.to_owned())
    };
    pairs.map(setting).collect()
}

fn setup_in(file: &str) -> Setup {
    setup_of(read(file).lines().filter_map(|line| line.split_once(" = ")))
}

/// Returns the production settings that a container with these variables lacks or changes.
fn deviations<'a>(variables: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<String> {
    let image = read("docs/deploy/Dockerfile");
    let defaults = image.lines().filter_map(|line| line.strip_prefix("ENV ")).flat_map(str::split_whitespace);
    let mut actual = setup_of(defaults.filter_map(|word| word.split_once('=')));
    actual.extend(setup_of(variables));
    let mut production = setup_in(PRODUCTION);
    production.retain(|name, value| actual.get(name) != Some(value));
    production.into_keys().collect()
}

#[test]
fn the_template_and_the_tutorial_have_the_production_setup() {
    let production = setup_in(PRODUCTION);
    assert_eq!(["voters", "certs", "backup_to"].map(|name| &production[name]), ["3", "local", "local"]);
    assert_eq!(read("example-app/template/node.toml"), read(PRODUCTION));
    assert_eq!(setup_in("docs/tutorial/node.toml"), production);
}

/// After a change of the data path, all nodes look new, so the command would create an empty cluster.
#[test]
fn no_deployment_file_runs_init() {
    for file in ["Dockerfile", "compose.yaml", "kubernetes.yaml", "raft.service"] {
        let text = read(&format!("docs/deploy/{file}"));
        let lines = text.lines().filter(|line| !line.trim().starts_with('#'));
        let mut words = lines.flat_map(|line| line.split(|it: char| !it.is_alphanumeric()));
        assert!(words.all(|word| word != "init"), "{file}");
    }
}

/// Users copy these manifests, but no test makes a release build with them.
#[test]
fn every_manifest_names_the_rust_version_and_checks_for_overflows() {
    let version = format!("rust-version = \"{}\"", env!("CARGO_PKG_RUST_VERSION"));
    for file in [
        "Cargo.toml",
        "README.md",
        "docs/sqlite/Cargo.toml",
        "docs/sqlite/README.md",
        "docs/src/guides/shards.md",
        "docs/src/tutorial/shop.md",
        "example-app/composed/Cargo.toml",
        "example-app/template/Cargo.toml",
    ] {
        let text = read(file);
        assert!(text.lines().any(|line| line == version), "{file}");
        let profile = text.split("\n[").find(|table| table.starts_with("profile.release]")).expect(file);
        assert!(profile.lines().any(|line| line == "overflow-checks = true"), "{file}");
    }
}

#[test]
fn the_unit_overrides_nothing_of_the_production_setup() {
    let unit = read("docs/deploy/raft.service");
    let variables = unit.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('='));
    for name in setup_of(variables).keys() {
        assert!(!setup_in(PRODUCTION).contains_key(name), "{name}");
    }
}

#[test]
fn the_pods_have_the_production_setup() {
    let manifest = read("docs/deploy/kubernetes.yaml");
    let lines = Vec::from_iter(manifest.lines().map(str::trim));
    let variables = lines.windows(2).filter_map(|pair| {
        Some((pair[0].strip_prefix("- name: RAFT_")?, pair[1].trim_start_matches("value: ")))
    });
    assert_eq!(deviations(variables), ["backup_to"]);
    assert!(lines.contains(&"- secretRef: { name: raft-backups }"), "a required secret has `backup_to`");
}

/// The file is a trial on one machine, so it has no TLS, and one port per node.
#[test]
fn the_compose_file_has_the_production_setup_without_tls() {
    let file = read("docs/deploy/compose.yaml");
    let variables = file.lines().filter_map(|line| line.trim().strip_prefix("RAFT_")?.split_once(": "));
    assert_eq!(deviations(variables), ["certs", "client_addresses", "peer_address"]);
}

#[test]
fn systemd_restarts_a_node_except_after_a_fatal_error() {
    let permanent = format!("RestartPreventExitStatus={EXIT_FAILED}");
    assert!(read("docs/deploy/raft.service").lines().any(|line| line == permanent), "write `{permanent}`");
}

#[test]
fn a_shortage_is_no_fatal_error_unless_an_fsync_has_failed() {
    let code = |operation, source| cannot_start(StorageError::Io { operation, path: "log".into(), source });
    let [temporary, fatal] = [EXIT_PORT_BUSY, EXIT_FAILED].map(ExitCode::from);
    let [eio, enomem, enfile, emfile] = [5, 12, 23, 24].map(|it| move || io::Error::from_raw_os_error(it));
    for shortage in [enomem(), enfile(), emfile(), io::ErrorKind::OutOfMemory.into()] {
        assert_eq!(code("open", shortage), temporary);
    }
    assert_eq!([code("open", eio()), code("flush", enomem())], [fatal; 2]);
    // The fsync of a directory first opens it.
    assert_eq!(code("flush", emfile()), temporary);
}
