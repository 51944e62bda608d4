//! Checks the settings in `docs/deploy` on which the availability and the privacy of a cluster depend.

use raft_net_http::run::{EXIT_FAILED, EXIT_REFUSED};

use crate::figure_2::read;

/// Asserts that a file has each of these sequences of words, outside of comments.
#[track_caller]
fn assert_has(file: &str, parts: &[&str]) {
    let text = read(&format!("docs/deploy/{file}"));
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = Vec::from_iter(lines.flat_map(str::split_whitespace)).join(" ");
    for part in parts {
        assert!(format!(" {words} ").contains(&format!(" {part} ")), "{file} lacks `{part}`");
    }
}

#[test]
fn kubernetes_stops_no_pod_for_an_update_or_a_slow_start() {
    let startup = "startupProbe: httpGet: { path: /livez, port: clients, scheme: HTTPS }";
    assert_has("kubernetes.yaml", &["updateStrategy: type: OnDelete", "maxUnavailable: 1", startup]);
    assert_has("kubernetes.yaml", &["type: OnDelete rollingUpdate: null"]);
}

#[test]
fn systemd_restarts_a_node_unless_that_cannot_help() {
    let permanent = format!("RestartPreventExitStatus={EXIT_REFUSED} {EXIT_FAILED} TimeoutStopSec=45");
    let reload = "ExecReload=/bin/kill -HUP $MAINPID";
    assert_has("raft.service", &["Restart=always", "StartLimitIntervalSec=0", &permanent, reload]);
}

#[test]
fn every_deployment_heals_by_itself() {
    assert_has("raft.service", &["Environment=RAFT_SELF_REPAIR=true"]);
    assert_has("compose.yaml", &[r#"RAFT_SELF_REPAIR: "true""#]);
    assert_has("kubernetes.yaml", &[r#"name: RAFT_SELF_REPAIR value: "true""#]);
}

#[test]
fn the_state_is_private() {
    assert_has("raft.service", &["StateDirectoryMode=0700", "UMask=0077"]);
}

#[test]
fn the_image_has_the_repair_tool() {
    assert_has("Dockerfile", &["--features raft-storage-file/tool", "/source/target/release/raft-storage"]);
}

#[test]
fn a_node_drains_before_it_stops() {
    assert_has("raft.service", &["Environment=RAFT_DRAIN_PERIOD_MS=5000"]);
    assert_has("compose.yaml", &[r#"RAFT_DRAIN_PERIOD_MS: "3000""#, "stop_grace_period: 45s"]);
    let drain = r#"name: RAFT_DRAIN_PERIOD_MS value: "5000""#;
    assert_has("kubernetes.yaml", &[drain, "terminationGracePeriodSeconds: 45"]);
}

#[test]
fn the_pods_request_resources_and_are_restricted() {
    let restricted =
        ["allowPrivilegeEscalation: false", "drop: [ALL]", "seccompProfile: type: RuntimeDefault"];
    assert_has("kubernetes.yaml", &restricted);
    assert_has("kubernetes.yaml", &["runAsNonRoot: true", "resources: requests: { cpu: 500m, memory: 1Gi }"]);
}

#[test]
fn one_service_builds_the_image_without_secrets() {
    assert_has("compose.yaml", &["node1: <<: *node build:", "pull_policy: never"]);
    assert_eq!(read("docs/deploy/compose.yaml").matches("build:").count(), 1);
    assert_has("Dockerfile.dockerignore", &["**/certs", "**/data", "**/*.backup"]);
}

#[test]
fn haproxy_marks_forwarded_requests_and_keeps_quiet_watches() {
    assert_has("haproxy.cfg", &["option forwardfor", "timeout client 24h", "timeout server 24h"]);
}
