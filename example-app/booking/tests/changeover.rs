//! Changes the indexes by hand of release 0.1.6 over to declared ones, as the book describes.
//!
//! The current build passes `NotReady` on, and replays no old command. So an earlier one makes the switch to
//! logging rows.

use std::{
    collections::BTreeMap,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use raft_harness::{Processes, wait_for, wait_until};
use raft_service::raft_actor_client::Operator;
use serde_json::{Value, json};

use crate::{TIMEOUT, booking, call, call_once, headers, is_final, read, spawn, start_with, wanted};

const CLIENTS: u64 = 4;

/// Keeps the history short, because the test repeats each write.
const PAUSE: Duration = Duration::from_millis(30);

/// More requests than the clients send at a time.
const ROUND: u64 = 1_000_000;

/// More than one step of an index or of a drop.
const OLD_ROWS: usize = 250;

pub(crate) fn earlier(build: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_earlier-booking"));
    command.env("BOOKING_BUILD", build);
    command
}

/// A write with its final response.
struct Write {
    request: String,
    headers: String,
    body: String,
    response: (u16, Value),
}

/// What the clients have been told.
#[derive(Default)]
struct History {
    writes: Vec<Write>,
    /// The bookings that are neither cancelled nor about to expire, by their ids.
    kept: BTreeMap<u64, Value>,
}

#[derive(Default)]
struct Traffic {
    history: Mutex<History>,
    has_ended: AtomicBool,
}

impl Traffic {
    /// The clients compete for three rooms. Each `round` has its own keys, and the same times.
    fn start(self: &Arc<Self>, nodes: &Processes, round: u64) -> Vec<JoinHandle<()>> {
        self.has_ended.store(false, Ordering::Relaxed);
        let client = |client: u64| {
            let (traffic, addresses) = (self.clone(), nodes.addresses());
            thread::spawn(move || {
                let numbers = (round * ROUND + client..).step_by(CLIENTS as usize);
                let numbers = numbers.take_while(|_| !traffic.has_ended.load(Ordering::Relaxed));
                for number in numbers {
                    traffic.book(&addresses, number);
                    thread::sleep(PAUSE);
                }
            })
        };
        (0..CLIENTS).map(client).collect()
    }

    fn end(&self, clients: Vec<JoinHandle<()>>) {
        self.has_ended.store(true, Ordering::Relaxed);
        clients.into_iter().for_each(|client| client.join().unwrap());
    }

    /// Holds a room. Some holds expire, and some are paid or cancelled.
    fn book(&self, addresses: &[String], number: u64) {
        // Two clients want each slot. Their times differ, and overlap.
        let (slot, fate): (u64, u64) = (number % ROUND / 2, number % 7);
        let from: u64 = slot * 10 + number % 5;
        let body: String = wanted(&format!("room{}", slot % 3), from, from + 5);
        let body: String = if fate == 0 { body.replace(r#"seconds":3600"#, r#"seconds":1"#) } else { body };
        let (status, mut booking) = self.write(addresses, "POST /bookings".into(), number, body);
        if status == 409 {
            return;
        }
        let id: u64 = booking["id"].as_u64().unwrap_or_else(|| panic!("{status} {booking}"));
        let write = |request: String| self.write(addresses, request, number, String::new());
        match fate {
            0 => return,
            1 => return assert_eq!(write(format!("DELETE /bookings/{id}")).0, 204),
            2 | 3 => {
                booking["paid"] = json!(true);
                assert_eq!(write(format!("POST /bookings/{id}/payment")), (200, booking.clone()));
            }
            _ => {}
        }
        self.history.lock().unwrap().kept.insert(id, booking);
    }

    /// Tries the nodes in turn, with one key.
    fn write(&self, addresses: &[String], request: String, number: u64, body: String) -> (u16, Value) {
        let headers: String = headers("ada", &format!("{number}-{}", body.is_empty()));
        let mut addresses = addresses.iter().cycle().skip(number as usize % addresses.len());
        let attempt = || call_once(addresses.next()?, &request, &headers, &body).filter(is_final);
        let response: (u16, Value) = wait_for(TIMEOUT, &request, attempt);
        let write = Write { request, headers, body, response: response.clone() };
        self.history.lock().unwrap().writes.push(write);
        response
    }

    fn await_bookings(&self, count: usize) {
        let kept = || self.history.lock().unwrap().kept.len();
        for target in (kept() + 1..).take(count) {
            wait_until(TIMEOUT, "another booking", || kept() >= target);
        }
    }

    fn check_retries(&self, address: &str) {
        for Write { request, headers, body, response } in &self.history.lock().unwrap().writes {
            assert_eq!(call(address, request, headers, body), *response, "{request} {body}");
        }
    }

    fn check(&self, nodes: &Processes) {
        self.check_retries(&nodes.address(1));
        let History { writes, kept } = &*self.history.lock().unwrap();
        let held = writes.iter().filter(|it| it.response.0 == 201).map(|it| it.response.1["id"].as_u64());
        let mut ids: Vec<u64> = held.map(Option::unwrap).collect();
        ids.sort();
        assert_eq!(ids, Vec::from_iter(1..=ids.len() as u64), "each hold has taken the next id");
        assert!(writes.iter().any(|it| it.response.0 == 409), "no two clients have wanted the same time");

        let span = |it: &Value| (it["room"].to_string(), it["from"].as_u64(), it["to"].as_u64());
        let mut spans = Vec::from_iter(kept.values().map(span));
        spans.sort();
        for [a, b] in spans.array_windows() {
            assert!(a.0 != b.0 || a.2 <= b.1, "{a:?} overlaps {b:?}");
        }
        let expected: Vec<Value> = kept.values().cloned().collect();
        wait_until(TIMEOUT, "exactly the kept bookings", || all_bookings(&nodes.address(2)) == expected);
        compare(nodes);
    }
}

/// Waits until each node has applied all writes, and has the same state.
pub(crate) fn compare(nodes: &Processes) {
    let operator = Operator::new(nodes.addresses(), TIMEOUT);
    let compared = wait_for(TIMEOUT, "digests", || operator.compare().ok().filter(|it| it.gaps().is_empty()));
    assert_eq!((compared.digests.len(), compared.divergence(None)), (3, None));
}

pub(crate) fn all_bookings(address: &str) -> Vec<Value> {
    let (mut all, mut after): (Vec<Value>, Option<String>) = (Vec::new(), Some(String::new()));
    while let Some(cursor) = after {
        let page: Value = read(address, "ada", &format!("/me/bookings?limit=100&after={cursor}")).1;
        all.extend_from_slice(page["items"].as_array().unwrap());
        after = page["next"].as_str().map(str::to_owned);
    }
    all
}

fn upgrade(nodes: &mut Processes, traffic: &Traffic, program: fn() -> Command) {
    for node in nodes.nodes() {
        // After a crash, the new build replays entries that the old one has applied.
        if node == 2 {
            nodes.kill(node);
        } else {
            assert!(nodes.signal(node, "TERM").success());
        }
        spawn(nodes, node, program());
        assert_eq!(call(&nodes.address(node), "GET /readyz", "", "").0, 200);
        traffic.await_bookings(20);
    }
}

fn await_switch(nodes: &Processes) {
    for node in nodes.nodes() {
        wait_until(TIMEOUT, "the switch", || nodes.log(node).contains("the store logs rows"));
    }
}

#[test]
fn two_releases_change_the_indexes_over_under_traffic() {
    let (mut nodes, traffic) = (start_with(3, || earlier("commands")), Arc::<Traffic>::default());
    let clients = traffic.start(&nodes, 0);
    traffic.await_bookings(OLD_ROWS);
    upgrade(&mut nodes, &traffic, || earlier("both"));
    await_switch(&nodes);
    for address in nodes.addresses() {
        wait_until(TIMEOUT, "the indexes", || read(&address, "ada", "/is-ready").1 == true);
    }
    // No node may replay an entry from before that.
    let operator = Operator::new(nodes.addresses(), TIMEOUT);
    operator.take_snapshots().unwrap();
    upgrade(&mut nodes, &traffic, booking);
    wait_until(TIMEOUT, "version 3", || operator.cluster().is_ok_and(|it| it.members.version == 3));
    traffic.await_bookings(50);
    traffic.end(clients);
    traffic.check(&nodes);
}

#[test]
fn after_a_stop_of_all_nodes_the_old_data_gets_its_indexes() {
    let (mut nodes, traffic) = (start_with(3, || earlier("commands")), Arc::<Traffic>::default());
    let clients = traffic.start(&nodes, 0);
    traffic.await_bookings(OLD_ROWS);
    upgrade(&mut nodes, &traffic, || earlier("rows"));
    await_switch(&nodes);
    traffic.end(clients);
    compare(&nodes);
    nodes.nodes().for_each(|node| nodes.send_signal(node, "TERM"));
    nodes.nodes().for_each(|node| assert_eq!(nodes.wait_for_end(node, TIMEOUT), Ok(Some(0))));

    // Without the third node, the new version can't begin.
    (1..=2).for_each(|node| spawn(&mut nodes, node, booking()));
    let (address, body) = (nodes.address(1), wanted("room0", 0, 999));
    traffic.check_retries(&address);
    for (request, body) in [
        ("POST /bookings", &*body),
        ("DELETE /bookings/1", ""),
        ("GET /me/bookings", ""),
        ("GET /rooms/room0/availability?from=0&to=9", ""),
    ] {
        // A cluster without a leader also responds with 503.
        let is_of_program = |it: &(u16, Value)| is_final(it) || it.1.to_string().contains("not ready");
        // The follower passes on the refusal of the leader.
        for address in [nodes.address(1), nodes.address(2)] {
            let attempt =
                || call_once(&address, request, &headers("ada", "early"), body).filter(is_of_program);
            assert_eq!(wait_for(TIMEOUT, request, attempt).0, 503, "{request}");
        }
    }
    let clients = traffic.start(&nodes, 1);
    spawn(&mut nodes, 3, booking());
    traffic.await_bookings(50);
    traffic.end(clients);
    assert_eq!(call(&address, "POST /bookings", &headers("ada", "early"), &body).0, 409);
    traffic.check(&nodes);
}
