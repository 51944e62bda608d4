// The queue of chapter 6 in one file, with the faulty change of chapter 9.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    process::ExitCode,
    time::Duration,
};

use raft_service::{ClusterTime, Defaults, Position, Service, StateMachine, tokio};
use serde::{Deserialize, Serialize};

/// The requests of clients.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Add(String),
    /// Takes a job for this long.
    Take(Duration),
    Done(String),
}

/// The waiting jobs, oldest first. Each has a number.
#[derive(Default, Serialize, Deserialize)]
struct Queue {
    jobs: VecDeque<String>,
    /// The jobs that workers have taken, and when each lease ends.
    taken: BTreeMap<String, ClusterTime>,
    /// The same, sorted by time.
    lease_ends: BTreeSet<(ClusterTime, String)>,
    last_number: u64,
}

impl StateMachine for Queue {
    type Command = Command;
    type Output = String;

    fn apply(&mut self, at: Position, command: Command) -> String {
        match command {
            // ANCHOR: add
            Command::Add(text) => {
                self.last_number += 1;
                let job = format!("{}: {}", self.last_number, &text[..text.len().min(20)]);
                self.jobs.push_back(job.clone());
                job
            }
            // ANCHOR_END: add
            Command::Take(lease) => {
                let Some(job) = self.jobs.pop_front() else { return "no job".to_owned() };
                self.taken.insert(job.clone(), at.time.after(lease));
                self.lease_ends.insert((at.time.after(lease), job.clone()));
                job
            }
            Command::Done(job) => match self.taken.get(&job) {
                Some(&end) if end > at.time => {
                    self.taken.remove(&job);
                    self.lease_ends.remove(&(end, job));
                    "done".to_owned()
                }
                _ => "too late".to_owned(),
            },
        }
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.lease_ends.first().map(|(end, _)| *end)
    }

    fn fire(&mut self, at: Position) {
        let not_due = (at.time.after(Duration::from_millis(1)), String::new());
        for (_, job) in self.lease_ends.extract_if(..not_due, |_| true).take(1000) {
            self.taken.remove(&job);
            self.jobs.push_front(job);
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let raft = Service::builder(Queue::default()).defaults(Defaults::V2).start_or_exit().await;
    raft.with_client_routes().serve(|_| {}).await
}
