//! Tests for reading and checking the settings.

use std::{collections::BTreeMap, io::Write, path::PathBuf, time::Duration};

use raft_actor::{GroupId, TokioRuntime, config::Config, types::NodeId};
use raft_actor_testkit::{MemoryLog, MemorySnapshots};
use raft_net_http::settings::{self, DEFINITIONS, Definition, Settings, SettingsError, Sources};

use crate::groups::Sum;

pub(crate) fn load(
    file: &str,
    environment: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<Settings, SettingsError> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    let mut written = tempfile::Builder::new().suffix(".toml").tempfile().expect("a temporary file");
    written.write_all(file.as_bytes()).expect("the file can be written");
    let sources = Sources {
        file: Some(written.path().to_owned()),
        environment: environment.iter().map(owned).collect(),
        flags: flags.iter().map(owned).collect(),
    };
    read(&sources)
}

/// Reads the settings. This also checks that the program reads every setting that it defines.
pub(crate) fn read(sources: &Sources) -> Result<Settings, SettingsError> {
    let mut values = sources.read(DEFINITIONS)?;
    let settings = Settings::read(&mut values);
    values.finish().map(|()| settings)
}

pub(crate) const SMALLEST: &str = r#"
    node_id = 1
    data = "d"
    members = ["1=127.0.0.1:7001"]
"#;

#[test]
fn settings_have_defaults() {
    let settings = load(SMALLEST, &[], &[]).expect("the settings are valid");
    assert_eq!(settings.raft, Config::default(), "the defaults are those of the library");
    assert_eq!((settings.address.as_str(), settings.peer_address), ("127.0.0.1:7001", None));
    assert_eq!(settings.members, BTreeMap::from([(NodeId(1), "127.0.0.1:7001".to_owned())]));
}

#[test]
fn a_removed_setting_is_refused_in_every_source_unless_it_changes_nothing() {
    let on =
        "voters_return initial_snapshot uniform_json feed_history fair_key_limits packed_keys".split(' ');
    for (name, today) in on.map(|name| (name, true)).chain([("client_routes", false)]) {
        for value in [true, false] {
            let (text, variable) = (value.to_string(), format!("RAFT_{}", name.to_uppercase()));
            let command = settings::command_with_settings(clap::Command::new("node"), DEFINITIONS);
            let option = format!("--{}{}", name.replace('_', "-"), if value { "" } else { "=false" });
            let parsed = Sources::from_matches(&command.get_matches_from(["node", &option]), DEFINITIONS);
            for result in [
                load(&format!("{SMALLEST}\n{name} = {value}"), &[], &[]),
                load(SMALLEST, &[(&variable, &text)], &[]),
                load(SMALLEST, &[], &[(name, &parsed.flags[name])]),
            ] {
                match result {
                    Ok(settings) => assert!(value == today && settings.raft == Config::default(), "{name}"),
                    Err(error) => {
                        assert!(value != today && error.problems.len() == 1, "{error}");
                        assert!(error.problems[0].starts_with(&format!("the setting {name} is gone")));
                    }
                }
            }
        }
    }
}

#[test]
fn a_switch_needs_no_value() {
    let command = settings::command_with_settings(clap::Command::new("node"), DEFINITIONS);
    let matches = command.get_matches_from(["node", "--join", "--self-repair", "--log-archive", "--drill"]);
    assert_eq!(Vec::from_iter(Sources::from_matches(&matches, DEFINITIONS).flags.into_values()), ["true"; 4]);
}

#[test]
#[should_panic = "the framework uses the name `drill`"]
fn a_program_can_not_take_a_name_of_the_framework() {
    let own = [Definition::new("drill", "false", "Whether the tool drills.")];
    let _ = Sources::default().read(&[DEFINITIONS, &own].concat());
}

#[test]
fn automatic_http_workers_leave_one_core_to_raft() {
    let cores = std::thread::available_parallelism().unwrap().get();
    for auto in ["auto", " Auto\r", "\"auto\""] {
        let settings = load(SMALLEST, &[("RAFT_HTTP_WORKERS", auto)], &[]).unwrap();
        assert_eq!(settings.http_workers, (cores - 1).clamp(1, 8));
    }
}

#[test]
fn options_override_variables_and_both_override_the_file() {
    let file = format!("{SMALLEST}\nhttp_workers = 2\npending_writes_max = 10\npending_reads_max = 10");
    let environment =
        [("RAFT_PENDING_WRITES_MAX", "20"), ("RAFT_PENDING_READS_MAX", "20"), ("RAFT_UNKNOWN", "x")];
    let settings = load(&file, &environment, &[("pending_reads_max", "30")]).expect("the settings are valid");
    assert_eq!(
        (settings.http_workers, settings.raft.pending_writes_max, settings.raft.pending_reads_max),
        (2, 20, 30)
    );
}

