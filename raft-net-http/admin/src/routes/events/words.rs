//! Turns the events of all nodes into the words of the dashboard.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use raft_actor::{
    meters::Meters,
    status::GroupHealth,
    types::{ClusterId, GroupId, NodeId},
};
use raft_actor_protocol::{
    Cluster, NodeStatus, OutboxBacklog,
    cluster::NodeReport,
    events::{ChangeEvent, StatusEvent},
    internal::{
        story::{Sentence, Story},
        words::{self, Pace, Words, WriteTimes},
    },
    summary::Summary,
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, mpsc},
    time::timeout,
};

use crate::{
    answer::json,
    routes::faults,
    state::{process::Process, shared::Shared},
    survey::Judged,
};

/// A node that has sent no status for this long does not respond.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// How often the health of the cluster is collected while the events show no change.
const JUDGE_EVERY: Duration = Duration::from_secs(1);
/// How often the words can change.
const WORDS_EVERY: Duration = Duration::from_millis(100);
/// How often the number of entries per second is calculated.
const RATE_EVERY: Duration = Duration::from_secs(1);
/// For how many seconds the number of entries per second is averaged.
const RATE_SPAN: usize = 4;

/// Forwards the statuses and comments of a stream. Replaces the changes by sentences, and adds an `event:
/// words` whenever the words change.
pub(crate) async fn narrate(
    shared: &Shared,
    group: GroupId,
    pieces: mpsc::Receiver<String>,
    page: &mpsc::Sender<String>,
) {
    let (verdict, changed) = (RefCell::new(None), Notify::new());
    let judge = async {
        loop {
            let fresh = Verdict::collect(shared, group).await;
            verdict.replace(Some(fresh));
            // A timeout is the normal case.
            let _ = timeout(JUDGE_EVERY, changed.notified()).await;
        }
    };
    tokio::select! {
        () = judge => {}
        () = forward(&shared.process, &verdict, &changed, pieces, page) => {}
    }
}

/// The verdict of the health model. The events cover only one group, and contain no alarms.
struct Verdict {
    /// When the survey began.
    began: Instant,
    id: GroupId,
    /// The state of the group that the page shows, and the advice for the whole cluster.
    summary: Summary,
    group: GroupHealth,
    /// Whether the cluster has other groups.
    has_overview: bool,
    framework_versions: BTreeMap<NodeId, Option<String>>,
    outboxes: BTreeMap<String, OutboxBacklog>,
}

impl Verdict {
    async fn collect(shared: &Shared, id: GroupId) -> Verdict {
        let began = Instant::now();
        let survey = shared.survey(None).await;
        let group: GroupHealth = survey.health.groups.get(&id).cloned().unwrap_or_default();
        let has_overview: bool = shared.process.groups().is_some() && !survey.has_only(id);
        let (mut summary, report) = if has_overview {
            let Judged { mut state, health } = survey.overview();
            let own: Option<Summary> = state.groups.remove(&id).map(|state| survey.summary_of(id, state));
            let mut summary: Summary = about_group(id, own.unwrap_or_default());
            if (group.is_writable && !survey.health.is_writable()) || survey.is_isolated() {
                summary.advice = format!("In the whole cluster: {}", health.summary);
            }
            (summary, health)
        } else {
            let report = survey.cluster(Some(shared.process.id())).map(|it| it.health).unwrap_or_default();
            (report.summary.clone(), report)
        };
        for problem in report.problems {
            summary.advice = format!("{}\n\n{}", summary.advice, problem.message).trim_start().to_owned();
        }
        let (framework_versions, outboxes) = (report.framework_versions, survey.backlogs());
        Verdict { began, id, summary, group, has_overview, framework_versions, outboxes }
    }
}

/// The texts about one group call it the cluster, which is wrong if there are others.
fn say_group(text: &str) -> String {
    text.replace("The cluster", "The group").replace("the cluster", "the group")
}

/// Drops the advice, because the findings about the whole cluster repeat it.
fn about_group(id: GroupId, summary: Summary) -> Summary {
    Summary {
        headline: format!("Group {id}: {}", say_group(&summary.headline)),
        meaning: say_group(&summary.meaning),
        advice: String::new(),
    }
}

/// The data of an `event: words`.
#[derive(PartialEq, Serialize)]
struct PageWords {
    #[serde(flatten)]
    words: Words,
    /// Whether the page links to the overview.
    has_overview: bool,
    has_tables: bool,
    /// See [`Story::gaps`].
    gaps: BTreeMap<NodeId, u64>,
    framework_versions: BTreeMap<NodeId, Option<String>>,
    outboxes: BTreeMap<String, OutboxBacklog>,
}

