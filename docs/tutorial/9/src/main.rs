// The queue of chapter 6 in one file, with the faulty change of chapter 9.

use std::{
    collections::{BTreeMap, VecDeque},
    process::ExitCode,
    time::Duration,
};

use raft_service::{ClusterTime, Position, Service, StateMachine, tokio};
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
                job
            }
            Command::Done(job) => match self.taken.remove(&job) {
                Some(_) => "done".to_owned(),
                None => "too late".to_owned(),
            },
        }
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.taken.values().min().copied()
    }

    fn fire(&mut self, at: Position) {
        for (job, _) in self.taken.extract_if(.., |_, lease_end| *lease_end <= at.time) {
            self.jobs.push_front(job);
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    Service::start(Queue::default()).await.serve(|_| {}).await
}
