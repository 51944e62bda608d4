//! A setting means what was typed, in every source, or is refused with its name and the cause.

use std::{fs, io::ErrorKind, net::TcpListener, path::PathBuf, time::Duration};

use proptest::{prelude::*, sample::select, test_runner::RngSeed};
use raft_actor::types::{ClusterId, NodeId};
use raft_net_http::settings::{DEFINITIONS, Definition, Settings, Sources};

use crate::{
    parsers::texts,
    settings::{SMALLEST, load, read},
};

/// Prints the result, because `Settings` has no `PartialEq`.
fn meaning(file: &str, environment: &[(&str, &str)], flags: &[(&str, &str)]) -> String {
    format!("{:?}", load(file, environment, flags).unwrap())
}

#[test]
fn a_blank_value_sets_nothing_in_any_source() {
    let file = format!("{SMALLEST}\ncluster_id = 7\ntrace = 't'\nhttp_workers = 3");
    let expected = meaning(&file, &[], &[]);
    for Definition { name, .. } in DEFINITIONS {
        for blank in ["", " \r", "\"\""] {
            assert_eq!(meaning(&file, &[(&format!("RAFT_{}", name.to_uppercase()), blank)], &[]), expected);
            assert_eq!(meaning(&file, &[], &[(name, blank)]), expected, "{name}");
        }
        if !file.contains(&format!("{name} = ")) {
            assert_eq!(meaning(&format!("{file}\n{name} = ''"), &[], &[]), expected, "{name}");
        }
    }
    let settings = load(&file, &[("RAFT_CLUSTER_ID", "8")], &[("cluster_id", "")]).unwrap();
    assert_eq!(settings.cluster_id, ClusterId(8));
}

#[test]
fn usual_forms_mean_the_same_as_the_plain_one() {
    for (name, typed, plain) in [
        ("request_timeout_ms", "1m30s", "90000"),
        ("heartbeat_interval_ms", "20 ms", "20"),
        ("snapshot_bytes", "1.5GiB", "1610612736"),
        ("body_bytes_max", "8MB", "8000000"),
        ("scrub_bytes_per_second", "1 MiB/s", "1048576"),
        ("snapshot_bytes_per_second", "64mib/s", "67108864"),
        ("snapshot_bytes_per_second", "'1KI/S'", "1024"),
        ("clock_drift_percent_max", "5%", "5"),
        ("node_id", "1\n", "1"),
        ("join", "True\r", "true"),
        ("data", "\u{feff}'e'\r", "e"),
        ("address", "http://localhost:1/ ", "localhost:1"),
        ("members", "1=http://a:1/ 2=b:2;3=c:3\n", "1=a:1,2=b:2,3=c:3"),
        ("client_addresses", "1=http://a:1,", "1=a:1"),
    ] {
        let expected = meaning(SMALLEST, &[], &[(name, plain)]);
        assert_eq!(meaning(SMALLEST, &[], &[(name, typed)]), expected);
        assert_eq!(meaning(SMALLEST, &[(&format!("RAFT_{}", name.to_uppercase()), typed)], &[]), expected);
    }
    let file = "node_id = 1\ndata = 'd'\nwitnesses = [2]\npriorities = { 1 = 5 }\nsnapshot_entries = 1e6\n\
                lease_reads = 1\n[members]\n1 = 'Node1:1'\n2 = 'http://b:2'";
    let plain = [("witnesses", "2"), ("priorities", "1=5"), ("snapshot_entries", "1000000")];
    let plain = [&plain[..], &[("lease_reads", "true"), ("members", "1=Node1:1,2=b:2")]].concat();
    assert_eq!(meaning(file, &[], &[]), meaning(SMALLEST, &[], &plain));
    assert_eq!(load(file, &[], &[]).unwrap().members[&NodeId(1)], "Node1:1");
}