/// Notifies `changed` when the events suggest that the verdict is outdated.
async fn forward(
    process: &Process,
    verdict: &RefCell<Option<Verdict>>,
    changed: &Notify,
    mut pieces: mpsc::Receiver<String>,
    page: &mpsc::Sender<String>,
) {
    let mut view = View::new(process.cluster_id, process.id());
    let (mut last, mut checked) = (None, Instant::now());
    while let Some(piece) = pieces.recv().await {
        if view.add(&piece) && page.send(piece).await.is_err() {
            return;
        }
        if checked.elapsed() < WORDS_EVERY {
            continue;
        }
        checked = Instant::now();
        let words: Option<PageWords> = verdict.borrow().as_ref().and_then(|verdict| {
            let mut words: Words =
                Words { groups: process.running_groups(), ..view.words(verdict, changed)? };
            let actions = words.nodes.values_mut().flat_map(|node| &mut node.actions);
            for action in actions.filter(|_| verdict.has_overview) {
                action.effect = say_group(&action.effect);
                action.obstacle = action.obstacle.as_deref().map(say_group);
            }
            let (framework_versions, outboxes) =
                (verdict.framework_versions.clone(), verdict.outboxes.clone());
            let (has_overview, has_tables) = (verdict.has_overview, process.tables.get().is_some());
            Some(PageWords {
                words,
                has_overview,
                has_tables,
                gaps: view.story.gaps(),
                framework_versions,
                outboxes,
            })
        });
        if words.is_some() && words != last {
            let piece = format!("event: words\ndata: {}\n\n", json(&words));
            if page.send(piece).await.is_err() {
                return;
            }
            last = words;
        }
    }
}

/// The state of the cluster, as far as this node knows.
struct View {
    cluster_id: ClusterId,
    own: NodeId,
    since: Instant,
    statuses: BTreeMap<NodeId, (Instant, NodeStatus)>,
    /// Why a node can't be reached.
    errors: BTreeMap<NodeId, String>,
    /// The last summary according to the events alone.
    summary: Option<String>,
    /// The leader according to the events alone, and since when.
    leader: (Option<NodeId>, Instant),
    story: Story,
    /// The sentences of the story, or `None` if it has changed.
    sentences: Option<Vec<Sentence>>,
    /// The commit index of the cluster at some earlier moments.
    commits: VecDeque<(Instant, u64)>,
    /// The last report of each leader about its writes, and the average times since the report before.
    writes: BTreeMap<NodeId, (Writes, Option<WriteTimes>)>,
}

/// The data of an `event: writes`, which only this module receives: how many writes a leader has measured,
/// and how many microseconds they took together. The stages are those of [`WriteTimes`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Writes {
    node: NodeId,
    stages: [(u64, u64); 3],
}

impl Writes {
    pub(crate) fn new(node: NodeId, meters: &Meters) -> Writes {
        let Meters { write_flush, write_commit, write_apply, .. } = meters;
        let stages = [write_flush, write_commit, write_apply];
        Writes { node, stages: stages.map(|stage| (stage.count(), stage.sum().as_micros() as u64)) }
    }

    /// Returns the average times since an earlier moment.
    fn times_since(&self, earlier: &Writes) -> Option<WriteTimes> {
        let average = |stage: usize| {
            let ((count, sum), (count_before, sum_before)) = (self.stages[stage], earlier.stages[stage]);
            sum.checked_sub(sum_before)?.checked_div(count.checked_sub(count_before)?)
        };
        let is_same = self.node == earlier.node;
        let times =
            || Some(WriteTimes { flush_us: average(0)?, commit_us: average(1)?, apply_us: average(2)? });
        is_same.then(times).flatten()
    }
}

/// The data of an `event: unreachable`, which only this module receives.
#[derive(Serialize, Deserialize)]
pub(crate) struct Unreachable {
    pub(crate) node: NodeId,
    pub(crate) error: String,
}

impl View {
    fn new(cluster_id: ClusterId, own: NodeId) -> View {
        let (statuses, errors) = (BTreeMap::new(), BTreeMap::new());
        let story = Story::default();
        let (since, commits) = (Instant::now(), VecDeque::new());
        let writes = BTreeMap::new();
        View {
            cluster_id,
            own,
            since,
            statuses,
            errors,
            summary: None,
            leader: (None, since),
            story,
            sentences: None,
            commits,
            writes,
        }
    }

