#![doc = include_str!("../README.md")]

mod answer;
mod client_addresses;
mod clock_skew;
mod divergence;
#[doc(hidden)]
pub mod internal;
mod overview;
mod responder;
mod routes;
mod rpc;
mod settings_comparison;
mod state;
mod survey;
mod target;

use std::sync::{Arc, Once};

use actix_web::{Route, rt, web};
use raft_actor::{
    groups::Groups, internal::host::Host, node::Node, state_machine::BatchStateMachine, status::Alarm,
};
use raft_actor_protocol::internal::tables::EXPORT_TYPE;
use raft_net_http::{
    Endpoint, RequestGuard,
    internal::{get_or_head, head_of_stream},
};
use tokio::sync::Semaphore;

use self::{
    divergence::log_divergences,
    responder::responder,
    routes::{
        backup::{self, BACKUPS_MAX},
        cluster, compare,
        events::{self, LISTENERS_MAX},
        faults, groups, health, init, leadership, members, outboxes, page, purge, size, skip, snapshots,
        tables,
    },
    state::{
        process::Process,
        readiness::Readiness,
        shared::{LastBackup, Shared},
        tables::Tables,
    },
};
#[doc(no_inline)]
pub use prometheus_client;

pub use self::{routes::metrics, state::client_address::ClientAddress};

/// The routes that observe and control a node and its cluster. See the [first page](crate) for a list.
#[derive(Clone)]
pub struct Admin {
    shared: web::Data<Shared>,
    guard: RequestGuard,
}

impl Admin {
    /// Creates the routes of a node. The other nodes can ask this one for its status through `endpoint`.
    ///
    /// With TLS, the routes check the role in the certificate of each caller. Without TLS, most of them
    /// answer only requests from this machine. See [`Admin::with_guard`].
    pub fn new<S: BatchStateMachine>(node: &Node<S>, endpoint: &Endpoint) -> Admin {
        Admin::for_host(node.into(), endpoint)
    }

    /// Creates the routes of a process with several Raft groups, including groups that start later.
    ///
    /// The health checks, the metrics and `/raft/v1/groups` cover all groups. Every other request must name
    /// its group in the header `raft-group`.
    pub fn for_groups(groups: &Groups, endpoint: &Endpoint) -> Admin {
        Admin::for_host(groups.into(), endpoint)
    }

