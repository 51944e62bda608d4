//! Ships a release with a bug, and returns to the previous executable, as the book describes.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    process::Command,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use raft_harness::{Processes, any_program::raftctl, wait_for, wait_until};
use serde_json::Value;

use crate::{
    TIMEOUT, book, booking, call, call_once,
    changeover::{all_bookings, compare, earlier},
    headers, is_final, spawn, start, wanted,
};

/// Restarts the nodes in turn, the leader last.
fn ship(nodes: &mut Processes, program: fn() -> Command) {
    let cluster = || call(&nodes.address(1), "GET /raft/v1/cluster", "", "").1;
    let leader = wait_for(TIMEOUT, "a leader", || cluster()["leader"].as_u64()) as usize;
    for node in [leader % 3 + 1, (leader + 1) % 3 + 1, leader] {
        assert!(nodes.signal(node, "TERM").success());
        spawn(nodes, node, program());
        raftctl(&nodes.addresses().join(","), &["health", "--all-members", "--wait", "5m"]).unwrap();
    }
}

/// Tries the nodes in turn with one key, like a client behind a load balancer.
fn hold(addresses: &[String], number: u64) -> (u16, Value) {
    let (headers, body) = (headers("ada", &number.to_string()), wanted("a", number * 20, number * 20 + 10));
    let mut addresses = addresses.iter().cycle();
    wait_for(TIMEOUT, "a hold", || {
        call_once(addresses.next()?, "POST /bookings", &headers, &body).filter(is_final)
    })
}

fn length_of(booking: &Value) -> u64 {
    booking["to"].as_u64().unwrap() - booking["from"].as_u64().unwrap()
}

#[test]
fn a_release_with_a_bug_is_rolled_back_without_a_failed_request() {
    let mut nodes = start(3);
    let (addresses, has_ended, held) = (nodes.addresses(), AtomicBool::new(false), Mutex::new(Vec::new()));
    assert_eq!(book(&addresses[0], "bob", "first", 1 << 40).0, 201);
    let await_length = |length: u64| {
        let is_last = || held.lock().unwrap().last().is_some_and(|it| length_of(it) == length);
        wait_until(TIMEOUT, "a booking by that build", is_last);
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
                let (status, booking) = hold(&addresses, number);
                assert_eq!(status, 201, "{booking}");
                held.lock().unwrap().push(booking);
                thread::sleep(Duration::from_millis(100));
            }
        });
        // The scope would wait for the client after a failure.
        let steps = catch_unwind(AssertUnwindSafe(|| {
            await_length(10);
            ship(&mut nodes, || earlier("faulty"));
            await_length(11);
            ship(&mut nodes, booking);
            await_length(10);
        }));
        has_ended.store(true, Ordering::Relaxed);
        steps.unwrap_or_else(|panic| resume_unwind(panic));
    });

    // The results of the faulty build stay, also for a retry.
    let held: Vec<Value> = held.into_inner().unwrap();
    let faulty: usize = held.iter().position(|it| length_of(it) == 11).unwrap();
    assert_eq!(hold(&addresses, faulty as u64), (201, held[faulty].clone()));
    assert_eq!(all_bookings(&addresses[1]), held);
    compare(&nodes);
}
