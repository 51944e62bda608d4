//! `GET /metrics`: the numbers of this node, in the text format of Prometheus.
//!
//! [`METRICS`] lists all of them. The node counts all the time, but it formats the numbers only when
//! Prometheus asks for them.
//!
//! If the process runs several Raft groups, each metric combines them, so the number of time series does not
//! grow with the groups.

use std::{collections::BTreeMap, fmt, ops::AddAssign, sync::Arc, time::UNIX_EPOCH};

use actix_web::{HttpResponse, web};
use futures_util::future::{LocalBoxFuture, join_all};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, prometheus_text},
    metrics::{MetricType, exemplar::Exemplar},
    registry::Registry,
};
use raft_actor::{
    FRAMEWORK_VERSION,
    meters::{Histogram, Meters},
    status::{ArchiveStatus, Backlog, Cause, Health, PeerStatus, Status},
    types::{ClusterId, Role},
};
use raft_actor_protocol::Placeholder;
use raft_net_http::{LogWriter, internal::ResourceLevels};

use crate::state::shared::Shared;

pub(crate) async fn metrics(shared: web::Data<Shared>, app: Option<web::Data<AppMetrics>>) -> HttpResponse {
    let (survey, levels) = tokio::join!(shared.survey(None), shared.process.alarms.levels());
    let (health, levels) = (Arc::new(survey.health), levels.unwrap_or_default());
    let scheduled = levels.last_backup.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let reports = shared.process.statuses().await.into_iter().map(async |(node, status)| Report {
        cluster_id: shared.process.cluster_id,
        is_in_groups: shared.process.groups().is_some(),
        status,
        health: health.clone(),
        levels: levels.clone(),
        meters: node.meters().await.unwrap_or_default(),
        last_backup: shared.last_backup.seconds().max(scheduled.map(|since| since.as_secs())),
    });
    let report = Reports(join_all(reports).await);
    let mut registry = Registry::default();
    registry.register_collector(Box::new(report));
    let mut text = if let Some(app) = app { app.get_ref().0().await } else { String::new() };
    let own = shared.own_metrics.append_to(&mut text).await;
    match own.and_then(|()| prometheus_text::encode(&mut text, &registry)) {
        Ok(()) => HttpResponse::Ok().content_type(prometheus_text::CONTENT_TYPE).body(text),
        Err(error) => {
            HttpResponse::InternalServerError().body(format!("cannot format the metrics: {error}\n"))
        }
    }
}

/// The numbers of a node at one moment.
#[derive(Debug)]
pub(crate) struct Report {
    cluster_id: ClusterId,
    /// Whether the program has several groups.
    is_in_groups: bool,
    status: Status,
    /// The health of the whole cluster.
    health: Arc<Health>,
    levels: ResourceLevels,
    meters: Meters,
    /// When this node has last sent, saved or found a complete backup, in seconds since 1970.
    last_backup: Option<u64>,
}

/// The metrics of your application. Pass them to `app_data` of actix-web, and `GET /metrics` includes them.
pub struct AppMetrics(Box<dyn Fn() -> LocalBoxFuture<'static, String>>);

impl AppMetrics {
    /// Calls `read` for each request. It must return complete lines in the text format of Prometheus.
    pub fn new<F: Future<Output = String> + 'static>(
        read: impl Fn() -> F + 'static,
    ) -> web::Data<AppMetrics> {
        web::Data::new(AppMetrics(Box::new(move || Box::pin(read()))))
    }
}

/// A metric of a node.
pub struct Metric {
    /// The name, as queries use it. In the names of histograms, `_bucket`, `_sum` or `_count` follows.
    pub name: &'static str,
    /// The names of the labels.
    pub labels: &'static [&'static str],
    /// The description of the metric.
    pub help: &'static str,
    combined: Combined,
    read: Read,
}

/// How a metric combines the values of several Raft groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Combined {
    /// The sum over all groups.
    Sum,
    /// The lowest value of any group that has this node as a member.
    Lowest,
    /// The highest value of any group.
    Highest,
    /// All groups share one value.
    Shared,
}

