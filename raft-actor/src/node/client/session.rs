//! Opens the session of a client, and replaces it if the cluster has evicted it.

use std::{
    any::Any,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::sync::Mutex;

use super::{Attempts, Cluster, Shared};
use crate::{
    environment::runtime::timeout,
    model::{
        error::{ClientError, ReadError, WriteError},
        types::Time,
    },
    node::{Consistency, Node},
    state::{
        sessions::{SessionCommand, SessionId, SessionOutput, SessionTable},
        state_machine::BatchStateMachine,
    },
};

/// The session in which a client sends new writes.
pub(super) struct CurrentSession {
    id: AtomicU64,
    /// When the cluster last confirmed that the session is open.
    confirmed: AtomicU64,
    is_named: bool,
    /// Lets only one of several concurrent writes open the next session.
    replacing: Mutex<()>,
}

impl CurrentSession {
    pub(super) fn new(id: SessionId, is_named: bool, now: Time) -> CurrentSession {
        CurrentSession { id: id.0.into(), confirmed: now.0.into(), is_named, replacing: Mutex::new(()) }
    }

    pub(super) fn id(&self) -> SessionId {
        SessionId(self.id.load(Ordering::Relaxed))
    }

    pub(super) fn confirm(&self, now: Time) {
        self.confirmed.store(now.0, Ordering::Relaxed);
    }

    /// Returns whether a session that has ended was evicted. Otherwise it has expired, or another client has
    /// taken over its name, and the caller must learn that.
    pub(super) fn was_evicted(&self, now: Time, idle_max: Duration) -> bool {
        !self.is_named && now.since(Time(self.confirmed.load(Ordering::Relaxed))) < idle_max
    }
}

/// Repeats a command that opens a session. Also returns whether the session contains earlier writes.
pub(super) async fn open<S: BatchStateMachine<Command: Clone>>(
    cluster: &Cluster<S>,
    mut attempts: Attempts<'_>,
    mut command: SessionCommand<S::Command>,
) -> Result<(SessionId, bool), ClientError> {
    loop {
        // If the outcome of an attempt is unknown, it may have opened a session. The client never uses that
        // session, and the cluster ends unused sessions first.
        match attempts.make(cluster, &mut command).await? {
            Some(SessionOutput::Opened(session)) => return Ok((session, false)),
            Some(SessionOutput::Resumed(session)) => return Ok((session, true)),
            // The cluster has too many sessions in use.
            Some(_) => attempts.rejected_for_now().await,
            None => {}
        }
    }
}

impl<S: BatchStateMachine<Command: Clone>> Shared<S> {
    /// Returns the successor of an evicted session. Opens it, unless another write has done so.
    pub(super) async fn replace(&self, evicted: SessionId, deadline: Time) -> Result<SessionId, ClientError> {
        let Shared { session, config, runtime, cluster, .. } = self;
        let replace = async {
            let _replacing = session.replacing.lock().await;
            if session.id() == evicted {
                let attempts = Attempts { deadline, ..Attempts::new(runtime, config) };
                let (id, _) = open(cluster, attempts, SessionCommand::Open(config.limits)).await?;
                session.id.store(id.0, Ordering::Relaxed);
                session.confirm(runtime.now());
            }
            Ok(session.id())
        };
        match timeout(runtime, deadline.since(runtime.now()), replace).await {
            // Only the outcome of opening is unknown. The write of the caller was not applied.
            None | Some(Err(ClientError::Unknown)) => {
                let reason =
                    format!("the cluster has evicted session {evicted}, and has not opened a new one");
                Err(ClientError::DeadlineExceeded { last: WriteError::Unreachable { reason } })
            }
            Some(result) => result,
        }
    }
}

/// If `command` opens a session, adapts its `sessions_max` to the session table. See
/// [`SessionTable::sessions_max_for_open`]. The log contains the result, so all nodes evict alike.
pub(crate) async fn adapt_open<M: BatchStateMachine, C>(
    node: &Node<M>,
    command: &mut SessionCommand<C>,
    table: impl Fn(&dyn Any) -> Option<&SessionTable> + Copy + Send + 'static,
) {
    let (SessionCommand::Open(limits) | SessionCommand::OpenNamed { limits, .. }) = command else { return };
    let requested: u64 = limits.sessions_max;
    let look = move |machine: &dyn Any| {
        table(machine).map(|table| (table.len() as u64, table.sessions_max_for_open(requested)))
    };
    // A local read can miss the newest session. That matters only if the table is full.
    for consistency in [Consistency::Local, Consistency::Linearizable] {
        let (count, adapted): (u64, u64) = match node.read_any(consistency, look).await {
            Ok(Some(found)) => found,
            // After a restart, a node may serve no local reads until it has a leader.
            Err(ReadError::Unreachable { .. }) => continue,
            _ => return,
        };
        limits.sessions_max = adapted;
        if count < requested {
            return;
        }
    }
}
