//! The parts that a program has chosen, and the host that a service or a witness starts from them.

use std::{io, num::NonZero, sync::Arc, thread};

use raft_actor::{
    ActixRuntime, StartError,
    internal::{
        ProblemKind,
        host::{Host, HostBuilder, HostError, RequiredFiles},
    },
    runtime::{BoxFuture, SharedRuntime},
    transport::{Inbox, Transport},
};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, Settings, internal::HttpAddresses, run::catch_sighup};
use raft_storage_file::{Options, internal::Layout};

use crate::{
    logging,
    storage::{Contents, Directory, OwnStorage},
};

/// A container without a CPU limit sees all cores of its machine.
const SHARD_THREADS_MAX: usize = 8;

/// Starts the receiving end of a program's own transport.
pub(crate) type OnInbox = Box<dyn FnOnce(&Settings, Arc<dyn Inbox>) -> io::Result<()> + Send>;

#[derive(Default)]
pub(crate) struct Parts {
    pub(crate) transport: Option<Arc<dyn Transport>>,
    pub(crate) on_inbox: Option<OnInbox>,
    pub(crate) runtime: Option<SharedRuntime>,
    pub(crate) storage: OwnStorage,
    pub(crate) log_options: Options,
    pub(crate) http_addresses: HttpAddresses,
}

impl Parts {
    pub(crate) fn has_own(&self) -> bool {
        let has_storage: bool = self.storage.has_log() || self.storage.snapshots.is_some();
        has_storage || self.transport.is_some() || self.runtime.is_some()
    }

    /// Starts the logger, refuses a start among older members, and adds the default of each missing part.
    /// Without the box, every application would compile the future again.
    pub(crate) fn into_host(
        self,
        settings: &Settings,
        contents: Contents,
        files: RequiredFiles,
    ) -> BoxFuture<'_, Result<HostBuilder, HostError>> {
        Box::pin(async move {
            let Parts { transport, on_inbox, runtime, storage, log_options, http_addresses } = self;
            let is_sharded: bool = contents == Contents::Shards;
            logging::start();
            settings.check_peers().await?;
            catch_sighup();
            let for_inbox: Settings = settings.clone();
            Ok(HostBuilder {
                id: settings.node_id,
                members: settings.addresses(),
                config: settings.raft.clone(),
                transport: match transport {
                    Some(own) => Arc::new(settings.beside_http(own, http_addresses)),
                    None => Arc::new(settings.transport().with_sharding(is_sharded)),
                },
                runtime: runtime.map_or_else(|| default_runtime(is_sharded), Ok)?,
                data: Box::new(Directory {
                    settings: settings.clone(),
                    contents,
                    files,
                    log_options,
                    own: storage,
                }),
                listen: Box::new(move |inbox| listen(on_inbox, &for_inbox, inbox)),
            })
        })
    }
}

fn default_runtime(is_sharded: bool) -> Result<SharedRuntime, StartError> {
    let cores: usize = thread::available_parallelism().map_or(1, NonZero::get);
    let threads: usize = if is_sharded { cores.min(SHARD_THREADS_MAX) } else { 1 };
    Ok(Arc::new(ActixRuntime::new(threads).map_err(StartError::Runtime)?))
}

fn listen(on_inbox: Option<OnInbox>, settings: &Settings, inbox: Arc<dyn Inbox>) -> io::Result<()> {
    let started = on_inbox.map_or(Ok(()), |start| start(settings, inbox));
    // The kind decides the exit code.
    started.map_err(|error| io::Error::new(error.kind(), format!("the program's own transport: {error}")))
}

/// A host that has started, with its routes for peers and operators.
pub struct HttpHost {
    /// The groups.
    pub host: Host,
    /// The settings, with the defaults of a service.
    pub settings: Settings,
    /// The routes for peers.
    pub endpoint: Endpoint,
    /// The routes for operators.
    pub admin: Admin,
}

impl HttpHost {
    pub(crate) fn new(
        host: Host,
        repairs: Vec<String>,
        settings: Settings,
        found: HttpAddresses,
    ) -> HttpHost {
        let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, host.inbox())
            .with_sharding(host.groups().is_some())
            .with_http_addresses(found);
        let admin: Admin = Admin::for_host(host.clone(), &endpoint).with_guard(settings.admin_guard());
        admin.report_startup_repairs(repairs);
        HttpHost { host, settings, endpoint, admin }
    }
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
