//! `pauses`: one client writes to a single node while it digests and snapshots its state. Needs Linux.

use std::{
    cell::Cell,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use raft_actor::{ClusterId, ClusterTime, Node, NodeId, SerdeMachine};
use raft_net_http::HttpTransport;
use raft_storage_file::{FileLog, FileSnapshots, Identity};

use crate::{
    Failure,
    servers::{Command, Store},
};

const ENTRIES: u64 = 1_000_000;

type Machine = SerdeMachine<Store>;

pub(crate) async fn run(directory: &Path) -> Result<(), Failure> {
    let data = tempfile::tempdir_in(directory)?;
    let identity = Identity { cluster_id: ClusterId(1), node_id: NodeId(1) };
    let store = Store((0..ENTRIES).map(|key| (format!("key {key}"), "v".repeat(128))).collect());
    let node: Node<Machine> = Node::builder(identity.node_id, SerdeMachine::new(store))
        .members([(identity.node_id, "127.0.0.1:1")])
        .storage(FileLog::open(data.path().join("raft"), identity)?)
        .snapshots(FileSnapshots::open(data.path().join("snapshots"), identity)?)
        .transport(HttpTransport::new(identity.cluster_id, identity.node_id))
        .start()
        .await?;
    node.read(|_| ()).await?;
    println!("{ENTRIES} entries of 128 bytes");
    let idle = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(())
    };
    measure("nothing", &node, idle).await?;
    measure("digest", &node, async { Ok(node.digest(ClusterTime(0)).await.map(drop)?) }).await?;
    measure("snapshot", &node, async { Ok(node.snapshot().await.map(drop)?) }).await?;
    node.shutdown().await;
    Ok(())
}

async fn measure(
    name: &str,
    node: &Node<Machine>,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    // This resets the peak.
    fs::write("/proc/self/clear_refs", "5")?;
    let (before, is_done) = (peak_mebibytes()?, Cell::new(false));
    let work = async {
        let result: Result<(), Failure> = work.await;
        is_done.set(true);
        result
    };
    let writes = async {
        let mut longest = Duration::ZERO;
        while !is_done.get() {
            let start = Instant::now();
            node.write(Command::Put { key: "key 0".to_owned(), value: "v".repeat(128) }).await?;
            longest = longest.max(start.elapsed());
        }
        Ok(longest)
    };
    let ((), longest) = tokio::try_join!(work, writes)?;
    let peak: f64 = peak_mebibytes()?;
    println!("{name}: longest write {longest:.0?}, peak memory {peak:.0} MiB ({:.2} times)", peak / before);
    Ok(())
}

fn peak_mebibytes() -> Result<f64, Failure> {
    let status: String = fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    Ok(peak.ok_or("the kernel does not report the peak memory")?.trim().parse::<f64>()? / 1024.0)
}
