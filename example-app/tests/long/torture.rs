//! Injects each kind of fault a few times. The example `torture` can repeat them as often as you like.

use std::path::PathBuf;

use super::{
    PROGRAM,
    harness::torture::{HEADINGS, Kind, run},
};

/// Injects faults into a cluster and checks that no error was found.
fn check(kind: Kind, times: u64) {
    let row = run(PathBuf::from(PROGRAM), kind, times, 7);
    let row = row.unwrap_or_else(|why| panic!("cannot inject {}: {why}", kind.name()));
    println!("{HEADINGS}\n{row}");
    assert!(row.is_clean(), "{row:?}");
    assert_eq!(row.not_reached, 0, "every fault happens");
}

#[test]
fn no_write_is_lost_if_a_node_is_killed() {
    check(Kind::Kill, 2);
}

#[test]
fn no_write_is_lost_if_all_nodes_are_killed_at_once() {
    check(Kind::KillAll, 2);
}

#[test]
#[ignore = "needs strace"]
fn no_write_is_lost_if_a_node_is_killed_during_a_write() {
    check(Kind::KillAtWrite, 3);
}

#[test]
#[ignore = "needs strace"]
fn no_write_is_lost_if_a_node_is_killed_during_a_flush() {
    check(Kind::KillAtFlush, 3);
}

#[test]
#[ignore = "needs strace"]
fn no_write_is_lost_if_a_node_is_killed_during_a_rename() {
    check(Kind::KillAtRename, 2);
}

#[test]
#[ignore = "needs strace"]
fn a_node_stops_with_an_error_if_a_flush_fails() {
    check(Kind::FlushFails, 2);
}

#[test]
#[ignore = "needs strace"]
fn no_write_is_lost_if_a_node_cannot_allocate_space() {
    check(Kind::NoSpace, 1);
}

#[test]
fn a_node_that_was_frozen_returns_no_stale_data() {
    check(Kind::Freeze, 2);
}

mod as_root {
    use super::{Kind, check};

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn a_node_with_a_full_disk_continues_when_there_is_space() {
        check(Kind::DiskFull, 1);
    }

    #[test]
    #[ignore = "needs root and iproute2, to create network namespaces"]
    fn no_write_is_lost_if_the_network_is_partitioned() {
        check(Kind::Partition, 3);
    }
}
