//! `scale`: whether more machines give more writes. A limit on each node's CPU time emulates a machine.

use std::{fmt, path::PathBuf, process::Command, time::Duration};

use clap::Args;
use raft_service::connect_sharded;

use crate::{
    Result,
    cgroup::CpuLimit,
    cluster::Cluster,
    load::{Load, Requests},
    positive,
    program::Program,
    rounds::Rounds,
    table::Figures,
    usage,
};

/// The timeouts suit machines that are about ten times slower than usual.
const SETTINGS: &str = "--heartbeat-interval-ms 200 --election-timeout-min-ms 2000 \
    --election-timeout-max-ms 4000 --request-timeout-ms 20000";

const RAFTCTL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/release/raftctl");

#[derive(Args)]
pub struct Scale {
    /// Numbers of sharded nodes. Each cluster starts with three, and grows with `shard spread`
    #[arg(long, value_parser = positive().range(3..), value_delimiter = ',', default_value = "3,6,12")]
    nodes: Vec<u32>,
    /// Number of data groups before `shard spread`
    #[arg(long, value_parser = positive(), default_value_t = 4)]
    groups: u32,
    /// Percentage of a core for each node. The client needs about a third as much as all nodes together
    #[arg(long, value_parser = positive().range(..=100), default_value_t = 10)]
    cpu_percent: u32,
    /// Number of concurrent writes per node
    #[arg(long, value_parser = positive(), default_value_t = 256)]
    in_flight: u32,
    /// Duration of each measurement, which begins with a new client
    #[arg(long, value_parser = positive(), default_value_t = 5)]
    seconds: u32,
    /// The program from `cargo build --release -p raftctl`
    #[arg(long, default_value = RAFTCTL)]
    raftctl: PathBuf,
}

/// The number of nodes, or `None` for three without shards.
struct Size(Option<u32>);

impl fmt::Display for Size {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(nodes) => write!(formatter, "{nodes} nodes"),
            None => write!(formatter, "no shards"),
        }
    }
}

impl Scale {
    pub fn run(&self, rounds: Rounds) -> Result {
        let sizes = [None].into_iter().chain(self.nodes.iter().copied().map(Some)).map(Size);
        rounds.compare(&Vec::from_iter(sizes), async |size| match size.0 {
            Some(nodes) => {
                let cluster = self.grow(nodes as usize)?;
                let client = connect_sharded(cluster.processes.addresses(), cluster.client_config.clone());
                self.measure(&cluster, Requests::Sharded(client.await?)).await
            }
            None => {
                let cluster = Cluster::started(&Program::Plain, SETTINGS)?;
                self.measure(&cluster, Requests::Write(cluster.connect().await?)).await
            }
        })
    }

    fn grow(&self, nodes: usize) -> Result<Cluster> {
        let mut cluster = Cluster::with_ports(&Program::Sharded { groups: self.groups }, 3, nodes, SETTINGS);
        cluster.start_voters()?;
        cluster.wait_for_groups(self.groups)?;
        (4..=nodes).try_for_each(|node| cluster.start(node))?;
        let output = Command::new(&self.raftctl)
            .args(["--node", &cluster.processes.address(1), "shard", "spread"])
            .args((4..=nodes).map(|node| format!("{node}={}", cluster.processes.address(node))))
            .output()
            .map_err(|error| format!("cannot run {}: {error}; see `--raftctl`", self.raftctl.display()))?;
        if !output.status.success() {
            return Err(format!("`shard spread` has failed: {}", String::from_utf8(output.stderr)?).into());
        }
        cluster.wait_for_groups(self.groups).map(|()| cluster)
    }

    async fn measure(&self, cluster: &Cluster, requests: Requests) -> Result<Figures> {
        let (load, processes) = (Load::new(requests), cluster.process_ids());
        let cpu_seconds = || processes.iter().map(|it| usage::cpu_seconds(*it)).collect::<Result<Vec<_>>>();
        let limits = processes.iter().map(|it| CpuLimit::new(*it, self.cpu_percent));
        let (entries, limits) = (entry_count(cluster)?, limits.collect::<Result<Vec<_>>>()?);
        let (before, connections) = (cpu_seconds()?, usage::accepted_connections()?);
        let in_flight = self.in_flight * processes.len() as u32;
        let result = load.run(in_flight, Duration::from_secs(self.seconds.into())).await?;
        let mut used = Vec::from_iter(cpu_seconds()?.into_iter().zip(before).map(|(new, old)| new - old));
        let connections = usage::accepted_connections()? - connections;
        drop(limits);
        used.sort_by(f64::total_cmp);
        let writes = load.check_applied(cluster).await? as f64;
        let rows = [
            ("Writes per second", result.per_second),
            ("p99, ms", result.p99_ms),
            ("CPU time of all nodes per write, µs", used.iter().sum::<f64>() * 1e6 / writes),
            ("CPU time of the idlest node / the busiest", used[0] / used[used.len() - 1]),
            ("Connections per 1,000 writes", connections * 1e3 / writes),
            (
                "Sessions and retries per 1,000 writes",
                (entry_count(cluster)? - entries - writes) * 1e3 / writes,
            ),
        ];
        Ok(rows.map(|(label, value)| (label.to_owned(), value)).into())
    }
}

/// Returns the number of entries that all groups have committed.
fn entry_count(cluster: &Cluster) -> Result<f64> {
    let groups = match cluster.operator().groups()? {
        Some(overview) => overview.groups.into_values().collect(),
        None => vec![cluster.operator().cluster()?],
    };
    let indexes = groups.iter().filter_map(|group| {
        group.nodes.values().filter_map(|node| Some(node.status.as_ref()?.commit_index.0)).max()
    });
    Ok(indexes.sum::<u64>() as f64)
}
