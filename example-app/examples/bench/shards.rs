//! `bench groups` and `bench move`: measure the sharded store on three nodes.

use std::{
    cell::RefCell,
    thread,
    time::{Duration, Instant},
};

use actix_web::rt::{self, SystemRunner};
use clap::ArgMatches;
use example_app::sharded::{Command, Query, Store, Text};
use futures_util::future::{join_all, try_join_all};
use raft_actor::{
    ClientConfig, ClientError, GroupId, ShardClient, ShardId,
    shards::{MapChange, shard_of},
};
use raft_actor_client::{Operator, cluster::NodeReport, connect_sharded, groups::Overview};

use crate::{
    Failure,
    nodes::{Cluster, Stage, System},
    numbers,
    report::{Report, Sample},
    wrk::KEYS,
};

pub(crate) const SHARDS: u32 = 256;

/// A sharded cluster with its clients.
pub(crate) struct Setup {
    pub(crate) cluster: Cluster,
    pub(crate) operator: Operator,
    pub(crate) client: ShardClient<Store>,
    pub(crate) system: SystemRunner,
}

impl Setup {
    pub(crate) fn start(stage: &Stage, groups: u64) -> Result<Setup, Failure> {
        Setup::of(stage.cluster(System::Ours, 3, &["--groups", &groups.to_string()])?, groups)
    }

    /// Starts the nodes, and waits until they are healthy.
    pub(crate) fn of(mut cluster: Cluster, groups: u64) -> Result<Setup, Failure> {
        cluster.subcommand = "serve-sharded";
        (0..cluster.len()).try_for_each(|node| cluster.start(node))?;
        let addresses: Vec<String> = (0..cluster.len()).map(|node| cluster.address(node)).collect();
        let operator = Operator::new(&addresses, Duration::from_secs(10));
        let is_ready = |all: Overview| all.is_healthy && all.group_count as u64 == groups + 1;
        cluster.wait("all groups", || overview(&operator).is_ok_and(is_ready))?;
        let system = rt::System::new();
        let client = system.block_on(connect_sharded(addresses, ClientConfig::default()))?;
        Ok(Setup { cluster, operator, client, system })
    }

    /// Lets each writer send one put after the other. Returns the time of each put.
    pub(crate) fn write(&self, writers: u64, seconds: u64) -> Result<Vec<Duration>, Failure> {
        let end = Instant::now() + Duration::from_secs(seconds);
        self.system.block_on(write_until(&self.client, writers, || Instant::now() >= end))
    }

    /// Fails unless the revisions of all shards add up to the number of acknowledged puts.
    pub(crate) fn check_applied(&self, acknowledged: u64) -> Result<(), Failure> {
        let query: Query = Query::Range { prefix: Text::from(""), after: None };
        let shards = self.system.block_on(self.client.query_all(query))?;
        let applied: u64 = shards.iter().map(|shard| shard.revision).sum();
        if applied != acknowledged {
            return Err(format!("{acknowledged} puts were acknowledged, but {applied} were applied").into());
        }
        Ok(())
    }
}

pub(crate) fn overview(operator: &Operator) -> Result<Overview, Failure> {
    Ok(operator.groups()?.ok_or("the program has only one group")?)
}

pub(crate) async fn put(
    client: &ShardClient<Store>,
    key: String,
    bytes: usize,
) -> Result<Duration, ClientError> {
    let start = Instant::now();
    client.write(Command::Put { key: key.into(), value: "x".repeat(bytes).into() }).await?;
    Ok(start.elapsed())
}

pub(crate) async fn write_until(
    client: &ShardClient<Store>,
    writers: u64,
    is_over: impl Fn() -> bool,
) -> Result<Vec<Duration>, Failure> {
    let times = RefCell::new(Vec::new());
    try_join_all((0..writers).map(async |_| {
        while !is_over() {
            let time = put(client, fastrand::usize(..KEYS).to_string(), 128).await?;
            times.borrow_mut().push(time);
        }
        Ok::<_, ClientError>(())
    }))
    .await?;
    Ok(times.take())
}

/// Returns a percentile in milliseconds.
pub(crate) fn percentile(times: &mut [Duration], percent: usize) -> f64 {
    times.sort();
    let rank = (times.len() * percent).div_ceil(100);
    times.get(rank.saturating_sub(1)).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}

pub(crate) fn sample(point: String, round: u64, figures: &[(&str, f64)]) -> Sample {
    let figures = figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
    Sample { point, system: System::Ours, round, figures }
}

pub(crate) fn number(flags: &ArgMatches, name: &str) -> u64 {
    flags.get_one(name).copied().unwrap_or(1)
}

