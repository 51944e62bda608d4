use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    process::ExitCode,
    time::Duration,
};

use raft_service::{ClusterTime, Error, ErrorKind, Position, Service, StateMachine, tokio, web};
use serde::{Deserialize, Serialize};

/// The requests of clients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
    /// Takes a job for this long.
    Take(Duration),
    Done(String),
}

// ANCHOR: queue
/// The waiting jobs, oldest first. Each has a number.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Queue {
    jobs: VecDeque<String>,
    /// The jobs that workers have taken, and when each lease ends.
    taken: BTreeMap<String, ClusterTime>,
    /// The same, sorted by time.
    lease_ends: BTreeSet<(ClusterTime, String)>,
    last_number: u64,
}
// ANCHOR_END: queue

impl StateMachine for Queue {
    type Command = Command;
    type Output = String;

    fn apply(&mut self, at: Position, command: Command) -> String {
        match command {
            Command::Add(text) => {
                self.last_number += 1;
                let job = format!("{}: {text}", self.last_number);
                self.jobs.push_back(job.clone());
                job
            }
            // ANCHOR: apply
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
            // ANCHOR_END: apply
        }
    }

    // ANCHOR: deadlines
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
    // ANCHOR_END: deadlines
}

async fn add(raft: Service<Queue>, text: String) -> Result<String, Error> {
    Ok(raft.write(Command::Add(text)).await? + "\n")
}

async fn take(raft: Service<Queue>, seconds: web::Path<u64>) -> Result<String, Error> {
    loop {
        raft.wait_for(|queue| (!queue.jobs.is_empty()).then_some(())).await?;
        let job = raft.write(Command::Take(Duration::from_secs(*seconds))).await?;
        // Another worker may have been faster.
        if job != "no job" {
            return Ok(job + "\n");
        }
    }
}

async fn done(raft: Service<Queue>, job: String) -> Result<String, Error> {
    Ok(raft.write(Command::Done(job)).await? + "\n")
}

async fn jobs(raft: Service<Queue>) -> Result<String, Error> {
    let jobs = raft.read(|queue| queue.jobs.clone()).await?;
    Ok(jobs.iter().map(|job| format!("{job}\n")).collect())
}

async fn leader(raft: Service<Queue>) -> Result<String, Error> {
    let leader = raft.node().status().await.leader.ok_or(Error::new(ErrorKind::Unavailable, "no leader"))?;
    Ok(format!("{leader}\n"))
}

#[tokio::main]
async fn main() -> ExitCode {
    let raft = Service::start(Queue::default()).await;
    raft.serve(|app| {
        app.route("/add", web::post().to(add)).route("/take/{seconds}", web::post().to(take));
        app.route("/done", web::post().to(done));
        app.route("/jobs", web::get().to(jobs)).route("/leader", web::get().to(leader));
    })
    .await
}

#[cfg(test)]
mod simulation;
