//! Checks the files for Prometheus and Grafana.

use raft_actor::internal::PROBLEM_NAMES;
use raft_actor_admin::metrics::METRICS;
use serde_json::Value;

use crate::figure_2::read;

/// Returns the names of the metrics that a query contains.
fn metrics_in(query: &str) -> Vec<&str> {
    let words = query.split(|c: char| c != '_' && !c.is_alphanumeric());
    words.filter(|word| word.starts_with("raft_")).collect()
}

fn exists(name: &str) -> bool {
    let is_part = |part: Option<&str>| part.is_some_and(|part| ["_bucket", "_sum", "_count"].contains(&part));
    METRICS.iter().any(|metric| match metric.kind() {
        "histogram" => is_part(name.strip_prefix(metric.name)),
        _ => name == metric.name,
    })
}

/// Checks that the queries name metrics, and that all of them exist.
#[track_caller]
fn check<'a>(queries: impl IntoIterator<Item = &'a str>) {
    for query in queries {
        let names = metrics_in(query);
        assert!(!names.is_empty(), "{query:?} names no metric");
        for name in names {
            assert!(exists(name), "no node has the metric {name} of the query {query:?}");
        }
    }
}

#[test]
fn every_metric_in_an_alert_exists() {
    let rules = read("docs/src/operations/monitoring/alerts.yml");
    let queries: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("expr: ")).collect();
    assert_eq!(queries.len(), rules.matches("- alert: ").count(), "each alert has a query on one line");
    check(queries);
}

#[test]
fn every_metric_on_the_dashboard_exists() {
    let dashboard: Value =
        serde_json::from_str(&read("docs/src/operations/monitoring/grafana.json")).expect("it is JSON");
    let panels = dashboard["panels"].as_array().expect("the dashboard has panels");
    let targets_of = |panel: &'_ Value| panel["targets"].as_array().expect("a panel has queries").clone();
    let targets: Vec<Value> = panels.iter().flat_map(targets_of).collect();
    check(targets.iter().map(|target| target["expr"].as_str().expect("a query is text")));
    for target in panels.iter().filter(|panel| panel["type"] == "stat").flat_map(targets_of) {
        assert_eq!(target["instant"], true, "a range query keeps showing the last value of a dead cluster");
    }
    check(dashboard["templating"]["list"][1]["query"].as_str());
}

#[test]
fn a_metric_that_does_not_exist_is_found() {
    for name in ["raft_terms", "raft_disk_flush_seconds", "raft_term_bucket"] {
        assert!(!exists(name), "{name}");
    }
}

#[test]
fn every_alert_is_tested_and_every_alert_and_cause_is_explained() {
    let (tests, page) = (read("docs/tests/alerts.yml"), read("docs/src/operations/monitoring.md"));
    let rules = read("docs/src/operations/monitoring/alerts.yml");
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(tests.contains(&format!("\"{alert}\"")) && page.contains(&format!("`{alert}`")), "{alert}");
    }
    for (_, name) in raft_actor::status::Cause::NAMES {
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}

#[test]
fn the_tables_of_alarms_have_exactly_the_listed_problems() {
    let page = read("docs/src/operations/monitoring.md");
    let section = page.split("\n## ").find(|it| it.starts_with("Alarms\n")).expect("the section exists");
    let first_cells = section.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    let mut explained = Vec::from_iter(first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
    let of_example = ["store_full", "store_corrupt"];
    let mut listed = [PROBLEM_NAMES, &of_example].concat();
    explained.sort_unstable();
    listed.sort_unstable();
    assert_eq!(explained, listed);
}

#[test]
fn the_guide_pairs_each_optional_method_with_its_feature() {
    let page = read("docs/src/guides/custom-storage.md");
    let first_cells =
        Vec::from_iter(page.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next()));
    for (method, _) in raft_actor::internal::missing::METHODS {
        assert!(first_cells.iter().any(|cell| cell.contains(&format!("`{method}`"))), "{method}");
    }
}
