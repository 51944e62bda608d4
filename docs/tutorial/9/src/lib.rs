use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use raft_service::{ClusterTime, Error, ErrorKind, Position, Queries, StateMachine};
use serde::{Deserialize, Serialize};

/// The requests of clients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Add(String),
    /// Takes a job for this long.
    Take(Duration),
    Done(String),
    /// Adds a job before all others. New in version 2.
    AddUrgent(String),
}

/// The waiting jobs, oldest first. Each has a number.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Queue {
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

    fn version(&self) -> u32 {
        2
    }

    fn since(command: &Command) -> u32 {
        match command {
            Command::AddUrgent(_) => 2,
            _ => 1,
        }
    }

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
            Command::AddUrgent(text) => {
                self.last_number += 1;
                let job = format!("{}: {text}", self.last_number);
                self.jobs.push_front(job.clone());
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

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    Waiting,
}

impl Queries for Queue {
    type Query = Query;
    type Answer = usize;

    fn answer(&self, query: Query) -> usize {
        match query {
            Query::Waiting => self.jobs.len(),
        }
    }
}

pub fn command_of(user: String, command: Command) -> Result<Command, Error> {
    if matches!(command, Command::AddUrgent(_)) && user != "admin" {
        return Err(Error::new(ErrorKind::Forbidden, "only admin adds urgent jobs"));
    }
    Ok(command)
}

pub fn query_of(_user: String, query: Query) -> Result<Query, Error> {
    Ok(query)
}
