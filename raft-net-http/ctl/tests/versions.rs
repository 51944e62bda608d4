//! The framework's version on each node.

use raft_actor::FRAMEWORK_VERSION;
use serde_json::{Value, json};

use crate::{mock::always, run, support::Nodes};

/// Returns the last column of the table that `status` prints.
fn column(node: &str) -> Vec<String> {
    let status = run(node, &["status"]).unwrap();
    let table = status.split("\n\n").nth(1).unwrap();
    table.lines().map(|row| row.rsplit(' ').next().unwrap().to_owned()).collect()
}

fn status_json(node: &str) -> Value {
    serde_json::from_str(&run(node, &["status", "--json"]).unwrap()).unwrap()
}

#[test]
fn the_status_has_the_version_of_each_node_that_responds() {
    for mut nodes in [Nodes::start(3, 0), Nodes::start_groups(3, 0, &[&[1, 2, 3], &[2, 3]])] {
        nodes.stop(3);
        let version = FRAMEWORK_VERSION;
        assert_eq!(column(&nodes.address(1)), ["FRAMEWORK", version, version, "-"]);
        let versions = status_json(&nodes.address(1))["health"]["framework_versions"].take();
        assert_eq!(versions, json!({ "1": version, "2": version }));
    }
}

#[test]
fn a_verdict_that_overlooks_an_older_node_is_refused() {
    let mut cluster = status_json(&Nodes::start(3, 0).address(1));
    let refusal =
        |cluster: &Value| run(&always("200 OK", &cluster.to_string()), &["health"]).unwrap_err().to_string();
    cluster["health"]["framework_versions"] = json!({ "1": "0.2.0", "2": null, "3": "0.1.6" });
    assert_eq!(
        refusal(&cluster),
        "nodes 2, 3 run a release before 0.2.0; upgrade to 0.2.0 first, or stop all nodes and upgrade them \
         together; until then, use the raftctl of that release"
    );

    cluster["health"]["problems"] = json!([{ "name": "upgrade_needed", "nodes": [2, 3], "message": "" }]);
    assert_eq!(column(&always("200 OK", &cluster.to_string())), ["FRAMEWORK", "0.2.0", "<0.1.3", "0.1.6"]);

    // 0.1.2 sends no versions, and 0.1.1 no health.
    for (object, field) in [("/health", "framework_versions"), ("", "health")] {
        cluster.pointer_mut(object).unwrap().as_object_mut().unwrap().remove(field).unwrap();
        assert!(refusal(&cluster).starts_with("the contacted node runs a release before 0.2.0"));
    }
}

#[test]
fn the_status_lists_the_builds_while_they_differ() {
    for nodes in [Nodes::start(3, 0), Nodes::start_groups(3, 0, &[&[1, 2, 3], &[2, 3]])] {
        let builds = status_json(&nodes.address(1))["health"]["builds"].take();
        let build = builds["1"].as_str().unwrap();
        assert_eq!(builds, json!({ "1": build, "2": build, "3": build }));
        assert!(!run(&nodes.address(1), &["status"]).unwrap().contains("BUILD"));
    }
    let mut cluster = status_json(&Nodes::start(3, 0).address(1));
    cluster["health"]["builds"] = json!({ "1": "0000000a", "2": "0000000b", "3": "0000000a" });
    let status = run(&always("200 OK", &cluster.to_string()), &["status"]).unwrap();
    assert!(status.contains("BUILD     NODES\n0000000a  1, 3\n0000000b  2\n"), "{status}");
}

#[test]
fn the_option_prints_the_version_of_the_framework() {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_raftctl")).arg("--version").output().unwrap();
    let expected = format!("raftctl {FRAMEWORK_VERSION}\n");
    assert_eq!((output.status.code(), String::from_utf8(output.stdout).unwrap()), (Some(0), expected));
}
