//! One run: causes a fault whenever the cluster calls itself healthy, and so tests that claim too.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use clap::{Parser, ValueEnum};
use raft_harness::{network::Network, small_disk::SmallDisk};

use crate::{
    Result,
    app::{DATA_GROUPS, Form, PLAIN_WRITE, PLANTED_BUG},
    cluster::{Cluster, NODES, VOTERS},
    faults::Fault,
    ledger::Counter,
    load::{KEYS, Load},
};

/// The limit for every recovery. It is long enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// These fill more than the last chunk of keys, so that the store reads the retries' outputs from its disk.
const KEYS_PER_FAULT: usize = 150;

pub(crate) const VOTER_TIMEOUT: Duration = Duration::from_secs(8);

/// With the defaults, a run would see no snapshot, digest, turn or second backup.
const FREQUENT_HOUSEKEEPING: &str = "--snapshot-entries 500 --trailing-entries 50 --large-state-bytes 1 \
    --digest-interval-ms 20000 --backup-interval 60s";

const DISK_MEBIBYTES: u64 = 48;

/// Causes faults in three voters and a spare under load, and checks what the clients and the operator see
#[derive(Parser)]
pub struct Plan {
    pub form: Form,
    /// Default: all that the form supports
    #[arg(long, value_delimiter = ',')]
    pub faults: Vec<Fault>,
    /// After each fault has occurred once, repeat them until this time has passed
    #[arg(long, default_value_t = 0)]
    pub seconds: u64,
    /// Selects the order and the victims. An odd seed also makes snapshots, digests and turns frequent
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

impl Plan {
    fn has_frequent_housekeeping(&self) -> bool {
        self.seed % 2 == 1
    }
}

pub(crate) struct Torture {
    pub(crate) cluster: Cluster,
    pub(crate) random: fastrand::Rng,
    pub(crate) load: Arc<Load>,
}

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Ends all runs of this process with an error.
pub fn interrupt() {
    IS_INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Prints each fault, and a summary. An error begins with the name of the check.
pub fn run(program: &Path, plan: &Plan) -> Result {
    let mut faults = plan.faults.clone();
    if faults.is_empty() {
        faults.extend(Fault::value_variants());
    }
    let network = faults.iter().any(|it| it.is_partition()).then(|| Network::new(NODES)).transpose()?;
    let host = network.as_ref().map_or("127.0.0.1".to_owned(), |it| it.host(0));
    let (mut cluster, load) = (Cluster::new(program, plan.form, network), Arc::<Load>::default());
    // Only a session makes the refusal of a panic final.
    cluster.has_login = plan.seed % 3 != 2 && !faults.contains(&Fault::Panic);
    cluster.webhook = load.clone().serve_webhook(&host);
    for node in (1..=NODES).filter(|_| faults.contains(&Fault::Fill)) {
        cluster.disks.push(SmallDisk::new(cluster.processes.data(node), DISK_MEBIBYTES)?);
    }
    let mut torture = Torture { cluster, random: fastrand::Rng::with_seed(plan.seed), load };
    let result = torture.start(plan).and_then(|()| torture.cause_all(&faults, plan));
    torture.load.stops_writing.store(true, Ordering::Relaxed);
    let result = result
        .and_then(|()| torture.check_totals())
        .and_then(|()| torture.check_archive())
        .and_then(|()| torture.check_logs(plan));
    torture.load.stops_reading.store(true, Ordering::Relaxed);
    result.map_err(|error| format!("{error}\n{}", torture.cluster.processes.logs()).into())
}

impl Torture {
    fn start(&mut self, plan: &Plan) -> Result {
        let backups = self.cluster.processes.path("backups");
        fs::create_dir(&backups)?;
        let housekeeping = if plan.has_frequent_housekeeping() { FREQUENT_HOUSEKEEPING } else { "" };
        let timeout = VOTER_TIMEOUT.as_secs();
        let flags = format!(
            "--archive-interval 10s --voters {VOTERS} --voter-timeout {timeout}s {housekeeping} --backup-to"
        );
        self.cluster.flags = flags.split_whitespace().map(Into::into).chain([backups.into()]).collect();
        (1..=VOTERS).try_for_each(|node| self.cluster.start(node))?;
        self.wait("availability: init", |it| {
            Ok(Some(it.cluster.operator(1).create_cluster(&Default::default())?))
        })?;
        self.await_health(VOTERS)?;
        self.cluster.start(NODES)?;
        self.await_health(NODES)?;
        self.load.start(plan.form, self.cluster.has_login, &self.cluster.processes.addresses());
        self.await_writes()
    }

    fn cause_all(&mut self, faults: &[Fault], plan: &Plan) -> Result {
        let (began, mut order) = (Instant::now(), faults.to_vec());
        for number in (0..).take_while(|it| *it < faults.len() || began.elapsed().as_secs() < plan.seconds) {
            if number % faults.len() == 0 {
                self.random.shuffle(&mut order);
            }
            let (fault, mut node) = (order[number % faults.len()], self.random.usize(1..=NODES));
            // Each run must lack a voter once. A killed node returns, and a stopped one lends its vote.
            if self.random.bool() || (fault == Fault::Pause && number < faults.len()) {
                let leader = self.wait("availability: the status", |it| {
                    Ok(it.cluster.operator_of(node, 0).cluster()?.leader)
                })?;
                node = leader.map_or(node, |leader| leader.0 as usize);
            }
            if fault.needs_writes() && self.wait("availability: the members", |it| it.is_idle(node))? {
                node = node % NODES + 1;
            }
            println!("{:>5} s: {fault:?}, node {node}", began.elapsed().as_secs());
            let mut writes = vec![
                self.write_to_repeat("write", true)?,
                self.write_to_repeat("write", false)?,
                self.write_to_repeat(PLAIN_WRITE, true)?,
            ];
            for _ in 0..if self.cluster.form == Form::Stored { KEYS_PER_FAULT } else { 0 } {
                writes.push(self.write_to_repeat("write", true)?);
            }
            self.cause(fault, node)?;
            self.await_health(NODES)?;
            writes.into_iter().try_for_each(|write| self.repeat(write))?;
            self.await_writes()?;
        }
        Ok(())
    }

    fn check_totals(&mut self) -> Result {
        let acknowledged = |it: &Counter| it.acknowledged.len() as u64;
        self.await_all("availability: the last writes", acknowledged)?;
        self.await_all("feed: the last events", |it| it.followed)?;
        self.await_all("outbox: the last events", |it| it.delivered[0].len() as u64)?;
        self.await_all("outbox: the last events of `audit`", |it| it.delivered[1].len() as u64)?;
        self.await_health(NODES)?;
        self.compare_replicas()?;
        let total = |count: fn(&Counter) -> u64| self.load.ledger().counters.values().map(count).sum::<u64>();
        let logs = self.logs();
        println!(
            "{:?}: {} writes, {} reads, {} disks healed, {} repairs at startup, {} voters replaced",
            self.cluster.form,
            total(acknowledged),
            total(|it| it.reads),
            logs.matches("the data again").count(),
            logs.matches("repaired the files").count(),
            logs.matches("replaces node").count(),
        );
        Ok(())
    }

    /// The backups and the log archive alone must give every acknowledged write.
    fn check_archive(&mut self) -> Result {
        if self.cluster.form == Form::Sharded {
            return Ok(());
        }
        let [backups, latest] = ["backups", "latest"].map(|name| self.cluster.processes.path(name));
        let export: String = self.wait("archive: the last writes", |it| {
            let _ = fs::remove_file(&latest);
            it.cluster.run_offline(&["replay".as_ref(), &backups, "--out".as_ref(), &latest])?;
            let export = it.cluster.run_offline(&["export".as_ref(), &latest])?;
            let ledger = it.load.ledger();
            let lacks = |(key, counter): &(_, &Counter)| {
                !export.contains(&format!(r#""counts","key":"{key}","value":{}}}"#, counter.sent))
            };
            ledger.counters.iter().find(lacks).map_or(Ok(()), |(key, _)| Err(format!("{key} differs")))?;
            Ok(export)
        })?;
        if self.cluster.form == Form::Stored { self.check_chain(&export) } else { Ok(()) }
    }

    pub(crate) fn logs(&self) -> String {
        String::from_iter((1..=NODES).map(|node| self.cluster.processes.log(node)))
    }

    /// Finds the failures that end no process, and that clients don't see.
    fn check_logs(&mut self, plan: &Plan) -> Result {
        let backups = |it: &Torture| it.logs().matches("saved and verified a backup").count();
        // A long run has the time to wait for a backup after its last fault.
        let earlier = if plan.has_frequent_housekeeping() && plan.seconds > 0 { backups(self) } else { 0 };
        self.wait("backups: the schedule", |it| match backups(it) > earlier {
            true => Ok(()),
            false => Err("no node saves one".into()),
        })?;
        match self.logs().lines().find(|line| line.contains("panicked") && !line.contains(PLANTED_BUG)) {
            Some(line) => Err(format!("supervisor: a node has logged a panic: {line}").into()),
            None => Ok(()),
        }
    }

    pub(crate) fn compare_replicas(&mut self) -> Result {
        for group in 0..=if self.cluster.form == Form::Sharded { DATA_GROUPS } else { 0 } {
            let divergence = self.wait("replicas: a comparison", |it| {
                let compared = it.cluster.operator_of(1, group).compare()?;
                compared.gaps().pop().map_or(Ok(compared.divergence(None)), |gap| Err(gap.into()))
            })?;
            if let Some(divergence) = divergence {
                return Err(format!("replicas: in group {group}, {divergence}").into());
            }
        }
        Ok(())
    }

    /// Waits until `count` equals the number of increments, for each key.
    fn await_all(&mut self, what: &str, count: fn(&Counter) -> u64) -> Result {
        self.wait(what, |it| match it.load.ledger().counters.iter().find(|(_, it)| count(it) != it.sent) {
            Some((key, counter)) => Err(format!("{key} has {} of {}", count(counter), counter.sent).into()),
            None => Ok(()),
        })
    }

    /// Repeats `attempt` until it succeeds. Meanwhile, supervises the nodes, and reports any failed check.
    pub(crate) fn wait<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Torture) -> Result<T>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            if IS_INTERRUPTED.load(Ordering::Relaxed) {
                return Err("a signal has interrupted the torture".into());
            }
            self.cluster.supervise()?;
            let result = attempt(self);
            if let Some(violation) = self.load.ledger().violation.take() {
                return Err(violation.into());
            }
            match result {
                Err(_) if began.elapsed() < TIMEOUT => thread::sleep(Duration::from_millis(200)),
                result => {
                    return result.map_err(|error| format!("{what}, after {TIMEOUT:?}: {error}").into());
                }
            }
        }
    }

    /// Waits for a random time.
    pub(crate) fn pause(&mut self, at_most: Duration) -> Result {
        let until = Instant::now() + at_most.mul_f32(self.random.f32());
        self.wait("a pause", |_| if Instant::now() < until { Err("it has not ended".into()) } else { Ok(()) })
    }

    /// Waits until each key has an acknowledged write that began after this call.
    pub(crate) fn await_writes(&mut self) -> Result {
        for (key, sent) in KEYS.map(|key| (key, self.load.ledger().counter(key).sent)) {
            self.wait("availability: a write", |it| {
                match it.load.ledger().counter(key).acknowledged.len() {
                    count if count as u64 > sent => Ok(()),
                    _ => Err(format!("{key} accepts none").into()),
                }
            })?;
        }
        Ok(())
    }

    /// Waits until the first `nodes` call the cluster healthy, and serve every key.
    pub(crate) fn await_health(&mut self, nodes: usize) -> Result {
        self.wait("health: the recovery", |it| {
            (1..=nodes).try_for_each(|node| match it.cluster.health(node)? {
                health if health.is_healthy && health.failures_tolerated >= Some(1) => Ok(()),
                health => {
                    if let Some(problem) = health.problems.iter().find(|it| it.name == "diverged") {
                        it.load.ledger().fail(format!("replicas: {}", problem.message));
                    }
                    Err(format!("node {node} reports {health:?}").into())
                }
            })
        })?;
        for (node, key) in (1..=nodes).flat_map(|node| KEYS.map(|key| (node, key))) {
            self.wait("health: a read on a healthy node", |it| {
                it.load.read(&it.cluster.operator(node), key)
            })?;
        }
        Ok(())
    }
}
