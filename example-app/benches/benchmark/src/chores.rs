//! Times what an operator does to a running cluster of three nodes. All figures are in seconds.

use std::{
    fs,
    time::{Duration, Instant},
};

use crate::{Result, cluster::Cluster, table::Figures};

pub fn timed(work: impl FnOnce() -> Result) -> Result<f64> {
    let began = Instant::now();
    work().map(|()| began.elapsed().as_secs_f64())
}

/// Restarts a follower in three ways. The crash comes first, because a clean stop shortens the next start.
pub fn restarts(cluster: &mut Cluster) -> Result<Figures> {
    let crash = restart(cluster, |cluster, node| {
        cluster.processes.kill(node);
        Ok(())
    })?;
    let mut stop = 0.0;
    let start = restart(cluster, |cluster, node| timed(|| cluster.stop(node)).map(|it| stop = it))?;
    let lost_disk = restart(cluster, |cluster, node| {
        cluster.processes.kill(node);
        cluster.joins = true;
        Ok(fs::remove_dir_all(cluster.processes.data(node))?)
    })?;
    Ok(vec![
        ("Start after a crash, s".into(), crash),
        ("Clean restart, s".into(), stop + start),
        ("Lost disk, s".into(), lost_disk),
    ])
}

/// Returns the time from the start of the follower until it has caught up, and counts towards the quorum.
fn restart(cluster: &mut Cluster, stop: impl FnOnce(&mut Cluster, usize) -> Result) -> Result<f64> {
    let leader = cluster.leader()?;
    let (node, last) = (cluster.others(leader)[0], cluster.status(leader)?["commit_index"].as_u64());
    let last = last.ok_or("the status has no commit_index")?;
    stop(cluster, node)?;
    timed(|| {
        cluster.start(node)?;
        cluster.retry(|| {
            let status = cluster.status(node)?;
            let is_back = status["applied_index"].as_u64() >= Some(last)
                && cluster.operator().cluster_health()?.1.failures_tolerated == Some(1);
            if is_back { Ok(()) } else { Err(format!("node {node} has not caught up: {status}").into()) }
        })
    })
}

/// Removes deleted data from the files of all nodes, which is the second step of an erasure.
pub fn purge(cluster: &Cluster) -> Result {
    match cluster.operator().with_response_timeout(Duration::from_hours(1)).purge()?.failed {
        failed if failed.is_empty() => Ok(()),
        failed => Err(format!("the purge has failed: {failed:?}").into()),
    }
}
