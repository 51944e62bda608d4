//! The clients of the test application during an upgrade: writers with idempotency keys, and a feed reader.

use std::{
    io::{BufRead, BufReader},
    sync::Mutex,
    thread,
    time::Duration,
};

use raft_harness::{http::agent, wait_for, wait_until};
use serde_json::{Value, json};

use super::TIMEOUT;

/// The reader follows the first one.
pub(super) const COUNTERS: [&str; 4] = ["a", "b", "c", "d"];

const WRITERS: usize = 3;
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone)]
struct Acknowledged {
    key: String,
    counter: &'static str,
    count: u64,
}

pub(super) struct Load {
    addresses: Vec<String>,
    agent: ureq::Agent,
    acknowledged: Mutex<Vec<Acknowledged>>,
}

/// The id and the count of the last event that the reader has got.
struct Cursor(String, u64);

pub(super) fn increment(counter: &str) -> Value {
    json!({ "Increment": { "key": counter } })
}

impl Load {
    pub(super) fn new(addresses: Vec<String>) -> Load {
        Load { addresses, agent: agent(Duration::from_secs(8)), acknowledged: Mutex::default() }
    }

    /// Runs the clients during `operate`, and then checks that each write was applied exactly once.
    pub(super) fn run_during(&self, operate: impl FnOnce() + Send) {
        let mut cursor = Cursor("0".to_owned(), 0);
        thread::scope(|scope| {
            let operator = scope.spawn(operate);
            thread::scope(|clients| {
                for _ in 0..WRITERS {
                    clients.spawn(|| {
                        while !operator.is_finished() {
                            self.write();
                            thread::sleep(PAUSE);
                        }
                    });
                }
                while !operator.is_finished() {
                    self.follow(&mut cursor);
                    thread::sleep(PAUSE);
                }
            });
        });
        let acknowledged = self.acknowledged.lock().unwrap().clone();
        println!("{} keyed writes were acknowledged", acknowledged.len());
        acknowledged.iter().for_each(|write| self.retry(self.any_node(), write));
        for counter in COUNTERS {
            let mut counts = Vec::from_iter(acknowledged.iter().filter(|it| it.counter == counter));
            counts.sort_by_key(|it| it.count);
            // After a lost write, a count repeats. After a write that was applied twice, one is missing.
            assert!(counts.iter().map(|it| it.count).eq(1..=self.count(counter)), "counter {counter}");
            for node in 1..=self.addresses.len() {
                assert_eq!(self.post(node, "query", &[], &json!(counter)), counts.len(), "node {node}");
            }
        }
        wait_until(TIMEOUT, "the end of the feed", || {
            self.follow(&mut cursor);
            cursor.1 == self.count(COUNTERS[0])
        });
    }

    /// Returns the number of acknowledged writes to a counter.
    pub(super) fn count(&self, counter: &str) -> u64 {
        self.acknowledged.lock().unwrap().iter().filter(|it| it.counter == counter).count() as u64
    }

    pub(super) fn wait_for_writes(&self, count: usize) {
        let written = || self.acknowledged.lock().unwrap().len();
        let wanted = written() + count;
        wait_until(TIMEOUT, "keyed writes", || written() >= wanted);
    }

    /// Repeats the oldest and the newest writes through a node.
    pub(super) fn retry_through(&self, node: usize) {
        let all = self.acknowledged.lock().unwrap().clone();
        all.iter().take(10).chain(all.iter().rev().take(10)).for_each(|write| self.retry(node, write));
    }

    fn retry(&self, node: usize, Acknowledged { key, counter, count }: &Acknowledged) {
        let output = self.post(node, "write", &[("idempotency-key", key.clone())], &increment(counter));
        assert_eq!(output, *count, "node {node} remembers the key {key}");
    }

    fn any_node(&self) -> usize {
        fastrand::usize(1..=self.addresses.len())
    }

    fn write(&self) {
        let (key, counter) = (fastrand::u128(..).to_string(), COUNTERS[fastrand::usize(..COUNTERS.len())]);
        let headers = [("idempotency-key", key.clone())];
        let attempt = || self.post_once(self.any_node(), "write", &headers, &increment(counter));
        let count = wait_for(TIMEOUT, "a keyed write", attempt).as_u64().expect("the output is a count");
        self.acknowledged.lock().unwrap().push(Acknowledged { key, counter, count });
    }

    /// Sends an idempotent request to one node, and retries while the node is unavailable.
    pub(super) fn post(&self, node: usize, route: &str, headers: &[(&str, String)], body: &Value) -> Value {
        let what = format!("node {node} to serve {route}");
        wait_for(TIMEOUT, &what, || self.post_once(node, route, headers, body))
    }

    fn post_once(&self, node: usize, route: &str, headers: &[(&str, String)], body: &Value) -> Option<Value> {
        let request = self.agent.post(format!("http://{}/raft/v1/{route}", self.addresses[node - 1]));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let mut response = request.send_json(body).ok()?;
        let text = response.body_mut().read_to_string().ok()?;
        assert!(matches!(response.status().as_u16(), 200 | 503 | 504), "node {node}: {text}");
        (response.status() == 200).then(|| serde_json::from_str(&text).expect("the response is JSON"))
    }

    /// Reads the feed of any node for two seconds. The ids of one release so reach the other.
    fn follow(&self, Cursor(id, count): &mut Cursor) {
        let url = format!("http://{}/events/{}", self.addresses[self.any_node() - 1], COUNTERS[0]);
        let request = agent(Duration::from_secs(2)).get(url).header("last-event-id", &*id);
        let Ok(response) = request.call() else { return };
        assert!(matches!(response.status().as_u16(), 200 | 503 | 504), "{response:?} after the id {id}");
        let mut event = Vec::new();
        for line in BufReader::new(response.into_body().into_reader()).lines().map_while(Result::ok) {
            if !line.is_empty() {
                event.push(line);
                continue;
            }
            let field = |name: &str| event.iter().find_map(|line| line.strip_prefix(name));
            assert_ne!(field("event: "), Some("behind"), "after the id {id}");
            if let (None, Some(data)) = (field("event: "), field("data: ")) {
                *count += 1;
                assert_eq!(data, count.to_string(), "the event after the id {id}");
            }
            field("id: ").inspect(|it| *id = (*it).to_owned());
            event.clear();
        }
    }
}
