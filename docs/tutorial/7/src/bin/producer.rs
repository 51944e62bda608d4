use std::{env, error::Error};

use jobqueue::{Command, Queue};
use raft_service::{Client, ConnectOptions, connect, tokio};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let nodes = [1, 2, 3].map(|n| format!("127.0.0.1:700{n}"));
    let options = ConnectOptions::default().with_login(|| async { env::var("TOKEN") });
    // ANCHOR: tls
    let options = options.with_certificates("public")?;
    // ANCHOR_END: tls
    let queue: Client<Queue> = connect(nodes, options).await?;
    for n in 1..=500 {
        queue.write(Command::Add(format!("mail {n}"))).await?;
    }
    println!("added 500 jobs");
    Ok(())
}