#[test]
fn a_node_can_start_with_environment_variables_only() {
    let environment = [
        ("RAFT_NODE_ID", "2"),
        ("RAFT_DATA", "/tmp/x"),
        ("RAFT_MEMBERS", "1=a:1, 2=b:2"),
        ("RAFT_HEARTBEAT_INTERVAL_MS", "20"),
        ("RAFT_FORWARD_WRITES", "false"),
    ];
    let settings = load("", &environment, &[]).expect("the settings are valid");
    assert_eq!((settings.node_id, settings.data), (NodeId(2), PathBuf::from("/tmp/x")));
    assert_eq!(settings.members[&NodeId(2)], "b:2");
    assert_eq!(settings.raft.heartbeat_interval, Duration::from_millis(20));
    assert!(!settings.raft.forward_writes);
}

#[test]
fn apply_inline_is_a_flag_a_variable_and_a_key() {
    let command = settings::command_with_settings(clap::Command::new("node"), DEFINITIONS);
    let flags =
        Sources::from_matches(&command.get_matches_from(["node", "--apply-inline"]), DEFINITIONS).flags;
    for settings in [
        load(SMALLEST, &[], &[("apply_inline", &flags["apply_inline"])]),
        load(SMALLEST, &[("RAFT_APPLY_INLINE", "on")], &[]),
        load(&format!("{SMALLEST}apply_inline = true"), &[], &[]),
    ] {
        assert!(settings.expect("the settings are valid").raft.apply_inline);
    }
}

#[test]
fn a_program_changes_a_default_by_repeating_its_definition() {
    let row = *DEFINITIONS.iter().find(|row| row.name == "apply_inline").unwrap();
    let definitions = [DEFINITIONS, &[Definition { default: "true", ..row }]].concat();
    assert!(Settings::read(&mut Sources::default().read(&definitions).unwrap()).raft.apply_inline);
    assert_eq!(settings::reference(&definitions).matches("apply_inline = ").count(), 1);
}

#[test]
fn the_first_definition_decides_whether_a_setting_is_required() {
    let definitions =
        [Definition::required("queue", "jobs", "A name."), Definition::new("queue", "", "A name.")];
    let mut values = Sources::default().read(&definitions).unwrap();
    values.text("queue");
    assert_eq!(values.finish().unwrap_err().problems, ["queue is not set; for example jobs"]);
}

#[test]
fn all_problems_are_reported_at_once() {
    let file = r#"
        node_id = 0
        members = ["1=127.0.0.1:7001", "1=127.0.0.1:7002", "two"]
        address = "nowhere"
        heartbeat_interval_ms = 500
        http_workers = "many"
        colour = "red"
    "#;
    let problems = load(file, &[], &[("election_timeout_max_ms", "100")])
        .expect_err("the settings are invalid")
        .problems;
    let contains = |words: &str| problems.iter().any(|problem| problem.contains(words));
    for words in [
        "colour is unknown",
        "node_id must be at least 1",
        "data is not set",
        "node 1 is named twice",
        "\"two\" is not of the form id=host:port",
        "\"nowhere\" is not of the form host:port",
        "heartbeat_interval must be at most a third",
        "election_timeout_min must be less than election_timeout_max",
        "http_workers",
    ] {
        assert!(contains(words), "one of the problems contains {words:?}: {problems:#?}");
    }
    assert_eq!(problems.len(), 9, "{problems:#?}");
}

#[test]
fn impossible_settings_are_rejected() {
    let problems =
        |flags: &[(&str, &str)]| load(SMALLEST, &[], flags).expect_err("the settings are invalid").problems;
    assert_eq!(problems(&[("http_workers", "100000")]), ["http_workers must be at most 256"]);
    let twice = problems(&[("members", "1=a:1,2=a:1")]);
    assert_eq!(twice, ["members: nodes 1 and 2 have the same address"]);
    let none = load("node_id = 1\ndata = \"d\"\nmembers = []", &[], &[]).expect_err("there are no members");
    assert!(none.problems[0].starts_with("members is not set; for example"), "{none}");
    load("node_id = 1\ndata = \"d\"\njoin = true\nmembers = []", &[], &[])
        .expect("the members come from the log");
}

#[test]
fn a_node_that_creates_its_cluster_must_be_a_member() {
    let error =
        load(SMALLEST, &[], &[("node_id", "7"), ("join", "false")]).expect_err("the node is not a member");
    assert_eq!(error.problems, ["members: this node (7) is missing"]);
}

#[test]
fn witnesses_and_priorities_must_belong_to_members() {
    let two = [("members", "1=a:1,2=b:2"), ("witnesses", "2"), ("priorities", "1=7, 2=0")];
    let settings = load(SMALLEST, &[], &two).expect("the settings are valid");
    assert_eq!((settings.witness, settings.witnesses.contains(&NodeId(2))), (false, true));
    assert_eq!(settings.priorities, BTreeMap::from([(NodeId(1), 7), (NodeId(2), 0)]));
    let problems =
        |flags: &[(&str, &str)]| load(SMALLEST, &[], flags).expect_err("the settings are invalid").problems;
    let wrong = problems(&[("witnesses", "2,x"), ("priorities", "3=1,1=256")]);
    assert_eq!(
        wrong,
        [
            "witnesses: \"x\" is not a node id",
            "priorities: \"1=256\" is not of the form id=priority, 0 to 255",
            "witnesses: node 2 is not one of the members",
            "priorities: node 3 is not one of the members",
        ]
    );
    let wrong = problems(&[("witness", "true"), ("join", "false")]);
    assert!(wrong[0].contains("`witnesses` contains this node (1)"), "{wrong:?}");
}

