//! Tests every possible order of events in a small cluster, up to a limited number of actions. Each time
//! `TEST_EFFORT` doubles, the searches are one action deeper, which makes them about two to three times as
//! long.

use raft_actor::{core::Input, types::Term};
use raft_actor_testkit::{invariants::COMMITTED_IS_ON_A_QUORUM, seeds};
use raft_test_tools::search::{Bounds, Report, search, search_with};

#[track_caller]
fn run(bounds: Bounds) -> Report {
    let bounds = Bounds { depth: bounds.depth + seeds(1).ilog2() as usize, ..bounds };
    let report = search(bounds).expect("the cluster can start");
    if let Some((way, violation)) = &report.violation {
        panic!("{violation}\nafter\n  {}", way.join("\n  "));
    }
    println!("{} nodes, {} actions deep: {report:?}", bounds.nodes, bounds.depth);
    report
}

const ELECTION: Bounds = Bounds {
    nodes: 2,
    depth: 12,
    elected: false,
    timeouts: 2,
    heartbeats: 0,
    proposals: 1,
    reads: 0,
    crashes: 1,
    drops: 0,
    duplicates: 0,
    forgetful: false,
};

const LEADING: Bounds = Bounds { elected: true, depth: 6, timeouts: 1, reads: 1, drops: 1, ..ELECTION };

#[test]
fn two_nodes_without_a_leader_break_no_invariant() {
    let report = run(ELECTION);
    assert!(report.committed_max >= 1 && report.term_max >= Term(1), "a leader commits an entry: {report:?}");
}

#[test]
fn two_nodes_with_a_leader_break_no_invariant() {
    let report = run(LEADING);
    assert!(report.committed_max >= 2 && report.reads_ready > 0, "writes and reads succeed: {report:?}");
}

#[test]
fn three_nodes_without_a_leader_break_no_invariant() {
    run(Bounds { nodes: 3, depth: 5, crashes: 0, duplicates: 1, ..ELECTION });
}

#[test]
fn three_nodes_with_a_leader_break_no_invariant() {
    let report = run(Bounds { nodes: 3, depth: 4, drops: 0, duplicates: 1, ..LEADING });
    assert!(report.reads_ready > 0, "reads succeed: {report:?}");
}

#[test]
fn the_search_finds_a_disk_that_loses_its_data() {
    let bounds = Bounds { forgetful: true, drops: 0, reads: 0, timeouts: 0, depth: 8, ..LEADING };
    let report = search(bounds).expect("the cluster can start");
    let (_, violation) = report.violation.expect("the search finds the lost data");
    assert_eq!(violation.invariant, COMMITTED_IS_ON_A_QUORUM);
}

#[test]
fn a_transfer_between_busy_and_impaired_nodes_breaks_no_invariant() {
    let inputs = [
        Input::Transfer { to: None },
        Input::Housekeeping { is_busy: true },
        Input::Impaired { is_impaired: true },
    ];
    let bounds = Bounds { depth: 8, timeouts: 0, proposals: 0, reads: 0, crashes: 0, drops: 0, ..LEADING };
    let report = search_with(bounds, &inputs).expect("the cluster can start");
    assert!(report.violation.is_none() && report.term_max == Term(2), "{report:?}");
}
