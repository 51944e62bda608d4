//! Drills with the settings or the data of production.

use std::fs::File;

use raft_service::{Consistency, Service, raft_actor::Config};

use super::{await_notice, serving};
use crate::support::{Counters, Framework, Single, add, settings, try_settings};

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_restores_its_backup_or_is_refused() {
    let production = Single::serving(Framework::Actix, &[("self_repair", "true")]).await;
    production.raft.write(add("a", 1)).await.unwrap();
    let (folder, real) = (tempfile::tempdir().unwrap(), production.raft.settings());
    let (backup, data) = (folder.path().join("backup"), folder.path().join("drill"));
    let saved = production.raft.node().backup(Consistency::Linearizable).await.unwrap();
    saved.write_to(real.cluster_id, &mut File::create(&backup).unwrap()).unwrap();

    let flags = [("restore", backup.to_str().unwrap()), ("drill", "true"), ("self_repair", "true")];
    let refusal = try_settings(&data, &[&flags[..], &[("join", "true")]].concat()).unwrap_err();
    assert!(refusal.contains("could become a member of production"), "{refusal}");
    assert!(try_settings(&real.data, &flags).unwrap_err().contains("already has data"));

    let members = format!("1={},9={}", production.address, crate::ports::reserve());
    let flags = [&flags[..], &[("node_id", "9"), ("members", &members)]].concat();
    let builder = || Service::builder(Counters::default());
    let drill = builder().settings(settings(&data, &flags)).start().await.unwrap();
    assert_eq!(drill.node().status().await.membership.voters().len(), 2, "it has not skipped the restore");
    drill.node().shutdown().await;
    let replaced =
        builder().settings(settings(&data, &flags)).configure(|node| node.config(Config::default()));
    serving(replaced.start().await.unwrap(), |_| {}, |address| await_notice(address, "This is a drill"))
        .await;

    assert!(try_settings(&data, &flags[..2]).unwrap_err().contains("other `members`"));

    // `rm -r drill/*` leaves the marker, which must not turn a real restore into a drill.
    for name in ["raft", "snapshots"] {
        std::fs::remove_dir_all(data.join(name)).unwrap();
    }
    assert!(try_settings(&data, &[flags[1], ("join", "true")]).is_err());
    let restored = builder().settings(settings(&data, &flags[..1])).start().await.unwrap();
    serving(restored, |_| {}, |address| await_notice(address, "restore_is_set")).await;
    assert!(!settings(&data, &[]).raft.drill);
}
