use std::{error::Error, time::Duration};

use jobqueue::{Command, Queue};
use raft_service::{Client, ClientConfig, connect, tokio};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let nodes = [1, 2, 3].map(|n| format!("127.0.0.1:700{n}"));
    let queue: Client<Queue> = connect(nodes, ClientConfig::default()).await?;
    let job = queue.write(Command::Take(Duration::from_secs(30))).await?;
    println!("working on {job}");
    // Work on the job here.
    println!("{}", queue.write(Command::Done(job)).await?);
    Ok(())
}
