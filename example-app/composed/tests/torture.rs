//! Kills and pauses nodes while clients write. The seed chooses the faults, but not their timing.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
};

use fastrand::Rng;
use raft_harness::{wait_for, wait_until};

use crate::cluster::{Cluster, TIMEOUT, request};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Pause,
    KillAll,
}

#[derive(Default)]
struct Load {
    acknowledged: AtomicU64,
    is_over: AtomicBool,
}

impl Load {
    /// Increments one counter, and retries each write with its key on any node. So the response to the n-th
    /// write is n, unless a write was lost or applied twice.
    fn write(&self, name: &str, addresses: &[String], mut random: Rng) -> u64 {
        let mut count = 0;
        while !self.is_over.load(SeqCst) {
            count += 1;
            let (path, key) = (format!("/counters/{name}"), format!("{name}-{count}"));
            let attempt = || request("POST", random.choice(addresses)?, &path, &key);
            assert_eq!(wait_for(TIMEOUT, "a write", attempt), count.to_string(), "the counter {name}");
            self.acknowledged.fetch_add(1, SeqCst);
        }
        count
    }

    fn wait_for_writes(&self, count: u64) {
        let goal = self.acknowledged.load(SeqCst) + count;
        wait_until(TIMEOUT, "further writes", || self.acknowledged.load(SeqCst) >= goal);
    }
}

#[test]
fn no_acknowledged_write_is_lost_or_doubled() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("SEED is a number"));
    let (mut cluster, load, mut random) =
        (Cluster::create(None), Arc::new(Load::default()), Rng::with_seed(seed));
    let writers = ["a", "b", "c", "d"].map(|name| {
        let (load, addresses, random) = (load.clone(), cluster.processes.addresses(), random.fork());
        thread::spawn(move || (name.to_owned(), load.write(name, &addresses[..3], random)))
    });
    let mut faults = [Fault::Kill, Fault::Pause, Fault::KillAll].repeat(3);
    random.shuffle(&mut faults);
    for fault in faults {
        load.wait_for_writes(random.u64(10..60));
        let (any, hits_leader) = (random.usize(1..=3), random.bool());
        let node = if hits_leader { cluster.leader(any) } else { any };
        println!("seed {seed}: {fault:?}, node {node}");
        inject(&mut cluster, &load, fault, node);
        cluster.wait_for_health(node);
    }
    load.is_over.store(true, SeqCst);
    let acknowledged =
        BTreeMap::from(writers.map(|writer| writer.join().expect("no write is lost or doubled")));
    for node in 1..=3 {
        assert_eq!(cluster.counters(node), acknowledged, "node {node}");
    }
    println!("acknowledged: {acknowledged:?}");
}

fn inject(cluster: &mut Cluster, load: &Load, fault: Fault, node: usize) {
    match fault {
        Fault::Kill => {
            cluster.processes.kill(node);
            load.wait_for_writes(50);
            cluster.start(node);
        }
        Fault::Pause => {
            cluster.processes.freeze(node);
            load.wait_for_writes(10);
            cluster.processes.thaw(node);
        }
        Fault::KillAll => {
            (1..=3).for_each(|node| cluster.processes.send_signal(node, "KILL"));
            (1..=3).for_each(|node| cluster.processes.kill(node));
            (1..=3).for_each(|node| cluster.start(node));
        }
    }
}