#[test]
fn a_wrong_value_is_one_problem_with_its_name_and_its_cause() {
    for (line, cause) in [
        ("cluster_id = true", "expected a number"),
        ("cluster_id = 'yes'", "expected a number"),
        ("cluster_id = 1.5", "decimal point"),
        ("cluster_id = -1", "negative"),
        ("cluster_id = [1]", "found an array"),
        ("cluster_id = nan", "expected a number"),
        ("snapshot_entries = 100.000", "decimal point"),
        ("snapshot_entries = '1MiB'", "only digits"),
        ("snapshot_bytes = '5s'", "units"),
        ("request_timeout_ms = '1.0005s'", "multiple of 1ms"),
        ("version_max = 4294967296", "at most"),
        ("insecure = 2", "true or false"),
        ("insecure = { a = 1 }", "found a table"),
        ("trace = true", "found a boolean"),
        ("data = 7", "found a number"),
        ("data = 'caf\u{fffd}'", "UTF-8"),
        ("address = 'https://a:1'", "certificates"),
        ("members = '1=https://a:1'", "certificates"),
        ("members = '1=0.0.0.0:1 2=b:1'", "wildcard"),
        ("members = '1=a:0 2=b:1'", "port 0"),
        ("peer_address = '127.0.0.1:7001'", "already uses this port"),
        ("peer_address = '127.1:7001'", "already uses this port"),
        ("snapshot_bytes_per_second = '1/s0'", "expected a number"),
        ("heartbeat_interval_ms = '2.000ms'", "thousands"),
        ("members = '1=a:1 2=http://A:1'", "the same address"),
        ("members = { 1 = 'a:1', 01 = 'b:1' }", "named twice"),
        ("members = ','", "is not set"),
        ("priorities = '1=2 1=3'", "named twice"),
        ("heartbeat_interval = '50ms'", "write heartbeat_interval_ms"),
        ("heartbeat_intervall = '50ms'", "write heartbeat_interval_ms"),
        ("Election-Timeout-Mxa = 900", "write election_timeout_max_ms"),
        ("adress = 'a:1'", "write address"),
        ("secure = true", "`--help` lists all settings"),
        ("colour = ''", "is unknown"),
    ] {
        let name = line.split(' ').next().unwrap();
        let others = SMALLEST.lines().filter(|other| !other.trim().starts_with(name));
        let file = others.chain([line]).collect::<Vec<_>>().join("\n");
        let problems = load(&file, &[], &[]).expect_err(line).problems;
        assert!(matches!(&problems[..], [it] if it.starts_with(name) && it.contains(cause)), "{problems:?}");
    }
}

