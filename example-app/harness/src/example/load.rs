//! Writers that write each key only once, so that every write can be identified.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::{agent, wait_until};

/// A write that succeeded.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    /// The key. The value is the same text.
    pub key: String,
    /// The revision from the response.
    pub revision: i64,
}

/// The results of all writers.
#[derive(Clone, Debug, Default)]
pub struct Record {
    pub acknowledged: Vec<Acknowledged>,
    /// Keys whose write got no response, or an error. The write may have been applied.
    pub unknown: Vec<String>,
    /// The number of successful reads.
    pub reads: u64,
    /// Reads that did not return a write that was acknowledged before they began.
    pub stale_reads: Vec<String>,
}

/// Running writers.
pub struct Load {
    stopping: Arc<AtomicBool>,
    record: Arc<Mutex<Record>>,
    answers: Receiver<(Instant, Instant)>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts `writers` writers. Each writer sends its operations to the nodes at `addresses` in turn, and
    /// pauses after each one. Every eighth operation is a linearizable read of the writer's last acknowledged
    /// key.
    pub fn start(addresses: &[String], writers: usize, pause: Duration) -> Load {
        let (sender, answers) = channel();
        let stopping = Arc::new(AtomicBool::new(false));
        let record = Arc::new(Mutex::new(Record::default()));
        let writers = (0..writers).map(|number| {
            let writer = Writer {
                number,
                addresses: addresses.to_vec(),
                agent: agent(Duration::from_secs(4)),
                record: record.clone(),
                answers: sender.clone(),
                last: None,
            };
            let stopping = stopping.clone();
            thread::spawn(move || writer.run(&stopping, pause))
        });
        let writers = writers.collect();
        Load { stopping, record, answers, writers }
    }

    /// Waits until a write that was sent after `moment` is acknowledged. Returns the time since `moment`, or
    /// `None` after `at_most`.
    pub fn first_answer_after(&self, moment: Instant, at_most: Duration) -> Option<Duration> {
        let until = Instant::now() + at_most;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let (sent, answered) = self.answers.recv_timeout(left).ok()?;
            if sent > moment {
                return Some(answered - moment);
            }
        }
    }

    /// Waits until `count` more writes are acknowledged.
    pub fn wait_for_writes(&self, count: usize) {
        let acknowledged = || self.record.lock().unwrap_or_else(PoisonError::into_inner).acknowledged.len();
        let expected = acknowledged() + count;
        wait_until(Duration::from_secs(60), "acknowledged writes", || acknowledged() >= expected);
    }

    /// Returns the results so far.
    pub fn record(&self) -> Record {
        self.record.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops the writers and returns their results.
    pub fn stop(self) -> Record {
        self.stopping.store(true, Ordering::Relaxed);
        for writer in self.writers {
            writer.join().expect("the writers do not panic");
        }
        let record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        record.clone()
    }
}

struct Writer {
    number: usize,
    addresses: Vec<String>,
    agent: ureq::Agent,
    record: Arc<Mutex<Record>>,
    answers: Sender<(Instant, Instant)>,
    last: Option<String>,
}

impl Writer {
    fn run(mut self, stopping: &AtomicBool, pause: Duration) {
        for operation in 0.. {
            if stopping.load(Ordering::Relaxed) {
                return;
            }
            let address = self.addresses[(self.number + operation) % self.addresses.len()].clone();
            match &self.last {
                Some(last) if operation % 8 == 7 => self.read(&address, last),
                _ => self.write(&address, format!("w{}/{operation:08}", self.number)),
            }
            thread::sleep(pause);
        }
    }

    fn write(&mut self, address: &str, key: String) {
        let body = json!({ "key": STANDARD.encode(&key), "value": STANDARD.encode(&key) });
        let sent = Instant::now();
        let answer = self.ask(address, "put", &body);
        let answered = Instant::now();
        let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        let revision = answer.and_then(|answer| answer["header"]["revision"].as_str()?.parse().ok());
        match revision {
            Some(revision) => {
                self.last = Some(key.clone());
                record.acknowledged.push(Acknowledged { key, revision });
                drop(record);
                // This fails if the `Load` was dropped, which is not an error.
                let _ = self.answers.send((sent, answered));
            }
            None => record.unknown.push(key),
        }
    }

    fn read(&self, address: &str, key: &str) {
        let answer = self.ask(address, "range", &json!({ "key": STANDARD.encode(key) }));
        if let Some(answer) = answer {
            let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
            record.reads += 1;
            if answer["kvs"][0]["value"] != STANDARD.encode(key) {
                record.stale_reads.push(format!("{key} at {address}: {answer}"));
            }
        }
    }

    /// Sends a request. Returns `None` if there is no response, or if the response is an error.
    fn ask(&self, address: &str, what: &str, body: &Value) -> Option<Value> {
        let mut answer = self.agent.post(format!("http://{address}/v3/kv/{what}")).send_json(body).ok()?;
        if answer.status() != 200 {
            return None;
        }
        answer.body_mut().read_json().ok()
    }
}
