//! Runs a node and its HTTP servers until the process is asked to stop, or until the node fails.

use std::{future::pending, process::ExitCode, time::Duration};

use actix_web::web;
use futures_util::future::{OptionFuture, join, join_all};
use raft_actor::{internal::backups::Backups, node::ShutdownOutcome};
use tokio::time::{sleep, timeout};

use super::{
    bind::ListenError,
    exit::{code_for_failure, report, report_error},
    listen::{Servers, Starting, start_servers},
    other_server::Running,
    signals::StopSignals,
    systemd::notify_after_replay,
};
pub use super::{
    exit::{EXIT_FAILED, EXIT_FORCED, EXIT_PORT_BUSY, EXIT_REFUSED, cannot_start},
    hangup::{catch_sighup, exit_on_early_signal},
    listen::Listen,
    signals::{EXIT_WITH_PARENT, EarlyExit},
};
pub use crate::nodes::Served;
use crate::{Endpoint, LogWriter};

/// How long the threads of the HTTP servers get to end, after their own timeout for open requests.
const THREADS_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a signal waits for servers that are starting.
const START_GRACE: Duration = Duration::from_secs(1);

/// How long the servers get to stop accepting. actix does not confirm it.
const PAUSE_DELAY: Duration = Duration::from_millis(20);

/// Serves a node over HTTP until the process receives SIGINT or SIGTERM, or until the node stops. Returns the
/// exit code for the process: 0 after a clean shutdown, also one that the program has started, and otherwise
/// [`EXIT_REFUSED`], [`EXIT_PORT_BUSY`] or [`EXIT_FAILED`]. SIGHUP reloads the certificates and the tokens.
///
/// If the name of an address does not resolve, or no network interface has the address, this function waits.
/// Once the node listens and has replayed its own log, it notifies systemd, for a unit with `Type=notify`.
///
/// `routes` adds the routes of the application. The routes for other nodes and a [`RequestGuard`] are added
/// automatically, and limits for connections apply. Beyond them, clients get status 503, but peers and
/// probes still connect. If a handler panics, its client gets status 504 and a JSON error.
///
/// A shutdown has four steps, whose durations come from [`Listen::with_config`]:
///
/// 1. For `drain_period`, `/readyz` fails while the node still serves. Each response closes its connection.
/// 2. The requests in progress get `request_timeout` to finish.
/// 3. The node transfers leadership, archives its last entries, and closes its files.
/// 4. The servers stop accepting. The remaining responses and streams get `shutdown_timeout` to finish.
///    Server-sent events get 2 s, and then the server breaks their connection.
///
/// If the node does not stop in time, or after a second signal, the process exits at once, with
/// [`EXIT_FORCED`]. No acknowledged write is lost. The signal handlers stay installed after this function has
/// returned, so a program that continues must handle SIGINT and SIGTERM itself.
///
/// Call this on an actix or tokio runtime. The handlers run on threads of the server in both cases.
///
/// Messages go to the log. If the program has not installed a logger for `tracing`, they go to standard
/// error.
///
/// [`RequestGuard`]: crate::RequestGuard
pub async fn run(
    node: &impl Served,
    endpoint: &Endpoint,
    listen: impl Into<Listen>,
    routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
) -> ExitCode {
    let listen: Listen = listen.into();
    let _credentials = listen.reload_on_sighup();
    run_started(node, start_servers(node, endpoint, listen, routes)).await
}

pub(super) async fn run_started(node: &impl Served, start: Starting) -> ExitCode {
    let code: ExitCode = match serve(node, start).await {
        Ok(code) => code,
        Err(error) => {
            node.shutdown().await;
            cannot_start(error)
        }
    };
    LogWriter::drain();
    code
}