impl Combined {
    fn add<T: AddAssign + PartialOrd>(self, total: &mut T, value: T) {
        match self {
            Combined::Sum => *total += value,
            Combined::Lowest if value < *total => *total = value,
            // A group that has failed reports 0 instead of a shared value.
            Combined::Highest | Combined::Shared if value > *total => *total = value,
            _ => {}
        }
    }
}

/// The values of a metric, each with the values of its labels.
type Values<T> = Vec<(Vec<String>, T)>;

/// Returns the current values of a metric.
#[derive(Clone, Copy)]
enum Read {
    Counter(fn(&Report) -> Values<u64>),
    Gauge(fn(&Report) -> Values<f64>),
    Histogram(fn(&Report) -> Values<Histogram>),
}

impl Metric {
    const fn counter(name: &'static str, help: &'static str, read: fn(&Report) -> Values<u64>) -> Metric {
        Metric { name, labels: &[], help, combined: Combined::Sum, read: Read::Counter(read) }
    }

    const fn gauge(name: &'static str, help: &'static str, read: fn(&Report) -> Values<f64>) -> Metric {
        Metric { name, labels: &[], help, combined: Combined::Sum, read: Read::Gauge(read) }
    }

    const fn histogram(
        name: &'static str,
        help: &'static str,
        read: fn(&Report) -> Values<Histogram>,
    ) -> Metric {
        Metric { name, labels: &[], help, combined: Combined::Sum, read: Read::Histogram(read) }
    }

    const fn with_labels(self, labels: &'static [&'static str]) -> Metric {
        Metric { labels, ..self }
    }

    const fn combined(self, combined: Combined) -> Metric {
        Metric { combined, ..self }
    }

    /// Returns the type of the metric: `counter`, `gauge` or `histogram`.
    pub fn kind(&self) -> &'static str {
        match self.read {
            Read::Counter(_) => "counter",
            Read::Gauge(_) => "gauge",
            Read::Histogram(_) => "histogram",
        }
    }

    fn kind_for_prometheus(&self) -> MetricType {
        match self.read {
            Read::Counter(_) => MetricType::Counter,
            Read::Gauge(_) => MetricType::Gauge,
            Read::Histogram(_) => MetricType::Histogram,
        }
    }
}

