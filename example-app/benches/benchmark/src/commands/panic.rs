//! `panic`: how long writes wait after a command has panicked, compared with a restart.

use std::time::{Duration, Instant};

use clap::Args;
use raft_service::{raft_actor::ClientError, tokio::task::JoinSet};

use crate::{
    Result,
    cluster::Cluster,
    positive,
    program::Program,
    rounds::Rounds,
    table::{Figures, milliseconds},
};

const IN_FLIGHT: u32 = 256;

#[derive(Args)]
pub struct Panic {
    /// Number of commands before the panic. Each adds an entry of 128 bytes to the map
    #[arg(long, value_parser = positive(), default_value_t = 200_000)]
    entries: u32,
}

impl Panic {
    pub fn run(&self, rounds: Rounds) -> Result {
        rounds.compare(&[Program::Plain, Program::Stored], async |program| self.measure(program).await)
    }

    async fn measure(&self, program: &Program) -> Result<Figures> {
        let mut cluster = Cluster::started(program, "")?;
        let client = cluster.connect().await?;
        let row = |key: u32| vec![(key.to_string(), "v".repeat(128))];
        let mut writes = JoinSet::new();
        for first in 0..IN_FLIGHT {
            let (client, keys) = (client.clone(), (first..self.entries).step_by(IN_FLIGHT as usize));
            writes.spawn(async move {
                for key in keys {
                    client.write(row(key)).await?;
                }
                Ok::<_, ClientError>(())
            });
        }
        writes.join_all().await.into_iter().collect::<std::result::Result<(), _>>()?;
        let pause = async || -> Result<f64> {
            let began = Instant::now();
            let Err(ClientError::Refused(_)) = client.write(Vec::new()).await else {
                return Err("the command that panics was not refused".into());
            };
            client.write(row(0)).await?;
            Ok(milliseconds(began.elapsed()))
        };
        let (first, repeated) = (pause().await?, pause().await?);
        let restart = restart_follower(&mut cluster)?;
        Ok(vec![
            ("Pause, ms".into(), first),
            ("The same command again, ms".into(), repeated),
            ("Restart of a follower, ms".into(), restart),
            ("Pause per restart".into(), first / restart),
        ])
    }
}

/// Returns the time from the start of the process until it has applied its log. It needs no election.
fn restart_follower(cluster: &mut Cluster) -> Result<f64> {
    let leader = cluster.leader()?;
    let (follower, last) = (cluster.others(leader)[0], cluster.status(leader)?["last_index"].as_u64());
    cluster.processes.kill(follower);
    let began = Instant::now();
    cluster.start(follower)?;
    let has_caught_up = || match cluster.status(follower)?["applied_index"].as_u64() >= last {
        true => Ok(milliseconds(began.elapsed())),
        false => Err("the follower is behind".into()),
    };
    cluster.retry_every(Duration::from_millis(2), has_caught_up)
}
