//! Programs that read settings of their own together with those of the node.

use std::{fs, net::TcpStream, path::Path, process::Command, time::Duration};

use raft_harness::{any_program::raftctl, http::send, process::Process, wait_for};

use crate::programs::program;

const TIMEOUT: Duration = Duration::from_secs(60);

fn node(name: &str, directory: &Path, address: &str) -> Command {
    let mut command = Command::new(program(name));
    command.args(["--node-id=1", "--data=data", "--address", address, "--members", &format!("1={address}")]);
    command.arg("--insecure").current_dir(directory);
    command
}

/// Returns the exit code, and everything that the program has printed.
fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn await_server(address: &str) {
    wait_for(TIMEOUT, "the server", || TcpStream::connect(address).ok());
}

#[test]
fn help_and_check_config_cover_both_kinds_of_settings_and_the_storage() {
    let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
    let bank = |flags: &[&str]| run(node("bank-public", directory.path(), &address).args(flags));
    let (code, help) = bank(&["--help"]);
    assert!(code == 0 && help.contains("--api-keys") && help.contains("--check-config"), "{help}");
    let (own, _) = help.split_once("--cluster-id").unwrap();
    let (optional, required) = own.split_once("--api-keys").unwrap();
    assert!(optional.contains("--site") && !optional.contains("[required]"), "{help}");
    assert!(required.contains("[required]"), "{help}");
    for mode in ["--check-config", "--join=false"] {
        let (code, text) = bank(&[mode, "--http-workers=0"]);
        assert!(code == 1 && text.contains("api_keys is not set") && text.contains("http_workers"), "{text}");
    }
    assert_eq!(
        bank(&["--check-config", "--api-keys=anna=a"]),
        (0, "the configuration of node 1 is valid\n".into())
    );
    assert!(!directory.path().join("data").exists());

    let mut first = node("bank-public", directory.path(), &address);
    let first = Process::spawn(first.arg("--api-keys=anna=a")).unwrap();
    await_server(&address);
    drop(first);
    for (mode, expected) in [("--check-config", "data: "), ("--join=false", "cannot start")] {
        let (code, text) = bank(&[mode, "--api-keys=anna=a", "--cluster-id=2"]);
        assert!(code == 1 && text.contains(expected), "{text}");
    }
}

#[test]
fn the_public_api_of_the_guide_checks_its_own_callers() {
    let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
    fs::write(directory.path().join("node.toml"), "api_keys = [\"anna=a\", \"ben=b\"]").unwrap();
    let mut command = node("bank-public", directory.path(), &address);
    let bank =
        Process::spawn(command.arg("--config=node.toml").env("RAFT_SITE", "https://a.example")).unwrap();
    wait_for(TIMEOUT, "the cluster", || raftctl(&address, &["init"]).ok());
    let browse = |request: &str, key: &str| {
        let page = "host: api.example.com\r\norigin: https://a.example\r\nidempotency-key: 1\r\n\
                    access-control-request-method: POST\r\n";
        send(&*address, request, &format!("{page}authorization: Bearer {key}\r\n"), "")
    };
    for (method, key, status) in [("OPTIONS", "", "204"), ("POST", "c", "401"), ("POST", "b", "200")] {
        let response = browse(&format!("{method} /deposit/5"), key);
        assert_eq!(&response[9..12], status, "{response}");
        assert!(response.contains("access-control-allow-origin: https://a.example"), "{response}");
    }
    assert!(browse("GET /about", "").ends_with("A bank\n"));
    assert!(browse("POST /raft/v1/write", "b").starts_with("HTTP/1.1 403"));
    bank.signal("TERM");
    assert!(bank.wait_for_exit(TIMEOUT).success());
}

#[test]
fn a_program_with_own_settings_can_be_a_witness() {
    let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
    let mut command = node("bank-public", directory.path(), &address);
    let witness = Process::spawn(command.args(["--api-keys=anna=a", "--witness", "--join"])).unwrap();
    await_server(&address);
    for (request, status) in [("GET /livez", "200"), ("OPTIONS /deposit/5", "404")] {
        assert_eq!(&send(&*address, request, "host: localhost\r\n", "")[9..12], status, "{request}");
    }
    witness.signal("TERM");
    assert!(witness.wait_for_exit(TIMEOUT).success());
}

#[test]
fn a_sharded_program_reads_its_setting_from_each_source_by_the_same_rules() {
    let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
    fs::write(directory.path().join("node.toml"), "delay_ms = 2000").unwrap();
    let read = |name: &str, variable: &str, flags: &[&str]| {
        let mut command = node("sharded-settings", directory.path(), &address);
        run(command.env("OWN_NAME", name).env("RAFT_DELAY_MS", variable).args(flags))
    };
    for (name, variable, flags, code, expected) in [
        ("delay_ms", "", &[][..], 0, "1s"),
        ("delay_ms", "", &["--config=node.toml"], 0, "2s"),
        ("delay_ms", "3s", &["--config=node.toml"], 0, "3s"),
        ("delay_ms", "3s", &["--delay-ms=1m"], 0, "60s"),
        ("delay_ms", "soon", &[], 1, "delay_ms: "),
        ("delay_ms", "", &["--check-config", "--priorities=1=2"], 1, "priorities"),
        ("idle_timeout_ms", "", &[], 101, "the framework uses the name `idle_timeout_ms`"),
        ("address", "", &[], 101, "the framework uses the name `address`"),
        ("version", "", &[], 101, "the framework uses the name `version`"),
    ] {
        let (actual, text) = read(name, variable, flags);
        assert!(actual == code && text.contains(expected), "{name} {variable} {flags:?}: {actual} {text}");
    }
}

#[test]
fn a_default_of_the_program_counts_unless_the_operator_sets_another_value() {
    for (flags, expected) in [(&[][..], true), (&["--self-repair"], true), (&["--self-repair=false"], false)]
    {
        let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
        let mut template = Command::new(env!("CARGO_BIN_EXE_template"));
        template.args(node("counter", directory.path(), &address).get_args()).args(flags);
        template.args(["--api-users=ada=token", "--webhook=stderr"]);
        let process = Process::spawn(template.current_dir(directory.path())).unwrap();
        await_server(&address);
        drop(process);
        fs::write(directory.path().join("data/raft/HARDSTATE"), "damaged").unwrap();
        let (_, log) = run(&mut template);
        assert_eq!(log.contains("self-repair: "), expected, "{log}");
    }
}