/// All metrics of a node.
pub const METRICS: &[Metric] = &[
    Metric::gauge("raft_info", "Always 1. `version` is that of the framework", |node| {
        let labels = [node.cluster_id.to_string(), node.status.id.to_string(), FRAMEWORK_VERSION.to_owned()];
        vec![(labels.to_vec(), 1.0)]
    })
    .with_labels(&["cluster", "node", "version"])
    .combined(Combined::Shared),
    Metric::gauge("raft_role", "1 for the current role of the node, and 0 for the others", |node| {
        let roles = [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader];
        each(roles.map(|role| (role, is(role == node.status.role))))
    })
    .with_labels(&["role"]),
    Metric::gauge("raft_has_leader", "Whether the node knows a leader", |node| {
        one(is(node.status.leader.is_some()))
    })
    .combined(Combined::Lowest),
    Metric::gauge(
        "raft_groups",
        "Only with several Raft groups: how many are in each state on the node (`working`, `no_leader`, \
         `not_member` or `failed`)",
        Report::group_states,
    )
    .with_labels(&["state"]),
    Metric::gauge("raft_term", "The current term", |node| one(node.status.term.0 as f64))
        .combined(Combined::Highest),
    Metric::gauge("raft_voters", "The number of members that vote", |node| {
        one(node.status.membership.voters().len() as f64)
    })
    .combined(Combined::Lowest),
    Metric::gauge(
        "raft_failures_tolerated",
        "Only on the leader: how many more voters can fail before writes stop",
        |node| node.failures_tolerated().map(|failures| one(failures as f64)).unwrap_or_default(),
    )
    .combined(Combined::Lowest),
    Metric::gauge(
        "raft_problem",
        "1 for each problem that the node has, and 0 for the others",
        Report::problems,
    )
    .with_labels(&["problem"])
    .combined(Combined::Highest),
    Metric::gauge("raft_alarm", "1 for each active alarm of the node, such as `store_full`", |node| {
        let own = node.health.alarms.iter().filter(|(_, nodes)| nodes.contains(&node.status.id));
        each(own.map(|(alarm, _)| (alarm.name.replace(|c: char| !c.is_alphanumeric(), "_"), 1.0)))
    })
    .with_labels(&["alarm"])
    .combined(Combined::Shared),
    Metric::gauge("raft_cluster_healthy", "Whether `raftctl health` succeeds through this node", |node| {
        node.if_member(one(is(node.health.is_healthy())))
    })
    .combined(Combined::Shared),
    Metric::gauge("raft_cluster_writable", "Whether every group accepts writes", |node| {
        node.if_member(one(is(node.health.is_writable())))
    })
    .combined(Combined::Shared),
    Metric::gauge(
        "raft_cluster_groups_unavailable",
        "How many groups lack a working leader or a quorum, including those on other nodes",
        |node| {
            node.if_member(one(node.health.groups.values().filter(|group| !group.is_writable).count() as f64))
        },
    )
    .combined(Combined::Shared),
    Metric::gauge("raft_cluster_shards_unavailable", "How many shards are unavailable", |node| {
        if node.health.lacks_map {
            Vec::new()
        } else {
            node.if_member(one(node.health.unavailable_shards.len() as f64))
        }
    })
    .combined(Combined::Shared),
    Metric::gauge("raft_cluster_node_up", "Whether each member of any group responds to this node", |node| {
        node.if_member(node.nodes_up())
    })
    .with_labels(&["peer"])
    .combined(Combined::Shared),
    Metric::gauge(
        "raft_cluster_node_votes",
        "Whether each member has or awaits a vote in any group",
        |node| {
            let members = node.health.groups.values().flat_map(|group| group.members.nodes());
            // A placeholder is a learner, but stands for a node that the cluster needs.
            let is_needed =
                |member| !node.health.is_only_learner(member) || Placeholder::of(member).is_some();
            let votes = |member| (member, is(is_needed(member)));
            node.if_member(each(BTreeMap::from_iter(members.map(votes))))
        },
    )
    .with_labels(&["peer"])
    .combined(Combined::Shared),
    Metric::gauge(
        "raft_certificate_expiry_timestamp_seconds",
        "Only with TLS: when the certificate of the node or its CA expires, in seconds since 1970",
        |node| {
            let expiry = node.levels.certificate_expiry.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            expiry.map(|expiry| one(expiry.as_secs_f64())).unwrap_or_default()
        },
    )
    .combined(Combined::Shared),
    Metric::gauge(
        "raft_disk_free_bytes",
        "The free space on the fullest file system of the data directory",
        |node| node.levels.disk_bytes.map(|(free, _)| one(free as f64)).unwrap_or_default(),
    )
    .combined(Combined::Shared),
    Metric::gauge(
        "raft_disk_size_bytes",
        "The size of the fullest file system of the data directory",
        |node| node.levels.disk_bytes.map(|(_, size)| one(size as f64)).unwrap_or_default(),
    )
    .combined(Combined::Shared),
    Metric::gauge("raft_client_connections", "The open connections of clients", |node| {
        node.levels.client_connections.map(|(open, _)| one(open as f64)).unwrap_or_default()
    })
    .combined(Combined::Shared),
    Metric::gauge(
        "raft_client_connections_max",
        "The number of connections at which clients get status 503",
        |node| node.levels.client_connections.map(|(_, limit)| one(limit as f64)).unwrap_or_default(),
    )
    .combined(Combined::Shared),
    Metric::counter("raft_leader_changes_total", "How often the node has learned of a new leader", |node| {
        one(node.meters.leader_changes)
    }),
    Metric::counter(
        "raft_planned_transfers_total",
        "How many leadership transfers the node has begun for the housekeeping of a large state",
        |node| one(node.meters.planned_transfers),
    ),
    Metric::counter(
        "raft_apply_failures_total",
        "How often the application has panicked or failed on an entry of the log",
        |node| one(node.meters.apply_failures),
    ),
    Metric::counter("raft_elections_started_total", "How many elections the node has started", |node| {
        one(node.meters.elections_started)
    }),
    Metric::counter(
        "raft_entries_committed_total",
        "How many committed entries the node has sent to its state machine",
        |node| one(node.meters.entries_committed),
    ),
    Metric::gauge("raft_commit_index", "The last entry that the node knows to be committed", |node| {
        one(node.status.commit_index.0 as f64)
    }),
    Metric::gauge("raft_applied_index", "The last entry that the state machine has applied", |node| {
        one(node.status.applied_index.0 as f64)
    }),
    Metric::gauge("raft_log_entries", "The number of entries in the log", |node| {
        let Status { first_index, last_log_id, .. } = &node.status;
        one((last_log_id.index.0 + 1).saturating_sub(first_index.0) as f64)
    }),
    Metric::histogram(
        "raft_write_stage_seconds",
        "Only on the leader: the time from appending a write until it is on the leader's disk (`flush`), \
         committed (`commit`), and applied and answered (`apply`). At most 100 writes per second are \
         measured",
        |node| {
            let Meters { write_flush, write_commit, write_apply, .. } = node.meters;
            each([("flush", write_flush), ("commit", write_commit), ("apply", write_apply)])
        },
    )
    .with_labels(&["stage"]),
    Metric::histogram(
        "raft_disk_flush_seconds",
        "The time until new entries are on the disk of the node",
        |node| one(node.meters.disk_flush),
    ),
    Metric::histogram("raft_read_index_seconds", "The time until the leader has confirmed a read", |node| {
        one(node.meters.read_index)
    }),
    Metric::histogram("raft_snapshot_seconds", "The time to write a snapshot", |node| {
        one(node.meters.snapshot)
    }),
    Metric::gauge("raft_snapshot_bytes", "The size of the latest snapshot", |node| {
        node.status.snapshot.iter().map(|snapshot| (Vec::new(), snapshot.size_bytes as f64)).collect()
    }),
    Metric::gauge(
        "raft_backup_timestamp_seconds",
        "The time of the newest backup that the node has sent, or has saved or found in `backup_to`, in \
         seconds since 1970. Missing if there was none since the node started",
        |node| node.last_backup.iter().map(|seconds| (Vec::new(), *seconds as f64)).collect(),
    )
    .combined(Combined::Shared),
    Metric::gauge(
        "raft_archive_start_timestamp_seconds",
        "The earliest time from which the log archive has no gap, in seconds since 1970",
        |node| node.of_archive(|archive| archive.start_seconds),
    )
    .combined(Combined::Shared),
    Metric::gauge(
        "raft_archive_unsaved_entries",
        "The applied entries that the node has not archived",
        |node| node.of_archive(|archive| Some(archive.unsaved_entries)),
    )
    .combined(Combined::Shared),
    Metric::gauge("raft_archive_unsaved_seconds", "How long the oldest of them has waited", |node| {
        node.of_archive(|archive| Some(archive.unsaved_seconds))
    })
    .combined(Combined::Shared),
    Metric::gauge("raft_drill", "1 if the node runs as a drill", |node| one(f64::from(node.status.is_drill)))
        .combined(Combined::Shared),
    Metric::gauge(
        "raft_outbox_waiting_events",
        "Only on the leader: how many events wait for their delivery",
        |node| node.of_outboxes(|backlog| backlog.waiting as f64),
    )
    .with_labels(&["outbox"]),
    Metric::gauge(
        "raft_outbox_full_ratio",
        "Only on the leader: how much of the capacity they use, from 0 to 1. With shards, the fullest counts",
        |node| node.of_outboxes(|backlog| backlog.full_percent as f64 / 100.0),
    )
    .with_labels(&["outbox"])
    .combined(Combined::Highest),
    Metric::gauge(
        "raft_outbox_age_seconds",
        "Only on the leader: how long it has seen the oldest of them wait",
        |node| node.of_outboxes(|backlog| backlog.age.as_secs_f64()),
    )
    .with_labels(&["outbox"])
    .combined(Combined::Highest),
    Metric::gauge("raft_in_flight", "The number of writes and reads in progress on the node", |node| {
        each([("write", node.meters.writes_in_flight as f64), ("read", node.meters.reads_in_flight as f64)])
    })
    .with_labels(&["kind"])
    .combined(Combined::Shared),
    Metric::counter("raft_refused_total", "How many writes and reads were rejected for overload", |node| {
        each([("write", node.meters.writes_refused), ("read", node.meters.reads_refused)])
    })
    .with_labels(&["kind"])
    .combined(Combined::Shared),
    Metric::counter(
        "raft_keys_refused_total",
        "How many writes were rejected at the limit for all idempotency keys, or for those of a user",
        |node| each([("all", node.meters.keys_refused), ("user", node.meters.user_keys_refused)]),
    )
    .with_labels(&["limit"]),
    Metric::gauge(
        "raft_keys_full_ratio",
        "How close the new keys of the last minute came to each limit, from 0 to 1",
        |node| {
            let percents = [("all", node.meters.keys_percent), ("user", node.meters.user_keys_percent)];
            each(percents.map(|(limit, percent)| (limit, percent as f64 / 100.0)))
        },
    )
    .with_labels(&["limit"])
    .combined(Combined::Highest),
    Metric::gauge(
        "raft_peer_lag_entries",
        "Only on the leader: how many entries each node is behind",
        |node| node.of_peers(|peer| Some(peer.lag as f64)),
    )
    .with_labels(&["peer"])
    .combined(Combined::Highest),
    Metric::gauge(
        "raft_peer_last_contact_seconds",
        "Only on the leader: the time since the last message from each node",
        |node| node.of_peers(|peer| Some(peer.last_contact?.as_secs_f64())),
    )
    .with_labels(&["peer"])
    .combined(Combined::Highest),
    Metric::gauge("raft_peer_link_up", "Whether the connection to each node works", |node| {
        let others = node.status.membership.nodes().filter(|other| *other != node.status.id);
        each(others.map(|other| (other, is(!node.meters.unreachable.contains(&other)))))
    })
    .with_labels(&["peer"])
    .combined(Combined::Lowest),
    Metric::counter(
        "raft_log_lines_dropped_total",
        "How many log lines were dropped because standard error did not accept them",
        |_| one(LogWriter::dropped_lines()),
    )
    .combined(Combined::Shared),
];

