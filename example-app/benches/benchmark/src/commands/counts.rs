//! `counts`: the work for a write, from the client's call to its result, in the client and all three nodes.
//!
//! The command starts itself again under callgrind, which then also runs the nodes.

mod booking;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use clap::Args;
use tokio::{
    sync::Barrier,
    task::{JoinSet, spawn_blocking},
    time,
};

use crate::{
    Result,
    cluster::Cluster,
    load::{Load, TIMEOUT, VALUE_BYTES},
    positive,
    program::Program,
    rounds::Rounds,
    table::Figures,
};

/// Under valgrind, the default timeouts would cause elections. Heartbeats and the scrub follow the clock, so
/// they would dominate the counts.
const SETTINGS: &str = "--heartbeat-interval-ms 1000 --election-timeout-min-ms 4000 \
    --election-timeout-max-ms 6000 --request-timeout-ms 30000 --scrub-bytes-per-second 0";

/// Names the directory for the profiles, in a process under callgrind.
const PROFILES: &str = "BENCHMARK_PROFILES";

const WAVES: u32 = 32;
const KEYS: u32 = 2048;

#[derive(Args)]
pub struct Counts {
    /// Numbers of data groups. 0 is a cluster without shards
    #[arg(long, value_delimiter = ',', default_value = "0,1")]
    groups: Vec<u32>,
    /// Count a read and a write of this booking service instead. Repeat it to compare several builds
    #[arg(long, conflicts_with_all = ["groups", "in_flight", "instructions_max", "allocations_max"])]
    booking: Vec<String>,
    /// Number of concurrent writes
    #[arg(long, value_parser = positive(), default_value_t = 256)]
    in_flight: u32,
    /// Keep the profiles in this directory, for `callgrind_annotate`
    #[arg(long)]
    profiles: Option<PathBuf>,
    /// Fail if a write needs more instructions
    #[arg(long, default_value_t = f64::INFINITY)]
    instructions_max: f64,
    /// Fail if a write needs more allocations
    #[arg(long, default_value_t = f64::INFINITY)]
    allocations_max: f64,
}

