//! `idle`: what idle groups cost a node, and how long the node needs to restart.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    thread,
    time::{Duration, Instant},
};

use clap::Args;

use crate::{Result, cluster::Cluster, positive, program::Example, table::Figures, usage};

/// A check visits all groups, so frequent checks would slow the nodes down.
const POLL_INTERVAL: Duration = Duration::from_millis(55);

#[derive(Args)]
pub struct Idle {
    /// Number of data groups
    #[arg(long, value_parser = positive(), default_value_t = 1000)]
    groups: u32,
    /// Time without requests
    #[arg(long, value_parser = positive(), default_value_t = 11)]
    seconds: u32,
    #[command(flatten)]
    example: Example,
}

impl Idle {
    /// Returns the largest figures of the three nodes.
    pub fn measure(&self) -> Result<Figures> {
        let mut cluster = Cluster::new(&self.example.sharded(self.groups), 3, "");
        let first_start = restart(&mut cluster, 1..=3)?;
        cluster.wait_for_groups(self.groups)?;

        let mut before = BTreeMap::new();
        for process in cluster.process_ids() {
            before.insert(process, usage::cpu_seconds(process)?);
        }
        thread::sleep(Duration::from_secs(self.seconds.into()));
        let cpu_seconds = cluster.largest(|process| Ok(usage::cpu_seconds(process)? - before[&process]))?;
        let disk_space = |node| usage::disk_space(&cluster.processes.data(node));
        Ok(vec![
            ("Threads".into(), cluster.largest(|process| usage::status(process, "Threads"))?),
            ("Memory, MiB".into(), cluster.memory("VmRSS")?),
            ("Disk, MiB".into(), cluster.voters().map(disk_space).fold(0.0, f64::max)),
            ("CPU time, % of a core".into(), cpu_seconds / f64::from(self.seconds) * 100.0),
            ("First start, s".into(), first_start),
            ("Restart of one node, s".into(), restart(&mut cluster, 1..=1)?),
            ("Restart of all nodes, s".into(), restart(&mut cluster, 1..=3)?),
        ])
    }
}

/// Kills and starts nodes. Returns the seconds from their start until each can serve a linearizable read in
/// every group.
fn restart(cluster: &mut Cluster, nodes: RangeInclusive<usize>) -> Result<f64> {
    nodes.clone().for_each(|node| cluster.processes.kill(node));
    let start = Instant::now();
    nodes.clone().try_for_each(|node| cluster.start(node))?;
    for node in nodes {
        cluster.retry_every(POLL_INTERVAL, || cluster.http(node).get("/readyz"))?;
    }
    Ok(start.elapsed().as_secs_f64())
}
