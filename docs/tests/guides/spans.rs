//! The spans that the page about monitoring lists.

use std::{fs, sync::Arc};

use raft_actor::{Config, runtime::SharedRuntime};
use raft_actor_testkit::{Cluster, SimRuntime};
use tracing_subscriber::{filter::LevelFilter, fmt::format::FmtSpan, util::SubscriberInitExt};

use super::state_machine::{Bank, Command};

#[test]
fn the_index_of_a_write_leads_to_its_batch_on_each_node() {
    let file = tempfile::NamedTempFile::new().unwrap();
    // With a single subscriber, another test's thread could disable the spans for good.
    let _second = tracing_subscriber::registry().set_default();
    let log = tracing_subscriber::fmt().with_max_level(LevelFilter::DEBUG).with_span_events(FmtSpan::CLOSE);
    let _log = log.with_ansi(false).with_writer(Arc::new(file.reopen().unwrap())).finish().set_default();
    let simulator = SimRuntime::new(1);
    let runtime: SharedRuntime = Arc::new(simulator.node("all"));
    let index = simulator.run_until(async {
        let cluster = Cluster::start(runtime, 3, Config::default(), Bank::default).await.unwrap();
        let deposit = Command::Deposit("anna".to_owned(), 1);
        let (id, _) = cluster.node(cluster.leader().await).write_with_id(deposit).await.unwrap();
        for node in cluster.nodes().values() {
            node.read(|_| ()).await.unwrap();
        }
        cluster.shutdown().await;
        id.index.0
    });
    let log = fs::read_to_string(file.path()).unwrap();
    assert_eq!(log.matches(&format!("write{{index={index}}}")).count(), 1, "{log}");
    assert_eq!(log.matches(&format!(" last={index}}}")).count(), 3, "{log}");
}
