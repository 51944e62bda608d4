//! Ends a long request if its node freezes.
//!
//! A timeout can't tell a frozen node from one that is busy with a snapshot, or has nothing to report. So
//! while a request is silent, a thread probes the node on a second connection.

use std::{
    io::{self, Read},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread,
    time::{Duration, Instant},
};

use ureq::{Agent, BodyReader};

/// The range of the timeout of a probe. Within it, the timeout of the client applies.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// Supervises one request. Dropping it ends the thread.
pub(super) struct Watchdog {
    state: Arc<State>,
    _stop: Sender<()>,
}

struct State {
    /// Has only the connection of the request, because a shutdown closes all connections of an agent.
    agent: Agent,
    /// Counts how often a wait for the node has begun or ended. So it is odd during a wait.
    waits: AtomicU64,
    /// Why the thread has closed the connection.
    cause: OnceLock<String>,
}

impl Watchdog {
    /// Any response from `probe_url` proves that the node runs. It does not prove that the connection of the
    /// request still exists, so a wait also ends after `silence_max`.
    pub(super) fn start(template: &Agent, probe_url: String, silence_max: Duration) -> io::Result<Watchdog> {
        let agent: Agent = template.config().new_agent();
        let state: Arc<State> = Arc::new(State { agent, waits: AtomicU64::new(0), cause: OnceLock::new() });
        let (stop, stopped): (Sender<()>, Receiver<()>) = mpsc::channel();
        let (shared, prober): (Arc<State>, Agent) = (state.clone(), template.clone());
        thread::Builder::new().name("raft-watchdog".to_owned()).spawn(move || {
            if let Some(cause) = shared.find_hang(&prober, &probe_url, silence_max, &stopped) {
                shared.cause.get_or_init(|| cause);
                shared.agent.clone().shutdown();
            }
        })?;
        Ok(Watchdog { state, _stop: stop })
    }

    /// Returns the agent that must send the request.
    pub(super) fn agent(&self) -> &Agent {
        &self.state.agent
    }

    /// Runs an operation that waits for the node. The time between such calls does not count as silence.
    pub(super) fn wait<T, E: From<io::Error>>(&self, wait: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.state.waits.fetch_add(1, Ordering::Relaxed);
        let result: Result<T, E> = wait();
        self.state.waits.fetch_add(1, Ordering::Relaxed);
        // A closed connection can look like the end of the body.
        match self.state.cause.get() {
            Some(cause) => Err(io::Error::new(io::ErrorKind::TimedOut, cause.clone()).into()),
            None => result,
        }
    }
}

impl State {
    /// Returns why the request must end, or `None` when it has ended by itself.
    fn find_hang(
        &self,
        prober: &Agent,
        url: &str,
        silence_max: Duration,
        stopped: &Receiver<()>,
    ) -> Option<String> {
        let timeout: Duration = prober.config().timeouts().global.unwrap_or(PROBE_TIMEOUT_MAX);
        let timeout: Duration = timeout.clamp(PROBE_TIMEOUT_MIN, PROBE_TIMEOUT_MAX);
        let interval: Duration = timeout / 4;
        // Adding up intervals ignores the time for which this process was suspended.
        let (mut seen, mut silence): (u64, Duration) = (0, Duration::ZERO);
        let mut failing_since: Option<Instant> = None;
        while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            let waits: u64 = self.waits.load(Ordering::Relaxed);
            if waits != seen || waits.is_multiple_of(2) {
                (seen, silence, failing_since) = (waits, Duration::ZERO, None);
                continue;
            }
            silence += interval;
            if silence >= silence_max {
                return Some(format!("the node has sent nothing for {silence_max:?}"));
            }
            let since: Instant = *failing_since.get_or_insert_with(Instant::now);
            // Connecting includes the TLS handshake, which is slow on a busy node.
            let Err(error) =
                prober.get(url).config().timeout_global(Some(timeout)).timeout_connect(None).build().call()
            else {
                failing_since = None;
                continue;
            };
            // A quick failure, such as that of a DNS lookup, says little about the node.
            let has_lasted: bool = matches!(error, ureq::Error::Timeout(_)) || since.elapsed() >= timeout;
            if has_lasted && self.waits.load(Ordering::Relaxed) == waits {
                return Some(format!("the node has stopped responding ({error})"));
            }
        }
        None
    }
}

/// The body of a response, which fails with [`io::ErrorKind::TimedOut`] if its node freezes.
pub(crate) struct Stream {
    pub(super) body: BodyReader<'static>,
    pub(super) watchdog: Watchdog,
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.watchdog.wait(|| self.body.read(buffer))
    }
}