/// Compares the throughput of different numbers of groups.
pub(crate) fn throughput(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let (writers, seconds, mut first) = (number(flags, "writers"), number(flags, "seconds"), None);
    for groups in numbers(flags, "groups") {
        let setup = Setup::start(stage, groups)?;
        setup.write(writers, 2)?;
        let mut times = setup.write(writers, seconds)?;
        let rate = times.len() as f64 / seconds as f64;
        let ratio = rate / *first.get_or_insert(rate);
        let figures =
            [("puts/s", rate), ("compared with the first", ratio), ("p99 ms", percentile(&mut times, 99))];
        report.add(sample(format!("{groups} groups"), round, &figures));
    }
    Ok(())
}

/// Moves a shard of 16 MiB between the groups while clients write 1,000 times per second.
pub(crate) fn moves(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let Setup { client, operator, system, .. } = &Setup::start(stage, 8)?;
    let shard = shard_of(b"large", SHARDS);
    for batch in 0..64 {
        let keys = (0..256)
            .flat_map(|n| [(format!("large/{batch}/{n}"), 1024), (format!("{}", batch * 256 + n), 128)]);
        system.block_on(try_join_all(keys.map(|(key, bytes)| put(client, key, bytes))))?;
    }
    // The disks are still busy with the data for a moment.
    thread::sleep(Duration::from_secs(2));
    let start = Instant::now();
    let (_, mut before) = system.block_on(steady_load(client, shard, || start.elapsed().as_secs() >= 3))?;
    let (mut pauses, mut during) = (Vec::new(), Vec::new());
    for _ in 0..number(flags, "times") {
        thread::sleep(Duration::from_millis(500));
        let operator = operator.clone();
        let mover = thread::spawn(move || move_shard(&operator, shard));
        let (own, others) = system.block_on(steady_load(client, shard, || mover.is_finished()))?;
        mover.join().map_err(|_| "the move has panicked")??;
        pauses.extend(own.into_iter().max());
        during.extend(others);
    }
    let (before, during) = (percentile(&mut before, 99), percentile(&mut during, 99));
    let pause =
        [("median pause ms", percentile(&mut pauses, 50)), ("p99 pause ms", percentile(&mut pauses, 99))];
    report.add(sample("moving shard".to_owned(), round, &pause));
    let others =
        [("p99 ms before moves", before), ("p99 ms during moves", during), ("ratio", during / before)];
    report.add(sample("other shards".to_owned(), round, &others));
    Ok(())
}

pub(crate) fn move_shard(operator: &Operator, shard: ShardId) -> Result<(), raft_actor_client::ClientError> {
    let group = || Ok(operator.shard_map()?.shards[shard.0 as usize].group);
    let to = GroupId(group()?.0 % 8 + 1);
    operator.change_shard_map(&MapChange::Move { shard, to })?;
    while group()? != to {
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Starts a put every millisecond, and sends every tenth one to the large shard. Returns the times of the
/// puts to that shard, and those of the other puts.
async fn steady_load(
    client: &ShardClient<Store>,
    large: ShardId,
    is_over: impl Fn() -> bool,
) -> Result<(Vec<Duration>, Vec<Duration>), Failure> {
    let (mut ticks, mut puts) = (rt::time::interval(Duration::from_millis(1)), Vec::new());
    while !is_over() {
        ticks.tick().await;
        let key = if puts.len() % 10 == 0 { "large".to_owned() } else { fastrand::usize(..KEYS).to_string() };
        let (client, is_large) = (client.clone(), shard_of(key.as_bytes(), SHARDS) == large);
        puts.push(rt::spawn(async move { (is_large, put(&client, key, 128).await) }));
    }
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for put in join_all(puts).await {
        let (is_large, time) = put?;
        if is_large { &mut own } else { &mut others }.push(time?);
    }
    Ok((own, others))
}

/// Returns the number of elections between two overviews. Fails if the second one is incomplete, because a
/// missing group or node could hide elections.
pub(crate) fn elections(before: &Overview, after: &Overview) -> Result<u64, Failure> {
    let has_all_nodes: bool = after.nodes.values().all(|node| node.error.is_none());
    if !has_all_nodes || !before.groups.keys().eq(after.groups.keys()) {
        return Err(format!("cannot count the elections: {}", after.summary).into());
    }
    Ok(terms(after).checked_sub(terms(before)).ok_or("the term of a group has decreased")?)
}

/// Returns the sum of the terms of all groups. Every election increases it.
fn terms(all: &Overview) -> u64 {
    let term = |node: &NodeReport| Some(node.status.as_ref()?.term.0);
    all.groups.values().filter_map(|group| group.nodes.values().filter_map(term).max()).sum()
}
