// The queue of chapter 3, with the bug that the reader adds.

use std::collections::VecDeque;

use raft_service::{Position, StateMachine};
use serde::{Deserialize, Serialize};

/// The requests of clients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
    Take,
}

// ANCHOR: queue
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Queue {
    jobs: VecDeque<String>,
    #[serde(skip)]
    last_number: raft_service::Transient<u64>,
}
// ANCHOR_END: queue

impl StateMachine for Queue {
    type Command = Command;
    type Output = String;

    fn apply(&mut self, _: Position, command: Command) -> String {
        match command {
            Command::Add(text) => {
                *self.last_number += 1;
                let job = format!("{}: {text}", *self.last_number);
                self.jobs.push_back(job.clone());
                job
            }
            Command::Take => self.jobs.pop_front().unwrap_or_else(|| "no job".to_owned()),
        }
    }
}
