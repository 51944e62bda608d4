//! `copies`: how often the client and all three nodes copy the value of a write, outside the kernel.
//!
//! The command starts itself twice under DHAT, with two sizes of values, and compares the copied bytes.

use std::{
    env, fs,
    process::{Command, Stdio},
};

use clap::Args;
use serde_json::Value;

use super::counts::{slow_cluster, waves};
use crate::{
    Result,
    load::{Load, VALUE_BYTES},
    rounds::Rounds,
    table::Figures,
};

const IN_FLIGHT: u32 = 256;
const WAVES: u32 = 32;
const ADDED_BYTES: usize = 1024;

#[derive(Args)]
pub struct Copies {
    /// Numbers of data groups. 0 is a cluster without shards
    #[arg(long, value_delimiter = ',', default_value = "0,1")]
    groups: Vec<u32>,
    /// Set in a process under DHAT
    #[arg(long, hide = true)]
    value_bytes: Option<usize>,
}

impl Copies {
    pub fn run(&self, rounds: Rounds) -> Result {
        if let Some(bytes) = self.value_bytes {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            return runtime.block_on(write(self.groups[0], bytes));
        }
        rounds.compare(&self.groups, async |groups| count(*groups))
    }
}

fn count(groups: u32) -> Result<Figures> {
    let added = copied_bytes(groups, VALUE_BYTES + ADDED_BYTES)? - copied_bytes(groups, VALUE_BYTES)?;
    Ok(vec![("Copies".into(), added / f64::from(IN_FLIGHT * WAVES) / ADDED_BYTES as f64)])
}

fn copied_bytes(groups: u32, value_bytes: usize) -> Result<f64> {
    let profiles = tempfile::tempdir()?;
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=dhat", "--mode=copy", "--num-callers=1", "--trace-children=yes"])
        .arg(format!("--dhat-out-file={}/%p", profiles.path().display()))
        .arg(env::current_exe()?)
        .args(["copies", &format!("--groups={groups}"), &format!("--value-bytes={value_bytes}")])
        .stdout(Stdio::null())
        .status()
        .map_err(|error| format!("cannot run valgrind: {error}"))?;
    if !status.success() {
        return Err(format!("valgrind has ended with {status}").into());
    }
    let mut bytes = 0.0;
    for file in fs::read_dir(profiles.path())? {
        let profile: Value = serde_json::from_slice(&fs::read(file?.path())?)?;
        let places = profile["pps"].as_array().ok_or("a profile has no counts")?;
        bytes += places.iter().filter_map(|place| place["tb"].as_f64()).sum::<f64>();
    }
    Ok(bytes)
}

async fn write(groups: u32, value_bytes: usize) -> Result {
    let mut cluster = slow_cluster(groups)?;
    let load = Load::writes(&cluster).await?;
    // This opens the sessions, and finds the leaders.
    waves(&load, IN_FLIGHT, 8, 0).await?;
    waves(&load, IN_FLIGHT, WAVES, value_bytes).await?;
    load.check_applied(&cluster).await?;
    // DHAT writes no profile for a killed process.
    cluster.voters().for_each(|node| _ = cluster.processes.signal(node, "TERM"));
    Ok(())
}