#[test]
fn a_file_can_have_the_encodings_and_line_breaks_of_any_editor() {
    let directory = tempfile::tempdir().unwrap();
    let text = "\u{feff}node_id = 1\r\ndata = 'é'\r\njoin = true\r\n";
    for bytes in [
        text.as_bytes().to_vec(),
        text.replace('\n', "").into_bytes(),
        [text.as_bytes(), b"# caf\xe9"].concat(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ] {
        fs::write(directory.path().join("node.toml"), bytes).unwrap();
        let sources = Sources { file: Some(directory.path().join("node")), ..Sources::default() };
        assert_eq!(read(&sources).unwrap().data, PathBuf::from("é"));
    }
    let file = directory.path().join("node.toml");
    fs::write(&file, Vec::from_iter("node_id = 1".encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    let problems = read(&Sources { file: Some(file), ..Sources::default() }).unwrap_err().problems;
    assert!(problems[0].ends_with("save this file as UTF-8"), "{problems:?}");
}

#[test]
fn the_settings_of_a_program_use_the_same_parsers() {
    let variables = [
        ("RAFT_PORT", "tcp://10.0.0.1:7001"),
        ("RAFT_LEASE_SECONDS", "2m"),
        ("RAFT_CACHE", "2KiB"),
        ("RAFT_DELAY", "1.5ms"),
        ("RAFT_TAGS", "a b;c"),
        ("RAFT_EXPORT", "'out'"),
        ("RAFT_PROMPT", "'>' \r"),
    ];
    let names = ["port", "lease_seconds", "cache", "delay", "tags", "export", "prompt"];
    let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let sources = Sources { environment, ..Sources::default() };
    let mut values = sources.read(&names.map(|name| Definition::new(name, "9", ""))).unwrap();
    assert_eq!((values.number("port", 1), values.number("lease_seconds", 1)), (9, 120));
    assert_eq!((values.size("cache", 1), values.duration("delay")), (2048, Duration::from_micros(1500)));
    assert_eq!(values.list("tags"), ["a", "b", "c"]);
    assert_eq!((values.path("export"), values.text("prompt")), (Some("out".into()), "'>' ".to_owned()));
    values.finish().unwrap();
}

#[test]
fn the_check_finds_what_would_stop_the_start_and_creates_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    fs::write(path("file"), "no backup").unwrap();
    let data = path("new/data");
    let check = |flags: &[(&str, &str)]| {
        // Only a node that creates its cluster uses `restore` and `priorities` when it starts.
        let environment =
            [("RAFT_DATA", data.as_str()), ("RAFT_JOIN", "false"), ("RAFT_TRUST_LOOPBACK", "1")];
        load(SMALLEST, &environment, flags).unwrap().check().map_err(|error| error.to_string())
    };
    for (name, value, problem) in [
        ("address", "0.0.0.0:1", "address: other machines can reach 0.0.0.0:1"),
        ("peer_address", "[::]:1", "peer_address: other machines can reach"),
        ("data", &path("file/data"), "is not a directory"),
        ("trace", &path("missing/trace"), "trace: cannot use the directory"),
        ("restore", &path("file"), "restore: cannot restore"),
        ("priorities", "1=0", "members: "),
    ] {
        let error = check(&[(name, value)]).expect_err(problem);
        assert!(error.contains(problem), "{error}");
    }
    assert_eq!(check(&[("address", "0.0.0.0:1"), ("insecure", "true"), ("trace", &path("trace"))]), Ok(()));
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);

    let (all, deleted) = (path(""), path("deleted"));
    let restore = [("data", all.as_str()), ("restore", deleted.as_str())];
    assert!(check(&restore).is_err(), "a stray file is no data");
    fs::create_dir(path("snapshots")).unwrap();
    fs::write(path("snapshots/1-1.snap"), "").unwrap();
    assert_eq!(check(&restore), Ok(()));
}

#[test]
fn the_check_refuses_tokens_on_a_port_that_also_serves_the_nodes() {
    let (tokens, data) = (tempfile::NamedTempFile::new().unwrap(), tempfile::tempdir().unwrap());
    let paths = [("tokens", tokens.path().to_str().unwrap()), ("data", data.path().to_str().unwrap())];
    let check = |flag| load(SMALLEST, &[], &[paths[0], paths[1], flag]).unwrap().check();
    let error = check(("insecure", "false")).unwrap_err().to_string();
    assert!(["trust_loopback: ", "`certs`", "`peer_address`"].iter().all(|it| error.contains(it)), "{error}");
    assert_eq!([("peer_address", "127.0.0.1:7101"), ("insecure", "true")].map(check), [Ok(()), Ok(())]);
}

#[test]
fn a_wildcard_is_refused_only_among_the_members_of_a_new_cluster() {
    let flags = [("members", "1=0.0.0.0:7001"), ("client_addresses", "1=0.0.0.0:7001,2=:::7001")];
    let settings = load(SMALLEST, &[], &flags).unwrap();
    assert_eq!(settings.members[&NodeId(1)], "0.0.0.0:7001");
    assert_eq!(settings.client_addresses[&NodeId(2)], "[::]:7001");

    let data = tempfile::tempdir().unwrap();
    let flags = [("members", "1=0.0.0.0:1,2=0.0.0.0:2"), ("data", data.path().to_str().unwrap())];
    fs::create_dir(data.path().join("raft")).unwrap();
    assert!(load(SMALLEST, &[], &flags).unwrap_err().to_string().contains("wildcard"));
    fs::write(data.path().join("raft/META"), "").unwrap();
    assert_eq!(load(SMALLEST, &[], &flags).unwrap().members.len(), 2);
}

#[test]
fn two_addresses_share_a_port_exactly_if_the_machine_allows_it() {
    for (clients, peers) in [("[::]", "0.0.0.0"), ("127.0.0.1", "[::1]"), ("0.0.0.0", "localhost")] {
        let first = TcpListener::bind(format!("{clients}:0"));
        let port = first.as_ref().map_or(7001, |first| first.local_addr().unwrap().port());
        let (clients, peers) = (format!("{clients}:{port}"), format!("{peers}:{port}"));
        let collides =
            first.is_ok() && TcpListener::bind(&peers).is_err_and(|it| it.kind() == ErrorKind::AddrInUse);
        let loaded = load(SMALLEST, &[], &[("address", &clients), ("peer_address", &peers)]);
        assert_eq!(loaded.is_err(), collides, "{clients} {peers}");
    }
}

fn flags() -> impl Strategy<Value = Vec<(&'static str, String)>> {
    let of = |names: &'static [&'static str], pattern: &'static str| (select(names), pattern).boxed();
    let any_name = select(DEFINITIONS).prop_map(|definition| definition.name);
    let flag = prop_oneof![
        of(&["data", "trace", "restore"], "[0-9]{1,2}|true|~/a|(?s:.{0,6})"),
        of(&["snapshot_bytes", "body_bytes_max"], "[1-9][0-9]{0,18}|[1-9]\\.5 ?(kB|MiB)\r?"),
        of(&["digest_interval_ms", "shutdown_timeout_ms"], "[0-9]{1,3}( ?ms|s|m30s)?"),
        of(&["members", "client_addresses"], "1 ?= ?(http://)?A:1[,; \n]2=\\[::1\\]:2,?"),
        of(&["join", "insecure"], "[01]|'yes'|Off|"),
        (any_name, texts()).boxed(),
    ];
    prop::collection::vec(flag, 0..5)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(400) })]

    #[test]
    fn a_printed_configuration_reads_back_the_same(flags in flags()) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "node_id = 1\ndata = 'd'\ncluster_id = 2.0\nmembers = { 1 = 'a:1' }").unwrap();
        let flags = flags.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let sources = Sources { file: Some(file.path().into()), flags, ..Sources::default() };
        let printed = sources.describe(DEFINITIONS).unwrap();
        let [before, after] = [read(&sources), load(&printed, &[], &[])];
        let print = |result: Result<Settings, _>| format!("{result:?}");
        prop_assert_eq!(print(before), print(after));
    }
}

