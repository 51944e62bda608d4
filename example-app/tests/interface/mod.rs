//! Pins what programs rely on: flags, settings, routes, metrics and exit codes.

mod exit_codes;
mod routes;

use std::{collections::BTreeSet, fs, process::Command};

use example_app::{commands::command_line, settings::definitions};
use raft_actor_admin::metrics::METRICS;
use raft_harness::pins;

use crate::{PROGRAM, harness::Cluster};

#[test]
fn an_update_adds_pins_but_never_removes_one() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let compare = |facts: &str, may_add| {
        let result = pins::compare(file.path(), &facts.split(' ').map(str::to_owned).collect(), may_add);
        (result.is_ok(), fs::read_to_string(&file).unwrap())
    };
    assert_eq!(compare("a b", false), (false, String::new()));
    assert_eq!(compare("a b", true), (true, "a\nb\n".to_owned()));
    assert_eq!(compare("a b", false), (true, "a\nb\n".to_owned()));
    assert_eq!(compare("a c", true), (false, "a\nb\n".to_owned()));
}

#[test]
fn subcommands_and_flags_are_pinned() {
    pins::check("tests/interface/commands.txt", pins::command_line(command_line()));
}

#[test]
fn settings_are_pinned() {
    let settings = definitions();
    let required = settings.iter().filter(|setting| setting.required).map(|setting| setting.name);
    let required = format!("required: {:?}", required.collect::<BTreeSet<_>>());
    let defaults = settings.iter().map(|setting| format!("{} = {:?}", setting.name, setting.default));
    pins::check("tests/interface/settings.txt", defaults.chain([required]));
}

#[test]
fn each_setting_is_a_file_key_and_an_environment_variable() {
    let names = || definitions().into_iter().map(|setting| setting.name);
    let file = tempfile::NamedTempFile::with_suffix(".toml").unwrap();
    fs::write(&file, names().map(|name| format!("{name} = 77\n")).collect::<String>()).unwrap();
    let variables = names().map(|name| (format!("RAFT_{}", name.to_uppercase()), "77"));
    for output in [
        Command::new(PROGRAM).args(["print-config", "--config"]).arg(file.path()).output(),
        Command::new(PROGRAM).arg("print-config").envs(variables).output(),
    ] {
        // A variable that is a path or another text keeps its type in the output.
        let text = String::from_utf8(output.unwrap().stdout).unwrap().replace("\"77\"", "77");
        assert!(!text.contains("# default"), "{text}");
        assert!(text.lines().filter_map(|line| Some(line.split_once(" = 77 ")?.0)).eq(names()), "{text}");
    }
}

#[test]
fn metrics_are_pinned() {
    let cluster = Cluster::started(PROGRAM, 1);
    let response = cluster.agent.get(format!("http://{}/metrics", cluster.address(1))).call();
    let text = response.unwrap().body_mut().read_to_string().unwrap();
    // Some metrics have no sample on a single node, so their labels come from the definitions.
    let defined = METRICS
        .iter()
        .map(|metric| (metric.name, metric.kind(), BTreeSet::from_iter(metric.labels.to_vec())));
    let mut metrics: Vec<_> = defined.collect();
    let mut family = ("", "");
    for line in text.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            family = declaration.split_once(' ').unwrap();
        } else if !line.starts_with('#') {
            assert!(line.starts_with(family.0), "{line} has no type");
            let labels = line.split(['{', ',']).filter_map(|pair| Some(pair.split_once('=')?.0));
            metrics.push((family.0, family.1, labels.filter(|label| *label != "le").collect()));
        }
    }
    assert!(text.contains("\nraft_info{"), "{text}");
    let facts = metrics.iter().map(|(name, kind, labels)| format!("{name} {kind} {labels:?}"));
    pins::check("tests/interface/metrics.txt", facts);
}
