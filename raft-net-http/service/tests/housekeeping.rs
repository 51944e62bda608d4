//! Real nodes whose state counts as large, or is cheap to clone.

use std::{
    cell::Cell,
    io::{self, Read},
    sync::{Mutex, mpsc},
    time::Duration,
};

use futures_util::future::join;
use raft_actor_client::Operator;
use raft_service::{
    Client, ClientConfig, ClusterTime, Position, Service, StateMachine, connect, testing::Cluster,
};
use serde::{Deserialize, Serialize, Serializer};
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    sharded::until,
    support::{Counters, TIMEOUT, add, patient},
};

fn start(election_timeout: Duration) -> Cluster<Service<Counters>> {
    Cluster::start(async move |mut settings| {
        let raft = &mut settings.raft;
        (raft.large_state_bytes, raft.trailing_entries) = (1, 0);
        (raft.election_timeout_min, raft.election_timeout_max) = (election_timeout, election_timeout * 5 / 4);
        let raft = Service::builder(Counters::default()).settings(patient(settings)).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(|_| ()));
        Ok(raft)
    })
}

#[tokio::test]
async fn a_comparison_covers_the_leader_in_a_second_round() {
    let cluster = start(Duration::from_millis(1500));
    let client: Client<Counters> =
        connect(cluster.addresses(), ClientConfig::default().with_deadline(TIMEOUT)).await.unwrap();
    client.write(add("a", 1)).await.unwrap();
    for id in 1..=3 {
        cluster.node(id).wait_for(|counters| counters.0.get("a").copied()).await.unwrap();
    }
    let operator = Operator::new(cluster.addresses(), TIMEOUT);
    let mut compared = spawn_blocking(move || operator.compare()).await.unwrap().unwrap();
    assert_eq!((compared.digests.len(), compared.gaps(), compared.divergence(None)), (3, vec![], None));

    // The same response, if the leader differed.
    let (leader, digest) = compared.digests.iter_mut().max_by_key(|(_, digest)| digest.last).unwrap();
    digest.value.hash ^= 1;
    compared.further.insert(*leader, vec![*digest]).expect("there are two rounds");
    assert!(compared.divergence(None).is_some());
}

#[tokio::test]
async fn each_write_counts_once_if_a_node_is_killed_in_its_turn() {
    let mut cluster = start(Duration::from_millis(400));
    let client: Client<Counters> =
        connect(cluster.addresses(), ClientConfig::default().with_deadline(TIMEOUT)).await.unwrap();
    let (count, is_done) = (Cell::new(client.write(add("a", 1)).await.unwrap()), Cell::new(false));
    let write = async {
        while !is_done.get() {
            count.set(count.get() + 1);
            assert_eq!(client.write(add("a", 1)).await.unwrap(), count.get());
            sleep(Duration::from_millis(10)).await;
        }
    };
    let jobs: [fn(Operator); 3] = [
        |operator| drop(operator.take_snapshots()),
        |operator| drop(operator.compare()),
        |operator| drop(operator.backup(false).map(|mut it| io::copy(it.by_ref(), &mut io::sink()))),
    ];
    let kill = async {
        let mut interrupted = 0;
        for job in jobs {
            let leader = cluster.leader().await;
            let operator = Operator::new([cluster.address(leader)], TIMEOUT);
            let job = spawn_blocking(move || job(operator));
            while !job.is_finished() && cluster.node(leader).node().status().await.election_in.is_none() {
                sleep(Duration::from_millis(2)).await;
            }
            interrupted += u32::from(!job.is_finished());
            cluster.kill(leader);
            cluster.restart(leader);
            job.await.unwrap();
        }
        assert!(interrupted > 0, "no leader has stepped down for its turn");
        is_done.set(true);
    };
    join(write, kill).await;
    for id in 1..=3 {
        until(async || cluster.node(id).read(|counters| counters.0["a"]).await.ok() == Some(count.get()))
            .await;
    }
}

