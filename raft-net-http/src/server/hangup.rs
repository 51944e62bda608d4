//! SIGHUP reloads the credentials, and never ends the process.

use std::{
    io,
    sync::{Arc, Once, Weak, mpsc},
    thread,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    runtime::{Builder, Runtime},
    signal::unix::{Signal, SignalKind, signal},
};

use super::signals::{EarlyExit, catch_early_signals};
use crate::{Tls, Tokens};

static SERVED: Mutex<Vec<Weak<Credentials>>> = Mutex::new(Vec::new());

/// The credentials of a node.
pub(super) struct Credentials {
    tls: Option<Tls>,
    tokens: Option<Tokens>,
}

impl Credentials {
    /// SIGHUP reloads these credentials until the result is dropped.
    pub(super) fn reload_on_sighup(tls: Option<Tls>, tokens: Option<Tokens>) -> Arc<Credentials> {
        catch_sighup();
        let credentials: Arc<Credentials> = Arc::new(Credentials { tls, tokens });
        let mut served: MutexGuard<'_, Vec<Weak<Credentials>>> = SERVED.lock();
        served.retain(|other| other.strong_count() > 0);
        served.push(Arc::downgrade(&credentials));
        credentials
    }

    /// Returns whether there are any credentials.
    fn reload(&self) -> bool {
        let results = [
            ("certificates", self.tls.as_ref().map(Tls::reload)),
            ("tokens", self.tokens.as_ref().map(Tokens::reload)),
        ];
        for (what, result) in &results {
            match result {
                Some(Ok(true)) => tracing::info!("SIGHUP: uses new {what}"),
                Some(Ok(false)) => tracing::info!("SIGHUP: the {what} have not changed"),
                Some(Err(error)) => {
                    tracing::warn!("SIGHUP: problem with the {what}: {error}")
                }
                None => {}
            }
        }
        results.iter().any(|(_, result)| result.is_some())
    }
}

/// Keeps SIGHUP from ending this process. The program's own handlers still receive the signal.
///
/// [`run()`](crate::run()) calls this, and `Settings` does before the node starts. Without `Settings`, call
/// it at the beginning of `main`, so that it also covers a long recovery.
///
/// In process 1 of a container, this also keeps SIGINT and SIGTERM for `run()`. The kernel would drop them.
pub fn catch_sighup() {
    static CAUGHT: Once = Once::new();
    CAUGHT.call_once(|| {
        // The caller may have no runtime, or may block it while the storage opens.
        let (sender, installed) = mpsc::channel::<io::Result<()>>();
        let thread = thread::Builder::new().name("sighup".to_owned()).spawn(move || match install() {
            Ok((runtime, mut hangups)) => {
                drop(sender);
                while runtime.block_on(hangups.recv()).is_some() {
                    reload_all();
                }
            }
            Err(error) => _ = sender.send(Err(error)),
        });
        if let Err(error) = thread.and_then(|_| installed.recv().unwrap_or(Ok(()))) {
            tracing::warn!("cannot handle SIGHUP, so it ends the process: {error}");
        }
    });
}

/// Makes SIGINT and SIGTERM end process 1 of a container at once, until you drop the result or
/// [`run()`](crate::run()) begins. Call this at the beginning of `main`. Without it, such a process stops
/// only after the node has loaded its data.
///
/// Drop the result before you start a server of your own. `run()` still receives a later signal.
///
/// This also calls [`catch_sighup`]. It has no other effect in any other process, which these signals end
/// anyway.
pub fn exit_on_early_signal() -> EarlyExit {
    let guard: EarlyExit = EarlyExit::begin();
    catch_sighup();
    guard
}

/// tokio delivers a signal to all its listeners, and also calls the handler that was installed before.
fn install() -> io::Result<(Runtime, Signal)> {
    let runtime: Runtime = Builder::new_current_thread().enable_io().build()?;
    let hangups: Signal =
        runtime.block_on(async { catch_early_signals().and_then(|()| signal(SignalKind::hangup())) })?;
    Ok((runtime, hangups))
}

fn reload_all() {
    let all: Vec<Arc<Credentials>> = SERVED.lock().iter().filter_map(Weak::upgrade).collect();
    if all.iter().filter(|credentials| credentials.reload()).count() == 0 {
        tracing::info!("SIGHUP: no certificates or tokens are in use");
    }
}