impl Counts {
    pub fn run(&self, rounds: Rounds) -> Result {
        if let Some(profiles) = env::var_os(PROFILES) {
            let profiles: &Path = profiles.as_ref();
            return match self.booking.is_empty() {
                true => rounds.compare(&self.groups, async |groups| self.count(*groups, profiles).await),
                false => rounds.compare(&self.booking, async |path| booking::count(path.as_ref(), profiles)),
            };
        }
        let temporary = tempfile::tempdir()?;
        let profiles = self.profiles.as_deref().unwrap_or(temporary.path());
        fs::create_dir_all(profiles)?;
        let status = Command::new("valgrind")
            .args(["--quiet", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no"])
            .args(["--trace-children=yes", "--trace-children-skip=*/vgdb"])
            .arg(format!("--callgrind-out-file={}/%p", profiles.display()))
            .arg(env::current_exe()?)
            .args(env::args_os().skip(1))
            .env(PROFILES, profiles)
            .status()
            .map_err(|error| format!("cannot run valgrind: {error}"))?;
        if status.success() { Ok(()) } else { Err(format!("valgrind has ended with {status}").into()) }
    }

    async fn count(&self, groups: u32, profiles: &Path) -> Result<Figures> {
        let cluster = slow_cluster(groups)?;
        let load = Load::writes(&cluster).await?;
        let processes = [vec![process::id()], cluster.process_ids()].concat();
        // This opens the sessions, creates the keys, and finds the leaders.
        waves(&load, 256, 2 * KEYS / 256, VALUE_BYTES).await?;
        command(&processes, "instrumentation on")?;
        // callgrind translates all code again.
        waves(&load, self.in_flight, 4, VALUE_BYTES).await?;
        command(&processes, "zero")?;
        without_timers(waves(&load, self.in_flight, WAVES, VALUE_BYTES)).await?;
        command(&processes, "dump")?;
        command(&processes, "instrumentation off")?;
        load.check_applied(&cluster).await?;

        let (instructions, allocations) = per_request(&processes, profiles, WAVES * self.in_flight)?;
        if instructions > self.instructions_max || allocations > self.allocations_max {
            let counts = format!("{instructions:.0} instructions and {allocations:.1} allocations");
            return Err(format!("a write needs {counts}, which exceeds a limit").into());
        }
        Ok(vec![("Instructions".into(), instructions), ("Allocations".into(), allocations)])
    }
}

/// Starts nodes that run under valgrind.
pub fn slow_cluster(groups: u32) -> Result<Cluster> {
    let mut cluster = Cluster::started(&Program::with_groups(groups), SETTINGS)?;
    // After a timeout, the client would avoid the leader, and the counts would include forwarding.
    (cluster.client_config.attempt_timeout, cluster.client_config.deadline) = (TIMEOUT, 4 * TIMEOUT);
    Ok(cluster)
}

/// Stops the clock of the client, which would take the slow nodes for frozen ones, and probe them.
async fn without_timers(work: impl Future<Output = Result>) -> Result {
    // tokio advances a paused clock unless a blocking task runs. The timeout ends a write that hangs.
    let (_running, ended) = mpsc::channel::<()>();
    spawn_blocking(move || ended.recv_timeout(Duration::from_secs(300)));
    time::pause();
    let result = work.await;
    time::resume();
    result
}

/// Starts the writes of each wave together, so that the batches depend little on the speed of the machine.
pub async fn waves(load: &Arc<Load>, in_flight: u32, count: u32, value_bytes: usize) -> Result {
    let barrier = Arc::new(Barrier::new(in_flight as usize));
    let mut callers = JoinSet::from_iter((0..in_flight).map(|caller| {
        let (load, barrier) = (load.clone(), barrier.clone());
        async move {
            for wave in 0..count {
                barrier.wait().await;
                load.send_with(caller, (wave * in_flight + caller) % KEYS, value_bytes).await?;
            }
            Result::Ok(())
        }
    }));
    while let Some(result) = callers.join_next().await {
        result??;
    }
    Ok(())
}

/// Sends a monitor command to callgrind in each process.
fn command(processes: &[u32], words: &str) -> Result {
    for process in processes {
        let mut vgdb = Command::new("vgdb");
        vgdb.arg(format!("--pid={process}")).args(words.split(' ')).stderr(Stdio::null());
        let mut vgdb = vgdb.spawn()?;
        // This process is a receiver, too, and must keep running.
        while vgdb.try_wait()?.is_none() {
            thread::sleep(Duration::from_millis(5));
        }
        if !vgdb.wait()?.success() {
            return Err(format!("vgdb cannot send `{words}` to the process {process}").into());
        }
    }
    Ok(())
}

/// Returns the instructions and the allocations in the last profiles of these processes, per request.
fn per_request(processes: &[u32], profiles: &Path, requests: u32) -> Result<(f64, f64)> {
    let (mut instructions, mut allocations) = (0.0, 0.0);
    for process in processes {
        let dumps = (1..).map(|number| profiles.join(format!("{process}.{number}")));
        let dump = dumps.take_while(|it| it.exists()).last().ok_or("callgrind has written no profile")?;
        let totals = totals(&fs::read_to_string(dump)?).ok_or("a profile has no counts")?;
        instructions += totals.0 / f64::from(requests);
        allocations += totals.1 / f64::from(requests);
    }
    Ok((instructions, allocations))
}

fn is_mimalloc(function: &str) -> bool {
    function.trim_start_matches('_').starts_with("mi_")
}

fn allocates(function: &str) -> bool {
    ["malloc", "calloc", "realloc", "posix_memalign"].contains(&function)
        || (is_mimalloc(function) && function.contains("alloc"))
}

/// Returns the instructions and the allocations in a profile.
fn totals(profile: &str) -> Option<(f64, f64)> {
    let instructions = profile.lines().find_map(|line| line.strip_prefix("totals: "))?.parse().ok()?;
    let (mut allocations, mut caller): (f64, &str) = (0.0, "");
    for (function, calls) in profile.lines().zip(profile.lines().skip(1)) {
        caller = function.strip_prefix("fn=").unwrap_or(caller);
        if function.strip_prefix("cfn=").is_some_and(allocates) && !is_mimalloc(caller) {
            allocations += calls.strip_prefix("calls=")?.split(' ').next()?.parse::<f64>().ok()?;
        }
    }
    (allocations > 0.0).then_some((instructions, allocations))
}
