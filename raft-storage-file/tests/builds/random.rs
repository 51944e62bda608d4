//! Nodes change their builds at any moment, in both directions, and crash.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use raft_actor::{
    Config,
    runtime::{Affinity, Runtime, sleep},
};
use raft_actor_testkit::seeds;

use super::{
    site::{Server, UserSite, on_site},
    users::*,
};

const OLD_USERS: u32 = 450;

#[derive(Default)]
struct Seen {
    is_over: bool,
    last_id: u32,
    /// The acknowledged result of each id.
    results: BTreeMap<u32, Option<u32>>,
    lookups: u64,
    refused_lookups: u64,
}

/// Two ids compete for each address.
fn command(id: u32) -> Register {
    Register { users: vec![(id, format!("User{}", id / 2))], fee: None }
}

async fn register(server: &dyn Server, seen: &Mutex<Seen>, id: u32) {
    if let Ok(result) = server.register(command(id)).await {
        assert_eq!(*seen.lock().unwrap().results.entry(id).or_insert(result), result, "{id} has two results");
    }
}

async fn run_client(server: Arc<dyn Server>, machine: impl Runtime, seen: Arc<Mutex<Seen>>) {
    while !seen.lock().unwrap().is_over {
        let (new, earlier, result) = {
            let seen = &mut *seen.lock().unwrap();
            seen.last_id += 1;
            let earlier = seen.last_id - 1 - (machine.random() % 20) as u32;
            (seen.last_id, earlier, seen.results.get(&earlier).copied().flatten())
        };
        register(&*server, &seen, new).await;
        if earlier > 2 * OLD_USERS {
            register(&*server, &seen, earlier).await;
        }
        if let Some(fee) = result {
            match server.ask(Query::ByMail(command(earlier).users.remove(0).1)).await {
                Ok(found) => {
                    assert_eq!(found, [(earlier, fee)]);
                    seen.lock().unwrap().lookups += 1;
                }
                Err(error) => {
                    seen.lock().unwrap().refused_lookups += u64::from(error.to_string().contains("not fit"))
                }
            }
        }
        sleep(&machine, Duration::from_millis(150)).await;
    }
}

async fn start(site: &UserSite, seen: &Arc<Mutex<Seen>>, node: u64, build: u8) {
    site.start(node, build).await.unwrap();
    let machine = site.tasks(node);
    let client = run_client(site.server(node), machine.clone(), seen.clone());
    machine.spawn("client", Affinity::Any, Box::pin(client));
}

async fn swap_builds(site: &UserSite, seen: &Arc<Mutex<Seen>>, random: &mut fastrand::Rng, builds: &[u8]) {
    for _ in 0..12 {
        let node = random.u64(1..=3);
        let status = site.status(node).await;
        assert_eq!(status.failure, None);
        match random.u8(..6) {
            0 => site.lose_database(node),
            1 | 2 => drop(site.stop(node).await),
            _ => site.crash(node),
        }
        site.sleep(random.u64(..500)).await;
        start(site, seen, node, *random.choice(builds).unwrap()).await;
        site.sleep(random.u64(..1500)).await;
        // The next fault must not take the last database.
        while site.status(node).await.replication_error.is_some() {
            site.sleep(100).await;
        }
    }
}

/// Returns the builds whose rules have given results, and the number of lookups that a wrong index has
/// refused.
fn run(seed: u64) -> (BTreeSet<u32>, u64) {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (60, 5);
    on_site(seed, config, async |site| {
        let mut random = fastrand::Rng::with_seed(seed);
        let seen = Arc::new(Mutex::new(Seen { last_id: 2 * OLD_USERS + 20, ..Seen::default() }));
        let users = (0..OLD_USERS).map(|it| command(2 * it).users.remove(0)).collect();
        site.server(1).register(Register { users, fee: None }).await.unwrap();
        for node in 1..=3 {
            start(site, &seen, node, FIRST).await;
        }
        swap_builds(site, &seen, &mut random, &[FIRST, OTHER_RULE, OTHER_RULE, EDITED]).await;
        let last = *random.choice(&[FIRST, EDITED, SECOND, SECOND]).unwrap();
        for node in 1..=3 {
            start(site, &seen, node, last).await;
            site.sleep(random.u64(..1500)).await;
        }
        if last == EDITED {
            site.sleep(3000).await;
            site.reindex().await;
        }
        let builds: &[u8] = if last == SECOND { &[SECOND, SECOND_OTHER_RULE] } else { &[last] };
        swap_builds(site, &seen, &mut random, builds).await;
        site.sleep(3000).await;
        seen.lock().unwrap().is_over = true;
        site.assert_healthy().await;

        let rows = BTreeMap::from_iter(site.server(1).ask(Query::All).await.unwrap());
        let Seen { results, lookups, refused_lookups, .. } = std::mem::take(&mut *seen.lock().unwrap());
        for (id, result) in &results {
            assert_eq!(rows.get(id), result.as_ref(), "seed {seed}: user {id}");
        }
        assert!(rows.keys().all(|id| !rows.contains_key(&(id ^ 1))), "seed {seed}: a duplicate has passed");
        assert!(lookups > 20, "seed {seed}: {lookups}");
        (results.into_values().flatten().collect(), refused_lookups)
    })
}

#[test]
fn no_change_of_a_build_halts_a_node_or_changes_a_result() {
    let (builds, refusals): (Vec<_>, Vec<_>) = (0..seeds(6)).map(run).unzip();
    let builds = BTreeSet::from_iter(builds.into_iter().flatten());
    assert_eq!(builds, [FIRST, OTHER_RULE, EDITED, SECOND, SECOND_OTHER_RULE].map(u32::from).into());
    assert!(refusals.iter().sum::<u64>() > 0);
}