fn is(condition: bool) -> f64 {
    f64::from(u8::from(condition))
}

/// Returns the value of a metric without labels.
fn one<T>(value: T) -> Values<T> {
    vec![(Vec::new(), value)]
}

/// Returns the values of a metric with one label.
fn each<L: ToString, T>(values: impl IntoIterator<Item = (L, T)>) -> Values<T> {
    values.into_iter().map(|(label, value)| (vec![label.to_string()], value)).collect()
}

impl Report {
    /// Drops samples about the cluster on a node that was removed or waits to be added. It cannot see the
    /// cluster, and would raise or silence alerts.
    fn if_member<T: Default>(&self, samples: T) -> T {
        let is_member: bool = self.health.groups.values().any(|group| group.members.contains(self.status.id));
        if is_member { samples } else { T::default() }
    }

    /// Returns whether this is one of several groups, and the node waits to join it or has left it.
    fn is_outside_group(&self) -> bool {
        self.is_in_groups && !self.status.membership.contains(self.status.id)
    }

    /// Returns 1 for the state of this group, and 0 for the other states.
    fn group_states(&self) -> Values<f64> {
        let current = match &self.status {
            _ if !self.is_in_groups => return Vec::new(),
            Status { failure: Some(_), .. } => "failed",
            _ if self.is_outside_group() => "not_member",
            Status { leader: None, .. } => "no_leader",
            _ => "working",
        };
        each(["working", "no_leader", "not_member", "failed"].map(|state| (state, is(state == current))))
    }

