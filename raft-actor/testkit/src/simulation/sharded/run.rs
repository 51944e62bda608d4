//! One run: a sharded cluster from its first start to the final checks, and the restore of its backup.

use std::{sync::Arc, time::Duration};

use futures_util::future::{join3, join5};

use super::{
    ShardedSimulation,
    backups::{self, Backup},
    clients::Sent,
    cluster::{Cluster, World},
    histories::Histories,
    releases::{ShardedWorkload, encode_query, is_current},
    server::Settings,
};
use crate::{
    invariants::{Violation, ensure},
    simulation::{
        Call, Chance, Failure, FaultKind, Operation, PlannedFault, Report, Simulation, VERSIONS, WORKLOAD,
        coverage, exchange::check_snapshots, monitor::Monitor, seeds::run_seed,
    },
};
use raft_actor::{BatchStateMachine, runtime::sleep, shards::ShardMap};

/// The maximum number of queries that compare the replicas after the run.
const QUERIES_MAX: usize = 30;

/// Runs one seed. With `only`, the run has only the planned faults with these numbers.
pub(super) fn run<W: ShardedWorkload>(
    sharded: &ShardedSimulation<W>,
    seed: u64,
    only: Option<&[usize]>,
) -> Result<Report, Failure> {
    let simulation: &Simulation<W> = &sharded.simulation;
    let lacking = [FaultKind::BitFlip, FaultKind::LostDatabase, FaultKind::OldCopy, FaultKind::Misbehaviour];
    let plan = simulation.plan(seed, only, |kind| !lacking.contains(&kind));
    let monitor: Arc<Monitor> = Arc::default();
    let histories = Histories::install(monitor.clone(), sharded.shards);
    run_seed(plan, seed, &monitor, async |simulator, plan| {
        let world = World { simulation, simulator, seed, monitor: &monitor, histories: &histories };
        simulate(&world, settings(sharded, seed), plan).await
    })
}

fn settings<W: ShardedWorkload>(sharded: &ShardedSimulation<W>, seed: u64) -> Settings {
    let simulation: &Simulation<W> = &sharded.simulation;
    let mut chance: Chance = Chance::stream(seed, "cluster", 0);
    let mut setup = simulation.setup(&mut chance);
    let config = &mut setup.config;
    if simulation.config.is_none() && !chance.once_in(4) {
        // With these limits, a shard moves in several parts, and snapshots catch it in every stage.
        config.command_bytes_max = 128 + 2 * largest_request(simulation, &mut chance) + chance.below(500);
        (config.snapshot_entries, config.trailing_entries) = (10 + chance.below(40), chance.below(10));
    }
    Settings { setup, groups: sharded.groups, shards: sharded.shards, restore: None }
}

/// Estimates the size of the workload's largest request, in bytes.
fn largest_request<W: ShardedWorkload>(simulation: &Simulation<W>, chance: &mut Chance) -> u64 {
    let clients: u64 = simulation.clients;
    let sizes = (0..clients).flat_map(|client| (0..100).map(move |number| (client, number))).filter_map(
        |(client, number)| match simulation.workload.next(client, number, chance) {
            Operation::Write(command) => W::Current::encode_command(&command).ok(),
            Operation::Read(query) => encode_query::<W::Current>(&query).ok(),
        },
    );
    sizes.map(|bytes| bytes.len() as u64).max().unwrap_or(0)
}

async fn simulate<'a, W: ShardedWorkload>(
    world: &'a World<'a, W>,
    settings: Settings,
    plan: &[PlannedFault],
) -> Result<(), Violation> {
    let has_previous = !settings.setup.is_upgraded;
    ensure(!has_previous || !is_current::<W, W::Previous>(), VERSIONS, || {
        "`Default` creates the shards, so the two releases need different types; combine them with `Release`"
            .to_owned()
    })?;
    let cluster = Cluster::start(world, settings.clone()).await;
    cluster.mark_shards().await;

    let chance = |name: &str| Chance::stream(world.seed, name, 0);
    let faults = async {
        let rest = cluster.sleep_until(world.simulation.duration);
        join3(cluster.cause_faults(plan), cluster.upgrade(chance("upgrade")), rest).await;
        cluster.is_ending.set(true);
    };
    let (clients, backup, ..): (_, Option<Backup>, (), (), ()) = join5(
        cluster.run_clients("client"),
        cluster.take_backups(chance("backups")),
        cluster.move_shards(chance("moves")),
        cluster.change_groups(chance("groups")),
        faults,
    )
    .await;
    let (calls, sent): (Vec<Call<W>>, Sent) = clients;

    let queries = calls.iter().rev().filter_map(|call| match &call.operation {
        Operation::Read(query) => Some(query.clone()),
        Operation::Write(_) => None,
    });
    let queries: Vec<W::Query> = queries.take(QUERIES_MAX).collect();
    let map: ShardMap = cluster.converge(&queries).await;
    let moves: u64 = map.shards.iter().map(|placement| placement.generation - 1).sum();
    (0..moves).for_each(|_| world.monitor.note(coverage::MOVES));
    map.former_groups.iter().for_each(|_| world.monitor.note(coverage::GROUPS_LEFT));
    if has_previous {
        world.monitor.note(coverage::UPGRADES);
        check_snapshots(&calls, W::Previous::default, W::Current::default)?;
    }
    world.histories.check_routing(&queries)?;
    world.simulation.workload.check(&calls).map_err(|what| Violation { invariant: WORKLOAD, what })?;

    let backup: Backup = match backup {
        Some(backup) => backup,
        None => cluster.repeat("a backup", async || cluster.take_backup(Duration::ZERO).await).await,
    };
    drop(cluster);
    backups::restore(world, settings, backup, &sent, &queries).await;
    // The monitor reports a violation from the last step only when it polls again.
    sleep(world.simulator, Duration::from_millis(1)).await;
    Ok(())
}
