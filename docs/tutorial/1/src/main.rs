use std::{collections::VecDeque, process::ExitCode};

use raft_service::{Error, Position, Service, StateMachine, tokio, web};
use serde::{Deserialize, Serialize};

/// The requests of clients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
    Take,
}

/// The waiting jobs, oldest first. Each has a number.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Queue {
    jobs: VecDeque<String>,
    last_number: u64,
}

impl StateMachine for Queue {
    type Command = Command;
    type Output = String;

    fn apply(&mut self, _: Position, command: Command) -> String {
        match command {
            Command::Add(text) => {
                self.last_number += 1;
                let job = format!("{}: {text}", self.last_number);
                self.jobs.push_back(job.clone());
                job
            }
            Command::Take => self.jobs.pop_front().unwrap_or_else(|| "no job".to_owned()),
        }
    }
}

async fn add(raft: Service<Queue>, text: String) -> Result<String, Error> {
    Ok(raft.write(Command::Add(text)).await? + "\n")
}

async fn take(raft: Service<Queue>) -> Result<String, Error> {
    Ok(raft.write(Command::Take).await? + "\n")
}

#[tokio::main]
async fn main() -> ExitCode {
    let raft = Service::start(Queue::default()).await;
    raft.serve(|app| {
        app.route("/add", web::post().to(add)).route("/take", web::post().to(take));
    })
    .await
}