    /// Returns a value for each of the other nodes. Only the leader knows them.
    fn of_peers(&self, value: impl Fn(&PeerStatus) -> Option<f64>) -> Values<f64> {
        each(self.status.peers.iter().filter_map(|(node, peer)| Some((node, value(peer)?))))
    }

    fn of_outboxes(&self, value: fn(&Backlog) -> f64) -> Values<f64> {
        let outboxes = self.status.outboxes.iter().filter(|_| self.status.role == Role::Leader);
        each(outboxes.map(|(name, backlog)| (name.replace(['"', '\\', '\n'], "_"), value(backlog))))
    }

    fn of_archive(&self, value: fn(ArchiveStatus) -> Option<u64>) -> Values<f64> {
        self.levels.archive.and_then(value).map_or(Vec::new(), |value| one(value as f64))
    }

    /// Returns how many more nodes the whole cluster can lose. Returns `None` unless this node leads.
    fn failures_tolerated(&self) -> Option<usize> {
        (self.status.role == Role::Leader).then(|| self.health.failures_tolerated().unwrap_or(0))
    }

    fn problems(&self) -> Values<f64> {
        let judged = self.health.groups.values().filter_map(|group| group.problems.get(&self.status.id));
        let mut causes: Vec<Cause> = judged.copied().chain(Cause::seen_by(&self.status)).collect();
        if causes.iter().any(|cause| matches!(cause, Cause::LostData | Cause::OtherCluster)) {
            causes.push(Cause::Rejected);
        }
        let mut divergences = self.health.groups.values().filter_map(|it| it.comparison.divergence.as_ref());
        causes.extend(divergences.any(|it| it.odd.contains(&self.status.id)).then_some(Cause::Diverged));
        let possible = Cause::NAMES.iter().filter(|(cause, _)| *cause != Cause::Silent);
        each(possible.map(|(cause, name)| (name, is(causes.contains(cause)))))
    }