#[tokio::test]
async fn backups_to_an_unwritable_destination_move_no_leadership() {
    let share = tempfile::tempdir().unwrap();
    // Permissions don't stop root, but a directory in the place of the unfinished file does.
    let path = share.path().to_owned();
    let cluster = Cluster::start(async move |mut settings| {
        let part = format!(".cluster{}-node{}.part", settings.cluster_id.0, settings.node_id.0);
        std::fs::create_dir_all(path.join(part)).unwrap();
        let raft = &mut settings.raft;
        (raft.backup_to, raft.backup_interval) = (Some(path.display().to_string()), Duration::from_secs(1));
        raft.large_state_bytes = 1;
        let raft = Service::builder(Counters::default()).settings(patient(settings)).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(|_| ()));
        Ok(raft)
    });
    let client: Client<Counters> =
        connect(cluster.addresses(), ClientConfig::default().with_deadline(TIMEOUT)).await.unwrap();
    client.write(add("a", 1)).await.unwrap();
    let operator = Operator::new(cluster.addresses(), TIMEOUT);
    let problems = || operator.cluster_health().into_iter().flat_map(|(_, health)| health.problems);
    until(async || problems().any(|it| it.name == "backup_overdue")).await;
    for id in 1..=3 {
        assert_eq!(cluster.node(id).node().meters().await.unwrap().planned_transfers, 0);
    }
    let entries = || std::fs::read_dir(share.path()).unwrap().flatten().map(|entry| entry.path());
    let parts = Vec::from_iter(entries().filter(|path| !path.ends_with("archive")));
    parts.into_iter().for_each(|part| std::fs::remove_dir(part).unwrap());
    until(async || entries().any(|path| path.extension().is_some_and(|it| it == "backup"))).await;
}

/// The next serialization of a [`Cloned`] takes this, and blocks until the sender is gone.
static GATE: Mutex<Option<mpsc::Receiver<()>>> = Mutex::new(None);

#[derive(PartialEq, Deserialize)]
#[serde(transparent)]
struct Cloned(u64);

impl Serialize for Cloned {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let gate = GATE.lock().unwrap().take();
        gate.into_iter().flatten().for_each(drop);
        self.0.serialize(serializer)
    }
}

impl StateMachine for Cloned {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    fn clone_for_snapshot(&self) -> Option<Cloned> {
        Some(Cloned(self.0))
    }
}

#[tokio::test]
async fn each_write_counts_once_if_a_node_is_killed_while_it_serializes_a_clone() {
    let mut cluster = Cluster::start(async |mut settings| {
        (settings.raft.digest_interval, settings.raft.trailing_entries) = (Duration::ZERO, 0);
        let raft = Service::builder(Cloned(0)).settings(patient(settings)).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(|_| ()));
        Ok(raft)
    });
    let client: Client<Cloned> =
        connect(cluster.addresses(), ClientConfig::default().with_deadline(TIMEOUT)).await.unwrap();
    for (count, job) in [(1, "stored snapshot"), (3, "snapshot"), (5, "digest"), (7, "backup")] {
        assert_eq!(client.write(1).await.unwrap(), count);
        let (id, (open, gate)) = (cluster.leader().await, mpsc::channel());
        let (node, operator) =
            (cluster.node(id).node().clone(), Operator::new([cluster.address(id)], TIMEOUT));
        *GATE.lock().unwrap() = Some(gate);
        let task = match job {
            "digest" => tokio::spawn(async move { node.digest(ClusterTime(0)).await.is_ok() }),
            "backup" => spawn_blocking(move || {
                operator.backup(false).is_ok_and(|mut it| io::copy(&mut it, &mut io::sink()).is_ok())
            }),
            _ => tokio::spawn(async move { node.snapshot().await.is_ok() }),
        };
        until(async || GATE.lock().unwrap().is_none()).await;
        assert_eq!(client.write(1).await.unwrap(), count + 1);
        assert_eq!(cluster.node(id).read(|it| it.0).await.unwrap(), count + 1, "{job} does not pause");
        if job == "stored snapshot" {
            drop(open);
            assert!(task.await.unwrap());
        }
        cluster.restart(id);
        assert_eq!(cluster.node(id).read(|it| it.0).await.unwrap(), count + 1, "{job}");
    }
}