#[test]
fn a_variable_that_almost_names_a_setting_gets_a_warning() {
    let names = ["RAFT_TOKEN", "RAFT_REQUEST_TIMEOUT", "RAFT_TOKENS", "RAFT_WITNESS", "RAFT_PORT", "TOKEN"];
    let environment = names.map(|name| (name.to_owned(), "1".to_owned())).into_iter().collect();
    let mut warnings = Sources { environment, ..Sources::default() }.warnings(DEFINITIONS);
    warnings.sort();
    let expected = [
        "warning: RAFT_REQUEST_TIMEOUT is ignored; the setting is RAFT_REQUEST_TIMEOUT_MS",
        "warning: RAFT_TOKEN is ignored; the setting is RAFT_TOKENS",
    ];
    assert_eq!(warnings, expected);
}

#[test]
fn a_typo_in_a_variable_gets_a_warning_but_the_variables_of_others_get_none() {
    let own = ["webhook_timeout_ms", "ports", "service_port"].map(|name| Definition::new(name, "1", ""));
    let warnings = |name: &str, value: &str| {
        let environment = [(name.to_owned(), value.to_owned())].into();
        Sources { environment, ..Sources::default() }.warnings(&[DEFINITIONS, &own].concat())
    };
    for (typed, meant) in [
        ("RAFT_WEBHOK_TIMEOUT", "RAFT_WEBHOOK_TIMEOUT_MS"),
        ("RAFT_NODEID", "RAFT_NODE_ID"),
        ("RAFT_DAAT", "RAFT_DATA"),
        ("RAFT_JOIN\n", "RAFT_JOIN"),
    ] {
        let expected = format!("warning: {} is ignored; the setting is {meant}", typed.escape_debug());
        assert_eq!(warnings(typed, "1"), [expected]);
    }
    for (name, value) in [
        ("RAFT_PORT", "tcp://10.0.0.1:7001"),
        ("RAFT_PORT_7001_TCP", "tcp://10.0.0.1:7001"),
        ("RAFT_PORT_7001_TCP_ADDR", "10.0.0.1"),
        ("RAFT_PORT_7001_TCP_PORT", "7001"),
        ("RAFT_SERVICE_HOST", "10.0.0.1"),
        ("RAFT_SERVICE_PORT_A", "7001"),
        ("RAFT_DEVELOPMENT", "1"),
        ("RAFT_EXIT_WITH_PARENT", "1"),
    ] {
        assert_eq!(warnings(name, value), [""; 0], "{name}");
    }
}

#[test]
fn a_syntax_error_has_its_position_and_its_reason_but_not_the_value() {
    for (line, reason) in [
        ("secret = hunter2", "column 10: string values must be quoted"),
        ("secret = \"hunter2", "column 18: invalid basic string"),
        ("data = 'hunter2'", "column 1: duplicate key"),
    ] {
        let error = load(&format!("data = 'd'\n{line}\n"), &[], &[]).unwrap_err().to_string();
        assert!(error.contains(&format!("line 2, {reason}")) && !error.contains("hunter2"), "{error}");
    }
}
