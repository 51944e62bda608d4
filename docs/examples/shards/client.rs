#[allow(unreachable_pub, reason = "in the guide, this module is a library")]
mod counters;

// ANCHOR: client
use std::error::Error;

use counters::Counters;
use raft_service::{ClientConfig, ShardClient, connect_sharded, tokio};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let nodes = [1, 2, 3].map(|n| format!("127.0.0.1:700{n}"));
    let client: ShardClient<Counters> = connect_sharded(nodes, ClientConfig::default()).await?;
    for name in ["apples", "pears", "plums"] {
        client.write((name.to_owned(), 1)).await?;
    }
    println!("{} apples", client.query(Some("apples".to_owned())).await?);

    let per_shard = client.query_all(None).await?;
    println!("{} counters in {} shards", per_shard.iter().sum::<u64>(), per_shard.len());
    Ok(())
}
// ANCHOR_END: client