    fn nodes_up(&self) -> Values<f64> {
        let mut nodes = BTreeMap::new();
        for group in self.health.groups.values() {
            nodes.extend(group.members.nodes().map(|node| (node, 1.0)));
            nodes.extend(group.problems.iter().map(|(node, cause)| (*node, is(*cause != Cause::Silent))));
        }
        each(nodes)
    }
}

/// The numbers of each group of this process.
#[derive(Debug)]
struct Reports(Vec<Report>);

impl Reports {
    /// Reads a metric in all groups, and combines the values that have the same labels.
    fn combine<T>(
        &self,
        metric: &Metric,
        read: fn(&Report) -> Values<T>,
        add: impl Fn(&mut T, T),
    ) -> Values<T> {
        let reports =
            self.0.iter().filter(|report| metric.combined != Combined::Lowest || !report.is_outside_group());
        let mut totals: Values<T> = Vec::new();
        for (labels, value) in reports.flat_map(read) {
            match totals.iter_mut().find(|(known, _)| *known == labels) {
                Some((_, total)) => add(total, value),
                None => totals.push((labels, value)),
            }
        }
        totals
    }
}

impl Collector for Reports {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for metric in METRICS {
            // The encoder adds this suffix itself.
            let name = metric.name.trim_end_matches("_total");
            let mut encoder =
                encoder.encode_descriptor(name, metric.help, None, metric.kind_for_prometheus())?;
            let labels = |values: Vec<String>| -> Vec<(&str, String)> {
                metric.labels.iter().copied().zip(values).collect()
            };
            match metric.read {
                Read::Counter(read) => {
                    let add = |total: &mut u64, count| metric.combined.add(total, count);
                    for (values, count) in self.combine(metric, read, add) {
                        let none = None::<&Exemplar<[(&str, &str); 0], u64>>;
                        encoder.encode_family(&labels(values))?.encode_counter(&count, none)?;
                    }
                }
                Read::Gauge(read) => {
                    let add = |total: &mut f64, gauge| metric.combined.add(total, gauge);
                    for (values, gauge) in self.combine(metric, read, add) {
                        encoder.encode_family(&labels(values))?.encode_gauge(&gauge)?;
                    }
                }
                Read::Histogram(read) => {
                    for (values, histogram) in self.combine(metric, read, |total, more| total.merge(&more)) {
                        let buckets = histogram.buckets().map(|(bound, count)| {
                            (bound.map_or(f64::INFINITY, |bound| bound.as_secs_f64()), count)
                        });
                        encoder.encode_family(&labels(values))?.encode_histogram::<[(&str, &str); 0]>(
                            histogram.sum().as_secs_f64(),
                            histogram.count(),
                            &buckets.collect::<Vec<_>>(),
                            None,
                        )?;
                    }
                }
            }
        }
        Ok(())
    }
}
