//! The parts that a program has chosen, as far as repairs and witnesses need them, too.

use std::{io, sync::Arc};

use raft_actor::{
    ActixRuntime, TokioRuntime,
    internal::ProblemKind,
    node::Survey,
    runtime::SharedRuntime,
    transport::{Inbox, Transport},
};
use raft_net_http::{
    Endpoint, Settings,
    internal::{BesideHttp, HttpAddresses},
};
use raft_storage_file::{Options, internal::Layout};

/// Starts the receiving end of a program's own transport.
pub(crate) type OnInbox = Box<dyn FnOnce(&Settings, Arc<dyn Inbox>) -> io::Result<()> + Send>;

#[derive(Clone, Default)]
pub(crate) struct Parts {
    pub(crate) transport: Option<Arc<dyn Transport>>,
    pub(crate) runtime: Option<SharedRuntime>,
    pub(crate) log_options: Options,
    pub(crate) http_addresses: HttpAddresses,
}

impl Parts {
    pub(crate) fn own_transport(&self, settings: &Settings) -> Option<BesideHttp> {
        Some(settings.beside_http(self.transport.clone()?, self.http_addresses.clone()))
    }

    /// The survey needs a runtime, because the caller's executor may have no timers or sockets.
    pub(crate) fn survey(&self, settings: &Settings) -> io::Result<Survey> {
        let Some(own) = self.own_transport(settings) else {
            return Ok(settings.survey(TokioRuntime::owned(1)?));
        };
        // A transport may work only on the runtime of the node.
        let runtime: SharedRuntime = match self.runtime.clone() {
            Some(runtime) => runtime,
            None => Arc::new(ActixRuntime::new(1)?),
        };
        let members = settings.members.clone();
        Ok(Survey::new(settings.node_id, members, own, runtime, &settings.raft))
    }
}

pub(crate) fn listen(
    on_inbox: Option<OnInbox>,
    settings: &Settings,
    inbox: Arc<dyn Inbox>,
) -> io::Result<()> {
    let started = on_inbox.map_or(Ok(()), |start| start(settings, inbox));
    // The kind decides the exit code.
    started.map_err(|error| io::Error::new(error.kind(), format!("the program's own transport: {error}")))
}

/// Names the features that need the default files, for a program that has its own snapshots or `has_log`.
pub(crate) fn report_own_storage(
    endpoint: &Endpoint,
    settings: &Settings,
    has_log: bool,
    checks_state: bool,
) {
    let unrepaired = match has_log {
        true => {
            "This program has its own log storage, so a start does not repair damaged files, despite \
             `self_repair`. To change only an option of the default log, call `log_options` instead."
        }
        false => {
            "This program has its own snapshot storage, so a start does not repair a damaged snapshot, \
             despite `self_repair`."
        }
    };
    endpoint.set_notice(ProblemKind::FilesAreUnrepaired, settings.raft.self_repair.then_some(unrepaired));
    let has_files =
        ["raft", "group0/raft"].iter().any(|log| Layout::of(&settings.data.join(log)).meta().exists());
    let lost = [
        (has_log && checks_state, "the check of the initial state"),
        (!has_files || !has_log, "`raft-storage` and `replay` for the data in that storage"),
    ];
    let lost = Vec::from_iter(lost.iter().filter(|it| it.0).map(|it| it.1)).join("; ");
    let message = format!("These features are off, because the program has its own storage: {lost}.");
    endpoint.set_notice(ProblemKind::FilesAreReplaced, (!lost.is_empty()).then_some(&message));
}
