//! The nodes of this process, with their alarms and their recent events.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use actix_web::rt;
use parking_lot::Mutex;
use raft_actor::{
    Config, FRAMEWORK_VERSION,
    events::EventKind,
    groups::Groups,
    internal::{ProblemKind, build_id, host::Host, notices_of_statuses},
    node::AnyNode,
    status::{Evidence, Status},
    types::{ClusterId, GroupId, NodeId, Role},
};
use raft_actor_protocol::{ApiError, NodeStatus, error::ErrorKind, events::ChangeEvent};
use raft_net_http::{
    Endpoint,
    internal::{Resources, missing_group},
};
use tokio::time::{Instant, sleep};

use super::{
    alarms::Alarms,
    clock::now,
    history::History,
    local::LocalNode,
    tables::{self, Tables},
};

/// How often to look for new groups, to record their events.
const DISCOVER_EVERY: Duration = Duration::from_secs(1);

const STATUS_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const CHANGE_TIMEOUT_MIN: Duration = Duration::from_secs(15);

pub(crate) struct Process {
    pub(crate) host: Host,
    pub(crate) purging: tokio::sync::Mutex<()>,
    pub(crate) founding: tokio::sync::Mutex<()>,
    pub(crate) cluster_id: ClusterId,
    pub(crate) alarms: Alarms,
    pub(crate) resources: Resources,
    histories: Mutex<BTreeMap<GroupId, Arc<History>>>,
    startup_repairs: Arc<History>,
    /// When the server has mounted the routes.
    pub(super) serving_since: OnceLock<Instant>,
    pub(crate) client_address: OnceLock<crate::ClientAddress>,
    pub(crate) omits_missing_methods: OnceLock<()>,
    pub(crate) tables: OnceLock<Box<dyn Tables>>,
}

impl Process {
    pub(crate) fn new(host: Host, endpoint: &Endpoint) -> Process {
        let (cluster_id, alarms) = (endpoint.cluster_id(), Alarms::new(endpoint.resources()));
        Process {
            host,
            purging: Default::default(),
            founding: Default::default(),
            cluster_id,
            alarms,
            resources: endpoint.resources(),
            histories: Mutex::default(),
            startup_repairs: Arc::default(),
            serving_since: OnceLock::new(),
            client_address: Default::default(),
            omits_missing_methods: OnceLock::new(),
            tables: OnceLock::new(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.host.id()
    }

    /// Returns `None` if the program has a single group.
    pub(crate) fn groups(&self) -> Option<&Groups> {
        self.host.groups()
    }

    pub(crate) fn is_sharded(&self) -> bool {
        self.groups().and_then(Groups::data_groups).is_some()
    }

    /// Returns how long to wait for the status of another node. That takes a new connection, so several round
    /// trips. The election timeout is at least ten.
    pub(crate) fn status_timeout(&self) -> Duration {
        self.longest(|config| config.election_timeout_min).max(STATUS_TIMEOUT_MIN)
    }

    /// Returns how long to wait for another node that may need both a read and a write.
    pub(crate) fn change_timeout(&self) -> Duration {
        self.longest(|config| config.request_timeout).saturating_mul(3).max(CHANGE_TIMEOUT_MIN)
    }

    pub(super) fn longest(&self, setting: fn(&Config) -> Duration) -> Duration {
        self.host
            .nodes()
            .values()
            .filter_map(|node| node.known_config())
            .map(setting)
            .max()
            .unwrap_or_default()
    }

    /// Returns the groups that the dashboard offers.
    pub(crate) fn running_groups(&self) -> Vec<GroupId> {
        let nodes = self.groups().into_iter().flat_map(Groups::nodes);
        nodes.filter(|(_, node)| !node.has_stopped()).map(|(group, _)| group).collect()
    }

    /// Returns the node of the group that a request names.
    pub(crate) fn local(&self, group: Option<GroupId>) -> Result<LocalNode, ApiError> {
        let node = match (self.groups(), group) {
            (Some(_), None) => return Err(ApiError::group_required()),
            (Some(groups), Some(group)) => {
                groups.nodes().remove(&group).ok_or_else(|| missing_group(self.id(), group))?
            }
            // Another node would not help the operator.
            (None, _) => {
                let node = self.host.main_group().filter(|node| group.is_none_or(|it| it == node.group()));
                let message = "this program has a single Raft group; do not name a group";
                node.ok_or_else(|| ApiError::new(ErrorKind::Invalid, message))?
            }
        };
        let (history, startup_repairs) = (self.history(node.group()), self.startup_repairs.clone());
        Ok(LocalNode { node, cluster_id: self.cluster_id, history, startup_repairs })
    }

    pub(crate) fn add_startup_repair(&self, action: String) {
        let change = EventKind::SelfRepair { action };
        self.startup_repairs.push(ChangeEvent { sequence: 0, time: now(), node: self.id(), change });
    }

    /// Returns each node with its status. Leaves out groups that the program has shut down.
    pub(crate) async fn statuses(&self) -> Vec<(Arc<dyn AnyNode>, Status)> {
        let (statuses, mut nodes) = (self.host.evidence().await.groups, self.host.nodes());
        statuses.into_iter().filter_map(|(group, status)| Some((nodes.remove(&group)?, status))).collect()
    }

    /// Returns the input of the health model.
    pub(crate) async fn evidence(&self) -> Evidence {
        // The alarms can take a while, and the statuses must be fresh.
        let (alarms, mut problems) = self.alarms.current().await;
        let mut evidence = self.host.evidence().await;
        evidence.alarms.extend(alarms);
        problems.extend(notices_of_statuses(&evidence));
        // The counts of the replicas differ, so each of them would add a line.
        if let Some(own) =
            self.tables.get().filter(|_| evidence.groups.values().any(|it| it.role == Role::Leader))
        {
            problems.extend(tables::notices(&own.list()));
        }
        if self.omits_missing_methods.get().is_some() {
            problems.retain(|problem| problem.kind != ProblemKind::MethodsAreMissing);
        }
        problems.into_iter().for_each(|problem| problem.add_to(&mut evidence));
        // A sharded node reports its own settings, which differ from those of group 0.
        if let Some(node) = self.host.main_group().filter(|_| evidence.settings.is_empty()) {
            evidence.settings = node.known_config().map(Config::common_settings).unwrap_or_default();
        }
        evidence.framework_version = Some(FRAMEWORK_VERSION.to_owned());
        evidence.archive = self.resources.archive();
        evidence.build = Some(build_id());
        evidence.unix_ms = Some(now());
        evidence
    }

    /// Returns the status of each group, in the form that all releases read.
    pub(crate) fn report(&self, evidence: &Evidence) -> BTreeMap<GroupId, NodeStatus> {
        evidence
            .groups
            .iter()
            .map(|(group, status)| (*group, NodeStatus::new(self.cluster_id, status)))
            .collect()
    }

    fn history(&self, group: GroupId) -> Arc<History> {
        self.histories.lock().entry(group).or_default().clone()
    }

    /// Starts to record the events of all present and future groups. Only the first call has an effect.
    pub(crate) fn record_histories(self: &Arc<Self>) {
        let process = self.clone();
        let record = async move {
            loop {
                let nodes = process.host.nodes();
                process.histories.lock().retain(|group, _| nodes.contains_key(group));
                for (group, node) in nodes.into_iter().filter(|(_, node)| !node.has_stopped()) {
                    process.history(group).record(node);
                }
                if process.groups().is_none() {
                    return;
                }
                sleep(DISCOVER_EVERY).await;
            }
        };
        if self.serving_since.set(Instant::now()).is_ok() {
            rt::spawn(record);
        }
    }
}