#[test]
fn a_missing_or_malformed_file_is_rejected() {
    let missing = Sources { file: Some(PathBuf::from("/nonexistent.toml")), ..Sources::default() };
    assert!(read(&missing).expect_err("the file is missing").problems[0].contains("/nonexistent.toml"));
    assert!(load("= what", &[], &[]).expect_err("the file is not TOML").problems[0].contains("cannot read"));
}

#[test]
fn the_reference_file_contains_every_setting_and_is_valid() {
    let reference = settings::reference(DEFINITIONS);
    assert!(DEFINITIONS.iter().all(|definition| reference.contains(&format!("{} = ", definition.name))));
    load(&reference, &[], &[]).expect("the file is valid");
}

#[test]
fn a_program_can_add_settings() {
    let own = [Definition::new("jobs_max", "1000", "Maximum number of jobs.")];
    let definitions = [DEFINITIONS, &own].concat();
    let read = |flag: &str| {
        let flags = [("node_id", "1"), ("data", "d"), ("members", "1=a:1"), ("jobs_max", flag)];
        let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let mut values =
            Sources { flags, ..Sources::default() }.read(&definitions).expect("there is no file");
        Settings::read(&mut values);
        let jobs_max = values.number("jobs_max", 1);
        values.finish().map(|()| jobs_max)
    };
    assert_eq!(read("7"), Ok(7));
    assert_eq!(read("0").expect_err("0 is too low").problems, ["jobs_max must be at least 1"]);
}

#[tokio::test]
async fn each_group_keeps_its_members_and_has_its_own_trace_and_backup() {
    let folder = tempfile::tempdir().unwrap();
    let flags = [("members", "1=127.0.0.1:1,2=127.0.0.1:2"), ("join", "false")];
    let mut settings = load(SMALLEST, &[], &flags).unwrap();
    settings.trace = Some(folder.path().join("trace"));
    let groups = settings.groups(TokioRuntime::current());
    let builder = |group| {
        let builder = groups.node(GroupId(group), Sum(0)).members([(NodeId(1), "127.0.0.1:1")]);
        builder.storage(MemoryLog::new()).snapshots(MemorySnapshots::new())
    };
    let node = settings.configure(builder(7)).unwrap().start().await.unwrap();
    assert_eq!(node.membership().await.voters().len(), 1);
    let trace = folder.path().join("trace.7").metadata().unwrap();
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&trace) & 0o777, 0o600);

    settings.restore = Some(folder.path().join("missing.backup"));
    let error = settings.configure(builder(8)).unwrap().start().await.unwrap_err();
    let expected = format!("cannot restore the backup {}:", folder.path().join("missing.backup.8").display());
    assert!(error.to_string().contains(&expected), "{error}");

    settings.restore = Some("s3://bucket/orders.backup".into());
    assert!(settings.configure(builder(9)).is_err_and(|it| it.to_string().contains("restore: a URL needs")));
    settings.raft.backup_to = Some("backups".to_owned());
    assert!(settings.configure(builder(9)).is_err_and(|it| it.to_string().contains("backup_to: ")));
    groups.shutdown().await;
}

#[test]
fn an_address_is_a_host_and_a_port() {
    let load = |address| load(SMALLEST, &[], &[("address", address)]);
    for valid in ["db_1.example.org.:1", "0.0.0.0:0", "[::1]:1", ":::1", "[fe80::1%2]:1", "fe80::1%eth0:1"] {
        assert_eq!(load(valid).expect(valid).address, valid);
    }
    for wrong in ["ftp://db:1", "user@db:1", "d b:1", "d%62:1", "db:1/x", "db:65536", "db", ":1"] {
        assert!(load(wrong).expect_err(wrong).to_string().contains("is not of the form host:port"));
    }
}

#[test]
fn the_described_settings_can_be_read_again() {
    for data in ["cafe\u{301}", "a\"b\\c\n\u{1b}", "007", "+7", "7", "true"] {
        let flags = [("node_id", "1"), ("members", "1=127.0.0.1:7001"), ("data", data)];
        let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let file = Sources { flags, ..Sources::default() }.describe(DEFINITIONS).unwrap();
        assert_eq!(load(&file, &[], &[]).expect(data).data, PathBuf::from(data));
    }
}

#[test]
fn a_template_can_add_the_own_entry_to_members_that_may_have_it() {
    let members = |list| load(SMALLEST, &[], &[("members", list)]).unwrap().members;
    assert_eq!(members("1=a:1,2=b:1,1=a:1"), members("1=a:1,2=b:1"));
}
