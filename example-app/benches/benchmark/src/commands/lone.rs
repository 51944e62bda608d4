//! `lone`: the latency of one write at a time, compared with what the disk and loopback need.

use std::{
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use raft_service::tokio::time;

use crate::{
    Result,
    cluster::Cluster,
    load::{Load, VALUE_BYTES},
    program::Program,
    rounds::Rounds,
    table::{Figures, milliseconds},
};

const DURATION: Duration = Duration::from_millis(1500);
const BLOCK_BYTES: usize = 4096;
const FLOOR_WRITES: u32 = 1000;

#[derive(Args)]
pub struct Lone {
    /// Other builds of the plain map to compare
    #[arg(long)]
    baseline: Vec<PathBuf>,
}

impl Lone {
    pub fn run(&self, rounds: Rounds) -> Result {
        let baselines = self.baseline.iter().cloned().map(Program::Baseline);
        rounds.compare(&Vec::from_iter(baselines.chain([Program::Plain])), measure)
    }
}

async fn measure(program: &Program) -> Result<Figures> {
    let floor = milliseconds(floor()?);
    let cluster = Cluster::started(program, "")?;
    let load = Load::writes(&cluster).await?;
    let started = load.run(1, DURATION).await?;
    load.run(256, Duration::from_millis(300)).await?;
    let after_burst = load.run(1, DURATION).await?;
    time::sleep(2 * DURATION).await;
    let rested = load.run(1, DURATION).await?;
    let mut figures = vec![("Floor, ms".to_owned(), floor)];
    for (name, result) in [("a start", started), ("a burst", after_burst), ("a rest", rested)] {
        figures.push((format!("After {name}: mean, ms"), 1e3 / result.per_second));
        figures.push((format!("After {name}: mean, floors"), 1e3 / result.per_second / floor));
        figures.push((format!("After {name}: p99, ms"), result.p99_ms));
    }
    Ok(figures)
}

/// Returns the mean time for two round trips on loopback, and one fsync of an allocated block.
fn floor() -> io::Result<Duration> {
    let mut file = tempfile::tempfile()?;
    (0..FLOOR_WRITES).try_for_each(|_| file.write_all(&[0; BLOCK_BYTES]))?;
    file.sync_all()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (mut client, (server, _)) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    thread::spawn(move || io::copy(&mut &server, &mut &server));
    let (start, mut message) = (Instant::now(), [1; VALUE_BYTES]);
    for block in 0..u64::from(FLOOR_WRITES) {
        for _ in 0..2 {
            client.write_all(&message)?;
            client.read_exact(&mut message)?;
        }
        file.write_all_at(&[1; BLOCK_BYTES], block * BLOCK_BYTES as u64)?;
        file.sync_data()?;
    }
    Ok(start.elapsed() / FLOOR_WRITES)
}
