//! The readers of the log and of the trace fail.

use std::{
    fs::File,
    io::{BufRead, BufReader, PipeReader, pipe},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
};

use super::{TIMEOUT, cluster, wait_for_write};
use crate::harness::{Cluster, wait_until};

fn dropped_lines(cluster: &Cluster) -> u64 {
    let response = cluster.agent.get(format!("http://{}/metrics", cluster.address(1))).call();
    let metrics = response.unwrap().body_mut().read_to_string().unwrap();
    metrics
        .lines()
        .find_map(|line| line.strip_prefix("raft_log_lines_dropped_total "))
        .unwrap()
        .parse()
        .unwrap()
}

/// Starts a node, and writes to it until it drops log lines.
fn dropping_node(log: impl Into<Stdio>) -> Cluster {
    let mut cluster = cluster(1);
    cluster.flags.push("--log=trace".to_owned());
    cluster.start_with_log(1, log);
    wait_until(TIMEOUT, "dropped lines", || {
        (0..10).for_each(|_| wait_for_write(&cluster, 1));
        dropped_lines(&cluster) > 0
    });
    wait_for_write(&cluster, 1);
    cluster
}

fn node_with_stopped_reader() -> (Cluster, PipeReader) {
    let (reader, writer) = pipe().unwrap();
    (dropping_node(writer), reader)
}

#[test]
fn a_node_works_if_its_log_reader_is_gone_or_its_log_disk_is_full() {
    let (reader, writer) = pipe().unwrap();
    drop(reader);
    for log in [Stdio::from(writer), File::options().write(true).open("/dev/full").unwrap().into()] {
        assert_eq!(dropping_node(log).signal(1, "TERM").code(), Some(0));
    }
}

#[test]
fn a_node_works_and_exits_if_its_log_reader_has_stopped() {
    let (mut cluster, _reader) = node_with_stopped_reader();
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
}

#[test]
fn a_reader_that_resumes_learns_of_the_gap_and_gets_the_last_line() {
    let (mut cluster, reader) = node_with_stopped_reader();
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || BufReader::new(reader).lines().try_for_each(|line| sender.send(line.unwrap())));
    while !lines.recv_timeout(TIMEOUT).unwrap().contains("log lines, because standard error did not accept") {
    }
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
    assert!(lines.iter().any(|line| line.ends_with("raft_net_http::server::exit: stopped")));
}

#[test]
fn a_node_works_and_exits_if_its_trace_file_hangs() {
    let mut cluster = cluster(1);
    assert!(Command::new("mkfifo").arg(cluster.trace(1)).status().unwrap().success());
    let _pipe = File::options().read(true).write(true).open(cluster.trace(1)).unwrap();
    cluster.traced = true;
    cluster.start(1);
    // The steps of these writes exceed the capacity of a pipe.
    (0..200).for_each(|_| wait_for_write(&cluster, 1));
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
}

#[test]
fn a_trace_on_a_full_disk_ends_with_an_error() {
    let mut cluster = cluster(1);
    cluster.flags.push("--trace=/dev/full".to_owned());
    cluster.start(1);
    cluster.wait_for_log(1, "the trace ends here");
    wait_for_write(&cluster, 1);
}