    /// Adds an event. Returns whether the page needs it, too.
    fn add(&mut self, piece: &str) -> bool {
        let Some((kind, data)) = piece.strip_prefix("event: ").and_then(|rest| rest.split_once("\ndata: "))
        else {
            return true;
        };
        match kind {
            "status" => {
                // Only a newer version can send a status that is not valid here.
                let Ok(StatusEvent { node, status, .. }) = serde_json::from_str(data) else { return false };
                self.errors.remove(&node);
                self.statuses.insert(node, (Instant::now(), status));
                true
            }
            "change" => {
                if let Ok(event) = serde_json::from_str::<ChangeEvent>(data)
                    && self.story.add(event)
                {
                    self.sentences = None;
                }
                false
            }
            "writes" => {
                if let Ok(writes) = serde_json::from_str::<Writes>(data) {
                    let last = self.writes.get(&writes.node);
                    let times = last.and_then(|(last, _)| writes.times_since(last));
                    self.writes.insert(writes.node, (writes, times));
                }
                false
            }
            _ => {
                if let Ok(Unreachable { node, error }) = serde_json::from_str(data) {
                    self.statuses.remove(&node);
                    self.errors.insert(node, error);
                }
                false
            }
        }
    }

    /// Returns the current words. At the beginning, waits for the first status of each node.
    fn words(&mut self, verdict: &Verdict, changed: &Notify) -> Option<Words> {
        let fresh = self.statuses.iter().filter(|(_, (at, _))| at.elapsed() < SILENT_AFTER);
        let report = |status: &NodeStatus| NodeReport { status: Some(status.clone()), error: None };
        let mut nodes: BTreeMap<NodeId, NodeReport> =
            fresh.map(|(node, (_, status))| (*node, report(status))).collect();
        for (node, error) in &self.errors {
            nodes.entry(*node).or_insert_with(|| NodeReport { status: None, error: Some(error.clone()) });
        }
        let cluster = Cluster::new(self.cluster_id, self.own, nodes);
        if self.summary.replace(cluster.summary.clone()).is_some_and(|before| before != cluster.summary) {
            changed.notify_one();
        }
        let is_known = |node: &NodeId| self.statuses.contains_key(node) || self.errors.contains_key(node);
        let is_complete =
            cluster.nodes.contains_key(&self.own) && cluster.members.addresses.keys().all(is_known);
        let is_late = self.since.elapsed() > SILENT_AFTER;
        let write_times = cluster.leader.and_then(|leader| self.writes.get(&leader)?.1);
        let pace = Pace { entries_per_second: self.entries_per_second(), write_times };
        let (summary, health) = self.newest_verdict(&cluster, verdict);
        let sentences = self.sentences.get_or_insert_with(|| self.story.sentences());
        let words = Words::new(&cluster, summary, &health, pace, sentences.clone());
        (is_complete || is_late).then(|| Words { has_faults: faults::are_allowed(), ..words })
    }

    /// A survey waits for silent nodes. If the leader has changed meanwhile, the statuses know better.
    fn newest_verdict(&mut self, cluster: &Cluster, verdict: &Verdict) -> (Summary, GroupHealth) {
        let (summary, health) = words::verdict(cluster);
        if health.leader != self.leader.0 {
            self.leader = (health.leader, Instant::now());
        }
        if verdict.began >= self.leader.1 || verdict.group.leader == health.leader {
            return (verdict.summary.clone(), verdict.group.clone());
        }
        (if verdict.has_overview { about_group(verdict.id, summary) } else { summary }, health)
    }

    fn entries_per_second(&mut self) -> u64 {
        if self.commits.back().is_none_or(|(at, _)| at.elapsed() >= RATE_EVERY) {
            let committed = self.statuses.values().map(|(_, status)| status.commit_index.0).max();
            self.commits.push_back((Instant::now(), committed.unwrap_or_default()));
            if self.commits.len() > RATE_SPAN + 1 {
                self.commits.pop_front();
            }
        }
        match (self.commits.front(), self.commits.back()) {
            (Some((from, first)), Some((to, last))) if to > from => {
                ((last.saturating_sub(*first)) as f64 / (*to - *from).as_secs_f64()).round() as u64
            }
            _ => 0,
        }
    }
}
