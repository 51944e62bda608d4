//! The old names of settings, in files, environment variables and flags.

use std::{fs, process::Command};

use example_app::settings::Settings;
use raft_actor::Config;
use raft_net_http::settings::Sources;

use super::REFERENCE;
use crate::PROGRAM;

/// Sets each name in its source: 0 is the file, 1 the environment, and 2 a flag.
fn read(values: &[(usize, &str, u64)]) -> Config {
    let file = tempfile::NamedTempFile::with_suffix(".toml").unwrap();
    let mut text = "node_id = 1\ndata = 'd'\njoin = true\n".to_owned();
    let mut sources = Sources { file: Some(file.path().into()), ..Sources::default() };
    for (source, name, value) in values {
        match source {
            0 => text += &format!("{name} = {value}\n"),
            1 => _ = sources.environment.insert(format!("RAFT_{}", name.to_uppercase()), value.to_string()),
            _ => _ = sources.flags.insert(name.to_string(), value.to_string()),
        }
    }
    fs::write(&file, text).unwrap();
    Settings::read(&sources).unwrap().node.raft
}

fn run(command: &str, flags: &[&str]) -> (Option<i32>, String, String) {
    let output = Command::new(PROGRAM).args([command, "--config", REFERENCE]).args(flags).output().unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[test]
fn each_old_name_works_in_each_source() {
    for source in 0..3 {
        let config = read(&[
            (source, "cache_bytes_max", 1),
            (source, "writes_max", 2),
            (source, "write_bytes_max", 3 << 20),
            (source, "reads_max", 4),
            (source, "snapshot_rate_bytes", 5),
            (source, "auto_compaction_interval_ms", 6),
        ]);
        assert_eq!((config.log_cache_bytes_max, config.pending_writes_max), (1, 2));
        assert_eq!((config.pending_write_bytes_max, config.pending_reads_max), (3 << 20, 4));
        assert_eq!(config.snapshot_bytes_per_second, 5);
    }
}

#[test]
fn the_higher_source_wins_and_within_a_source_the_current_name() {
    for (old, winners) in [[2, 2, 2], [1, 2, 2], [1, 1, 2]].into_iter().enumerate() {
        let winner = |new| read(&[(old, "reads_max", 1), (new, "pending_reads_max", 2)]).pending_reads_max;
        assert_eq!([0, 1, 2].map(winner), winners, "the old name is in source {old}");
    }
}

#[test]
fn the_old_reference_file_loads_with_warnings() {
    let (code, _, warnings) =
        run("check-config", &["--pending-reads-max=9", "--client-addresses=1=lb:80,2=lb:80"]);
    assert_eq!((code, warnings.lines().count()), (Some(0), 6), "{warnings}");
    for warning in [
        "writes_max is a deprecated name; use pending_writes_max",
        "reads_max has no effect, because pending_reads_max overrides it",
        "auto_compaction_interval_ms has no effect",
    ] {
        assert!(warnings.contains(warning), "{warnings}");
    }
    let (code, _, error) = run("check-config", &["--writes-max=many"]);
    assert!(code == Some(1) && error.contains("pending_writes_max: "), "{error}");
}

#[test]
fn print_config_shows_old_names_as_current_ones() {
    let (_, text, _) = run("print-config", &["--writes-max=7"]);
    assert!(text.contains("\npending_writes_max = 7  # flag\n") && !text.contains("\nwrites_max"), "{text}");
    let line = text.lines().find(|line| line.starts_with("pending_reads_max"));
    assert!(line.unwrap().ends_with("reference.toml"), "{text}");
}