/// Starts the servers, and runs them until the node stops. A signal also ends the wait for an address.
async fn serve(node: &impl Served, mut start: Starting) -> Result<ExitCode, ListenError> {
    let mut signals: StopSignals = StopSignals::new().map_err(ListenError::Signals)?;
    let mut servers: Option<Servers> = None;
    let serving = async {
        let started = servers.insert(start.as_mut().await?);
        let notifying = async {
            if started.notifies_systemd {
                notify_after_replay(node.host()).await;
            }
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            // The shutdown reports its error.
            Some(_) = OptionFuture::from(started.other.as_ref().map(Running::ended)) => {}
            () = notifying => {}
        }
        Ok::<(), ListenError>(())
    };
    let (mut may_exit, mut has_signal): (bool, bool) = (true, false);
    tokio::select! {
        biased;
        signal = signals.next() => {
            report(&format!("{signal}: shutting down"));
            has_signal = true;
        }
        ended = serving => {
            ended?;
            report("the application's server has ended: shutting down");
        }
        failure = node.stopped() => {
            if let Some(reason) = failure {
                report_error(&format!(
                    "stopped after an error: {reason}. Solve the problem, then start the node again"
                ));
                return Ok(code_for_failure(&reason));
            }
            report("the program has stopped the node: shutting down");
            // The program may have more to do, or may run other nodes.
            may_exit = false;
        }
    }
    // The servers accept requests just before their start ends, and those need the drain too.
    if has_signal && servers.is_none() {
        servers = timeout(START_GRACE, start).await.ok().and_then(Result::ok);
    }
    // Standard input often ends after the first signal. So from now on, wait only for another signal.
    signals.parent = None;
    let second_signal = async {
        if !has_signal {
            report(&format!("{}: already shutting down", signals.next().await));
        }
        signals.next().await
    };
    let outcome = tokio::select! {
        outcome = shut_down(node, servers) => outcome,
        signal = second_signal => {
            may_exit = true;
            ShutdownOutcome::TimedOut { reason: format!("{signal} again: exiting without waiting") }
        }
    };
    Ok(exit_code(outcome, may_exit))
}

/// Reports how the shutdown has ended.
fn exit_code(outcome: ShutdownOutcome, may_exit: bool) -> ExitCode {
    match outcome {
        ShutdownOutcome::Clean => {
            report("stopped");
            ExitCode::SUCCESS
        }
        ShutdownOutcome::Failed { reason } => {
            report_error(&format!("stopped after an error: {reason}"));
            code_for_failure(&reason)
        }
        outcome => {
            let reason: String = match outcome {
                ShutdownOutcome::TimedOut { reason } => reason,
                other => format!("{other:?}"),
            };
            report_error(&format!("the shutdown did not finish: {reason}"));
            if !may_exit {
                return ExitCode::from(EXIT_FORCED);
            }
            // Exit without cleaning up, because a part of the process may hang forever. All acknowledged
            // writes are already on disk.
            LogWriter::drain();
            std::process::exit(EXIT_FORCED.into());
        }
    }
}

/// Drains the servers, shuts down the node, and then the servers, which a leadership transfer still needs.
async fn shut_down(node: &impl Served, servers: Option<Servers>) -> ShutdownOutcome {
    let Some(servers) = servers else { return node.shutdown().await };
    servers.drain.begin();
    tokio::select! {
        biased;
        _ = node.stopped() => {}
        () = async {
            drain(&servers).await;
            OptionFuture::from(servers.backups.as_ref().map(Backups::note_time)).await;
        } => {}
    }
    match node.shutdown().await {
        ShutdownOutcome::Clean => stop(&servers).await,
        outcome => outcome,
    }
}

async fn drain(Servers { drain, timeouts, other, .. }: &Servers) {
    if !timeouts.drain.is_zero() {
        report(&format!("/readyz fails; serving clients for another {:?}", timeouts.drain));
        sleep(timeouts.drain).await;
    }
    // A handler that waits for longer, such as a long poll, gets an error when the node stops.
    let other = OptionFuture::from(other.as_ref().map(Running::drain));
    let _ = timeout(timeouts.requests, join(drain.end(), other)).await;
}

async fn stop(Servers { handles, drain, timeouts, other, .. }: &Servers) -> ShutdownOutcome {
    drain.event_streams.end();
    let stopped = async {
        // actix stops its workers and its acceptor at once, and logs an error for a connection in between.
        for server in handles {
            server.pause().await;
        }
        sleep(PAUSE_DELAY).await;
        join_all(handles.iter().map(|server| server.stop(true))).await;
    };
    let shutdown_timeout: Duration = Duration::from_secs(timeouts.shutdown_seconds);
    let limit: Duration = shutdown_timeout.saturating_add(THREADS_TIMEOUT);
    let other = OptionFuture::from(other.as_ref().map(|other| other.stop(shutdown_timeout)));
    match join(timeout(limit, stopped), other).await {
        (Ok(()), Some(Err(error))) => {
            ShutdownOutcome::Failed { reason: format!("the application's server has failed: {error}") }
        }
        (Ok(()), _) => ShutdownOutcome::Clean,
        (Err(_), _) => ShutdownOutcome::TimedOut {
            reason: format!("HTTP requests are still in progress after {limit:?}"),
        },
    }
}