    /// This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn for_host(host: Host, endpoint: &Endpoint) -> Admin {
        let process = Arc::new(Process::new(host, endpoint));
        endpoint.respond_with(responder(process.clone()));
        let shared = Shared {
            process,
            endpoint: endpoint.clone(),
            listeners: Arc::new(Semaphore::new(LISTENERS_MAX)),
            readiness: Readiness::default(),
            backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
            last_backup: LastBackup::default(),
            client_addresses: Default::default(),
            last_overview: Default::default(),
            comparing: Once::new(),
            own_metrics: Default::default(),
        };
        Admin { shared: web::Data::new(shared), guard: RequestGuard::local() }
    }

    /// Replaces the guard of all routes except the health checks. The default is [`RequestGuard::local`].
    ///
    /// With [`RequestGuard::new`], these routes also answer other machines without TLS. Everyone who can
    /// reach the port can then remove nodes, so do this only in a private network.
    pub fn with_guard(mut self, guard: RequestGuard) -> Admin {
        self.guard = guard;
        self
    }

    /// Adds a source of alarms: problems of your application, such as a full store. They appear in `raftctl`,
    /// the metrics and the dashboard.
    ///
    /// `check` runs for every health request, and returns the alarms that are active on this node. It must
    /// not need other nodes. If it takes more than 500 ms, the node reports that as a warning.
    pub fn with_alarms<F: Future<Output = Vec<Alarm>> + 'static>(
        self,
        check: impl Fn() -> F + Send + Sync + 'static,
    ) -> Admin {
        self.shared.process.alarms.add(Arc::new(move || Box::pin(check())));
        self
    }

    /// Adds metrics of your application to `GET /metrics`. `read` runs for each request. Register clones of
    /// your counters in its result, and gauges with what you have read from the state. If it panics or takes
    /// more than 2 s, the response lacks these metrics.
    pub fn with_metrics<F: Future<Output = prometheus_client::registry::Registry> + 'static>(
        self,
        read: impl Fn() -> F + Send + Sync + 'static,
    ) -> Admin {
        self.shared.own_metrics.add(Arc::new(move || Box::pin(read())));
        self
    }

    /// Shows repairs that preceded the start of the node in `raftctl watch` and the dashboard. Each action
    /// continues a sentence about the node, like the result of `SelfRepair::run`.
    ///
    /// Every event stream that opens later has them after the node's first status, with sequence number 0.
    /// Even without an action, this ends the notice that a `Service` with its own storage repairs no files.
    pub fn report_startup_repairs(&self, actions: impl IntoIterator<Item = String>) {
        self.shared.endpoint.set_notice(raft_actor::internal::ProblemKind::FilesAreUnrepaired, None);
        actions.into_iter().for_each(|action| self.shared.process.add_startup_repair(action));
    }

    /// Omits the notice about the methods that a storage in memory lacks. This is public only for our tests.
    #[doc(hidden)]
    pub fn without_missing_methods(self) -> Admin {
        self.shared.process.omits_missing_methods.get_or_init(|| ());
        self
    }

    /// Gives the routes for tables their store. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn serve_tables(&self, tables: Box<dyn Tables>) {
        self.shared.process.tables.get_or_init(|| tables);
    }

    /// Returns the routes for an actix-web application: `App::new().configure(admin.routes())`.
    pub fn routes(&self) -> impl FnOnce(&mut web::ServiceConfig) + Clone + use<> {
        let Admin { shared, guard } = self.clone();
        move |config| {
            shared.process.record_histories();
            shared.comparing.call_once(|| drop(rt::spawn(log_divergences(shared.clone().into_inner()))));
            let public = |path: &str| web::resource(path).app_data(shared.clone());
            let guarded = |path: &str, route: Route| public(path).route(route).wrap(guard.clone());
            let for_operators =
                |path: &str, route: Route| public(path).route(route).wrap(guard.clone().for_operators());
            let events = guarded("/raft/v1/events", head_of_stream("text/event-stream"));
            let backup = for_operators("/raft/v1/backup", head_of_stream("application/octet-stream"));
            config
                .configure(|config| page::routes(config, shared.process.groups().is_some()))
                .service(public("/livez").route(get_or_head().to(health::livez)))
                .service(public("/readyz").route(get_or_head().to(health::readyz)))
                .service(guarded("/raft/v1/cluster", get_or_head().to(cluster::cluster)))
                .service(guarded("/raft/v1/groups", get_or_head().to(groups::overview)))
                .service(guarded("/raft/v1/status", get_or_head().to(cluster::status)))
                .service(guarded("/raft/v1/outboxes", get_or_head().to(outboxes::backlogs)))
                .service(for_operators("/raft/v1/outboxes/events", web::post().to(outboxes::events)))
                .service(for_operators("/raft/v1/outboxes/skip", web::post().to(outboxes::skip)))
                .service(guarded("/raft/v1/tables", get_or_head().to(tables::list)))
                .service(for_operators("/raft/v1/tables/rows", web::post().to(tables::rows)))
                .service(
                    for_operators("/raft/v1/tables/export", head_of_stream(EXPORT_TYPE)).get(tables::export),
                )
                .service(for_operators("/raft/v1/tables/check", web::post().to(tables::check)))
                .service(for_operators("/raft/v1/tables/correct", web::post().to(tables::correct)))
                .service(guarded("/metrics", get_or_head().to(metrics::metrics)))
                .service(events.get(events::listen))
                .service(for_operators("/raft/v1/init", web::post().to(init::create)))
                .service(for_operators("/raft/v1/members", web::post().to(members::change)))
                .service(for_operators("/raft/v1/leader", web::post().to(leadership::transfer)))
                .service(for_operators("/raft/v1/size", web::post().to(size::change)))
                .service(for_operators("/raft/v1/skip", web::post().to(skip::skip)))
                .service(for_operators("/raft/v1/snapshot", web::post().to(snapshots::take)))
                .service(for_operators("/raft/v1/purge", web::post().to(purge::purge)))
                .service(for_operators("/raft/v1/compare", web::post().to(compare::compare)))
                .service(backup.get(backup::save))
                .service(for_operators("/raft/v1/backup/error", get_or_head().to(backup::last_error)))
                .service(for_operators("/raft/v1/backup/skipped", get_or_head().to(backup::last_skipped)));
            if faults::are_allowed() {
                config.service(for_operators("/raft/v1/fault", web::post().to(faults::cause)));
            }
        }
    }
}
