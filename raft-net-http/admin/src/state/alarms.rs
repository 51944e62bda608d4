//! Collects the problems of this process that Raft can't see.

use std::{sync::Arc, time::Duration};

use actix_web::rt::task::spawn_blocking;
use futures_util::future::{LocalBoxFuture, join_all};
use parking_lot::Mutex;
use raft_actor::{
    internal::{Problem, ProblemKind},
    status::Alarm,
};
use raft_net_http::internal::{ResourceLevels, Resources};
use tokio::time::timeout;

/// Half of the time that another node waits for the status of this one.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

type Check = Arc<dyn Fn() -> LocalBoxFuture<'static, Vec<Alarm>> + Send + Sync>;

pub(crate) struct Alarms {
    /// The lock keeps a file system that hangs from blocking more than one thread.
    resources: Arc<tokio::sync::Mutex<Resources>>,
    checks: Mutex<Vec<Check>>,
}

impl Alarms {
    pub(crate) fn new(resources: Resources) -> Alarms {
        Alarms { resources: Arc::new(resources.into()), checks: Mutex::default() }
    }

    pub(crate) fn add(&self, check: Check) {
        self.checks.lock().push(check);
    }

    /// Returns `None` if the file system does not respond.
    pub(crate) async fn levels(&self) -> Option<ResourceLevels> {
        let measure = async {
            let resources = self.resources.clone().lock_owned().await;
            spawn_blocking(move || resources.measure()).await.ok()
        };
        timeout(CHECK_TIMEOUT, measure).await.ok().flatten()
    }

    /// Returns the alarms of the application, and the problems of the resources.
    pub(crate) async fn current(&self) -> (Vec<Alarm>, Vec<Problem>) {
        let checks = self.checks.lock().clone();
        let checks = join_all(checks.iter().map(|check| timeout(CHECK_TIMEOUT, check())));
        let (levels, results) = tokio::join!(self.levels(), checks);
        let mut problems = levels.map_or_else(|| vec![late("the free disk space")], |levels| levels.problems);
        if results.iter().any(Result::is_err) {
            problems.push(late("the application's alarms"));
        }
        (results.into_iter().flatten().flatten().collect(), problems)
    }
}

fn late(what: &str) -> Problem {
    ProblemKind::CheckTimedOut.with(format!(
        "The check of {what} took more than {CHECK_TIMEOUT:?}. Run `raftctl health --wait 1m`, and read the \
         node's log if this lasts."
    ))
}
