//! Watches continue on another node when theirs fails, and see every change once.

use std::{
    io::{BufRead, BufReader},
    sync::atomic::{AtomicI64, Ordering},
    thread,
    time::Duration,
};

use serde_json::{Value, json};

use super::{
    PROGRAM,
    harness::{Cluster, agent},
};

/// A number in an answer, which is a string.
fn number(value: &Value) -> i64 {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Watches all keys from revision 2 to revision `last`, which is 0 until it is known. Uses one node after the
/// other. Returns the revisions of all changes.
fn watch(addresses: &[String], first_node: usize, last: &AtomicI64) -> Vec<i64> {
    let (mut seen, mut next) = (Vec::new(), 2);
    let agent = agent(Duration::from_secs(3));
    for address in addresses.iter().cycle().skip(first_node) {
        // The last change can arrive before `last` is known.
        if (1..next).contains(&last.load(Ordering::Relaxed)) {
            break;
        }
        let request =
            json!({ "create_request": { "key": "AA==", "range_end": "AA==", "start_revision": next } });
        let Ok(answer) = agent.post(format!("http://{address}/v3/watch")).send(request.to_string()) else {
            thread::sleep(Duration::from_millis(20));
            continue;
        };
        for line in BufReader::new(answer.into_body().into_reader()).lines() {
            let Ok(message) = line.map(|line| serde_json::from_str::<Value>(&line).unwrap_or_default())
            else {
                break;
            };
            let events = message["result"]["events"].as_array().cloned().unwrap_or_default();
            seen.extend(events.iter().map(|event| number(&event["kv"]["mod_revision"])));
            if !events.is_empty() {
                next = number(&message["result"]["header"]["revision"]) + 1;
            }
            if last.load(Ordering::Relaxed) > 0 && next > last.load(Ordering::Relaxed) {
                return seen;
            }
        }
    }
    seen
}

#[test]
fn watches_see_every_change_once_while_nodes_are_killed() {
    let mut cluster = Cluster::started(PROGRAM, 3);
    let addresses: Vec<String> = cluster.nodes().map(|node| cluster.address(node)).collect();
    let last = AtomicI64::new(0);
    thread::scope(|scope| {
        let watches: Vec<_> = (0..6)
            .map(|node| {
                scope.spawn({
                    let (addresses, last) = (&addresses, &last);
                    move || watch(addresses, node, last)
                })
            })
            .collect();
        let mut revision = 0;
        for round in 0..6 {
            let node = 1 + round % 3;
            for write in 0..100 {
                // A write through a node that has no leader fails. Then the next one may succeed.
                let (status, answer) =
                    cluster.put(1 + (round + 1) % 3, &format!("key{}", write % 7), "value");
                revision = if status == 200 { number(&answer["header"]["revision"]) } else { revision };
                if write == 50 {
                    cluster.kill(node);
                }
            }
            cluster.start(node);
            cluster.wait_until_caught_up(node, Duration::from_secs(20));
        }
        let (status, answer) = cluster.put(1, "last", "");
        assert_eq!(status, 200, "{answer}");
        assert!(revision > 100, "most writes succeed");
        let revision = number(&answer["header"]["revision"]);
        last.store(revision, Ordering::Relaxed);
        for watch in watches {
            assert_eq!(watch.join().expect("the watch has ended"), (2..=revision).collect::<Vec<_>>());
        }
    });
}
