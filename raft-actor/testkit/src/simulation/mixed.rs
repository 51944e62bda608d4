//! Mixes all features and faults, and checks that automation does no harm. This module tests raft-actor
//! itself, and is no part of the stable API.
//!
//! Each seed draws its `ingredients`, and runs several episodes on one `cluster`. An `episode` causes
//! overlapping `faults`, checks the cluster while they last, and only then calls the `operator`.

mod clients;
mod cluster;
mod counters;
mod episode;
mod faults;
mod halts;
mod health;
mod ingredients;
mod journal;
mod keys;
mod operator;
mod outboxes;
mod overload;
mod panics;
mod planned_changes;
mod server;
mod slowness;
mod store;

use std::{fs, pin::pin, sync::Arc, time::Duration};

use futures_util::future::{Either, join, select};
use tempfile::NamedTempFile;

use self::{
    clients::History,
    cluster::Cluster,
    ingredients::{Ingredient, Recipe},
    journal::Journal,
};
pub use self::{
    ingredients::{
        FIRST_SEED_WITH_CHANGES, FIRST_SEED_WITH_KEYS, FIRST_SEED_WITH_OVERLOAD, FIRST_SEED_WITH_PANICS,
        FIRST_SEED_WITH_STORE, Pairs,
    },
    outboxes::has_events,
    panics::check as panic_on_poison,
    slowness::work_for,
    store::CountingStore,
};
pub use super::storage::Startup;
use super::{BACKUPS_WORK, Chance, Disk, Report, monitor::Monitor, seeds::run_seed};
use crate::simulator::SimRuntime;

/// No automatic action loses data, or lastingly ends reads or writes that worked before it.
const NO_HARM: &str = "Automation does no harm";

const EPISODES: u64 = 2;

/// Runs one seed on these disks, and returns the pairs of features and faults that have met.
///
/// # Errors
///
/// Describes the first violation, and the faults and automatic actions before it.
pub fn run(seed: u64, disks: fn(u64) -> Arc<dyn Disk>) -> Result<(Report, Pairs), String> {
    run_recipe(Recipe::draw(seed, Arc::new(disks), None))
}

/// Does the same as [`run`], but the seeds from [`FIRST_SEED_WITH_STORE`] on keep their state in `M`.
///
/// # Errors
///
/// The same as [`run`].
pub fn run_with_store<M: CountingStore>(
    seed: u64,
    disks: fn(u64) -> Arc<dyn Disk>,
) -> Result<(Report, Pairs), String> {
    run_recipe(Recipe::draw(seed, Arc::new(disks), Some(server::start_store::<M>)))
}

fn run_recipe(recipe: Recipe) -> Result<(Report, Pairs), String> {
    let seed = recipe.seed;
    let (monitor, journal) = (Arc::<Monitor>::default(), Arc::<Journal>::default());
    panics::forget_earlier_runs();
    outboxes::forget_earlier_runs();
    let outcome = run_seed(Vec::new(), seed, &monitor, async |simulator, _| {
        let (history, mut recipe) = (History::default(), recipe.clone());
        if recipe.has(Ingredient::Restore) {
            let monitor = Arc::<Monitor>::default();
            let backup = async { Ok(first_backup(simulator, &recipe, &monitor, &history).await) };
            recipe.backup = Some(Arc::new(monitor.until_violation(backup).await?));
        }
        halts::forget_earlier_runs();
        let cluster = Cluster::new(simulator, recipe, &monitor, &journal, &history);
        let episodes = async {
            cluster.form().await;
            for number in 0..EPISODES {
                during(cluster.run_clients(number), cluster.episode(Chance::stream(seed, "episode", number)))
                    .await;
                cluster.check_data().await;
            }
            if seed >= FIRST_SEED_WITH_CHANGES {
                let changes = Box::pin(cluster.change_machines(Chance::stream(seed, "changes", 0)));
                during(cluster.run_clients(EPISODES + 1), changes).await;
                cluster.check_data().await;
            }
            Box::pin(cluster.check_slowness(Chance::stream(seed, "slowness", 1))).await;
            cluster.check_skips();
            Box::pin(cluster.check_outboxes()).await;
        };
        let panics = async {
            if cluster.recipe.has(Ingredient::Panics) {
                join(cluster.send_poison(Chance::stream(seed, "poison", 0)), cluster.resolve_halts()).await;
            }
        };
        during(join(cluster.supervise(), Box::pin(panics)), episodes).await;
        // The monitor reports a violation only when it polls again.
        cluster.sleep(Duration::from_nanos(1)).await;
        monitor.end_groups();
        Ok(())
    });
    outcome.map(|report| (report, journal.pairs())).map_err(|failure| {
        let at = failure.at.as_secs_f64();
        format!("seed {seed}, after {at:.3} s: {}\n{recipe}{journal}", failure.violation)
    })
}

/// Runs a cluster of one node for a moment, and returns a backup with all its writes.
async fn first_backup(
    simulator: &SimRuntime,
    recipe: &Recipe,
    monitor: &Arc<Monitor>,
    history: &History,
) -> NamedTempFile {
    let cluster = Cluster::new(simulator, recipe.for_one_node(), monitor, &Arc::default(), history);
    cluster.boot_all().await;
    during(cluster.run_clients(EPISODES), cluster.sleep(Duration::from_secs(3))).await;
    let Some(backup) = cluster.running()[0].backup().await else {
        return cluster.fail(BACKUPS_WORK, "a single node without faults takes no backup".to_owned()).await;
    };
    cluster.crash(0, 0);
    let file = NamedTempFile::new().expect("the temporary directory accepts a file for the backup");
    fs::write(&file, backup).expect("the temporary directory has room for the backup");
    file
}

/// Runs `background` until `work` has ended.
async fn during<T>(background: impl Future, work: impl Future<Output = T>) -> T {
    match select(pin!(background), pin!(work)).await {
        Either::Left((_, work)) => work.await,
        Either::Right((result, _)) => result,
    }
}
