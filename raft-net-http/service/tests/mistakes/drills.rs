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
    let flags = [&flags[..], &[("node_id", "9"), ("members", &members), ("join", "false")]].concat();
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

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_drill_fails_without_its_backup_and_never_ignores_that_it_is_off() {
    let (production, folder) = (Single::start(&[]).await, tempfile::tempdir().unwrap());
    let (backup, data) = (folder.path().join("backup"), folder.path().join("drill"));
    let mut bytes = Vec::new();
    let saved = production.raft.node().backup(Consistency::Linearizable).await.unwrap();
    saved.write_to(production.raft.settings().cluster_id, &mut bytes).unwrap();
    let (address, restore) = (crate::ports::reserve().to_string(), ("restore", backup.to_str().unwrap()));
    let flags = [("address", &*address), ("members", &format!("1={address}")), ("cluster_id", "9"), restore];
    for length in [bytes.len(), bytes.len(), bytes.len() - 1, 0] {
        std::fs::write(&backup, &bytes[..length]).unwrap();
        let settings = settings(&data, &[&flags[..], &[("drill", "true")]].concat());
        let drill = Service::builder(Counters::default()).settings(settings).start().await.unwrap();
        drill.read(|_| ()).await.unwrap();
        let check = |address: &str| {
            let health =
                serde_json::from_str::<serde_json::Value>(&super::status(address)).unwrap()["health"].take();
            let has_alarm = health["problems"].to_string().contains("drill_not_restored");
            assert_eq!(has_alarm, length < bytes.len(), "{health}");
            assert!(!has_alarm || health["is_healthy"] == false);
        };
        serving(drill, |_| {}, check).await;
    }
    assert!(settings(&data, &flags).raft.drill);
    let refusal = try_settings(&data, &[&flags[..], &[("drill", "false")]].concat()).unwrap_err();
    assert!(refusal.contains("the setting is false"), "{refusal}");
}
