//! Fetches a shard for its next group.
//!
//! During a rolling upgrade, the members of the previous group can write different snapshots of one shard,
//! and the members of the next group may not read all of them. So the leader looks for a copy that suits all.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::stuck_moves::Arrivals;
use crate::{
    codec::guard::guarded,
    environment::runtime::{on_worker, timeout},
    model::{
        error::{ReadError, WriteError},
        membership::Membership,
        types::{GroupId, NodeId, ShardId},
    },
    shards::{
        requests::{Outcome, Release, Reply, Request, Target, write_error},
        routing::{Addressee, Router, ShardCopy, WAIT_MAX, download, export, part_of},
        state::{GroupCommand, Step},
        versions::{probe, release},
    },
};

/// Whether a node can restore a copy. The error contains the reason.
type Verdict = Result<(), String>;

/// The verdicts of this node, by shard, generation and checksum. A trial can take longer than
/// `request_timeout`, so the leader's next attempt must find its result.
#[derive(Default)]
pub(crate) struct Trials(Mutex<BTreeMap<TrialKey, Arc<OnceCell<Verdict>>>>);

type TrialKey = (ShardId, u64, u32);

/// One attempt of a leader to fetch a shard.
pub(super) struct Transfer<'a> {
    router: &'a Router,
    source: Target,
    to: GroupId,
    /// The members of the next group.
    membership: Membership,
    receivers: BTreeMap<NodeId, Option<Release>>,
    /// The members of the previous group, best first.
    exporters: Vec<NodeId>,
}

impl<'a> Transfer<'a> {
    /// Freezes the shard for the group `to`. From then on, the shard is unavailable.
    pub(super) async fn begin(
        router: &'a Router,
        source: Target,
        to: GroupId,
        membership: Membership,
    ) -> Result<Transfer<'a>, String> {
        let mut receivers: BTreeMap<NodeId, Option<Release>> = BTreeMap::new();
        for node in membership.nodes().collect::<Vec<_>>() {
            receivers.insert(node, probe(router, node).await);
        }
        if !membership.has_quorum(|node| receivers.get(&node).is_some_and(Option::is_some)) {
            return Err(format!("no quorum of group {to} reports its release; check its members"));
        }
        let mut exporters: Vec<NodeId> = router.members(source.owner.group);
        let mut senders: BTreeMap<NodeId, Option<Release>> = BTreeMap::new();
        for &node in &exporters {
            let probe = match receivers.get(&node) {
                Some(probe) => *probe,
                None => probe(router, node).await,
            };
            senders.insert(node, probe);
        }
        let responsive: Vec<NodeId> = exporters.iter().copied().filter(|it| senders[it].is_some()).collect();
        // A download from a silent node would keep the shard frozen for a whole `request_timeout`.
        exporters.sort_by_key(|node| senders[node].is_none());
        let transfer = Transfer { router, source, to, membership, receivers, exporters };
        transfer.freeze(to, responsive).await?;
        Ok(transfer)
    }

    /// Tries one member after the other, which is safe because the step is idempotent.
    async fn freeze(&self, to: GroupId, members: Vec<NodeId>) -> Result<(), String> {
        let mut problem: String = "that group does not respond; check that it has a leader".to_owned();
        for node in members {
            let freeze: Request = Request::Freeze { to, version: self.membership.version() };
            match self.router.send_to_node(node, self.source, freeze).await {
                Ok(Reply::Step(Ok(()))) => return Ok(()),
                // Another member may run a build that can write the snapshot.
                Ok(Reply::Step(Err(reason))) => problem = reason,
                Ok(_) | Err(WriteError::Unknown | WriteError::NotLeader { .. } | WriteError::Stopped) => {}
                Err(error) => problem = format!("node {node}: {error}"),
            }
        }
        Err(problem)
    }

    /// Returns a copy that a quorum can restore, if possible one to which no member objects. A member that
    /// can't restore it [keeps running without the shard](super::unreadable).
    pub(super) async fn fetch(&self, arrivals: &Arrivals) -> Result<ShardCopy, String> {
        let mut for_quorum: Option<ShardCopy> = None;
        let mut problems: Vec<String> = Vec::new();
        let export = |offset, bytes_max| {
            if offset > 0 {
                arrivals.note_progress(self.to, self.router.runtime().now());
            }
            export(offset, bytes_max)
        };
        for &exporter in &self.exporters {
            let copy: ShardCopy = match download(self.router, exporter, self.source, export).await {
                Ok(copy) => copy,
                Err(reason) => {
                    problems.push(reason);
                    continue;
                }
            };
            let verdicts: BTreeMap<NodeId, Verdict> = self.verdicts(exporter, &copy).await;
            let has_quorum: bool = self.membership.has_quorum(|node| verdicts.get(&node) == Some(&Ok(())));
            let Some((node, Err(reason))) = verdicts.iter().find(|(_, verdict)| verdict.is_err()) else {
                if has_quorum {
                    return Ok(copy);
                }
                problems.push(format!("no quorum has tried the copy of node {exporter} in time"));
                continue;
            };
            problems.push(format!("node {node} cannot restore the copy of node {exporter}: {reason}"));
            if has_quorum {
                for_quorum.get_or_insert(copy);
            }
        }
        for_quorum.ok_or_else(|| problems.join("; "))
    }

    /// Lets one member of each build try the copy. Leaves out members that don't respond in time.
    async fn verdicts(&self, exporter: NodeId, copy: &ShardCopy) -> BTreeMap<NodeId, Verdict> {
        let own: Verdict = try_restore(self.router, copy.bytes.clone()).await;
        let mut of_builds: BTreeMap<u64, Verdict> = BTreeMap::from([(release(self.router).build, own)]);
        let mut verdicts: BTreeMap<NodeId, Verdict> = BTreeMap::new();
        for (&node, probe) in &self.receivers {
            let Some(release) = probe else { continue };
            let verdict: Verdict = match of_builds.get(&release.build) {
                Some(verdict) => verdict.clone(),
                None => {
                    let check: Request = Request::Check { exporter, checksum: copy.checksum };
                    match self.router.send_to_node(node, self.source, check).await {
                        Ok(Reply::Step(verdict)) => of_builds.entry(release.build).or_insert(verdict).clone(),
                        // The member continues its trial, and keeps the verdict for the next attempt.
                        Ok(_) | Err(WriteError::Unknown) => continue,
                        Err(error) => Err(error.to_string()),
                    }
                }
            };
            verdicts.insert(node, verdict);
        }
        verdicts
    }
}

/// Carries out a [`Request::Freeze`], unless the snapshot of the shard would not restore its state. A
/// frozen shard could neither move nor accept the write that repairs it.
pub(crate) async fn freeze(at: &Addressee<'_>, to: GroupId, version: u32) -> Outcome {
    let &Addressee { router, ref replica, target: Target { shard, owner, .. } } = at;
    // Waiting for a leader would delay the shards that come from other groups.
    let leader: NodeId = replica.status().await.leader.ok_or(WriteError::NotLeader { leader: None })?;
    // The trial must see all acknowledged writes. A follower that lags leaves it to another member.
    let wait_max: Duration = if leader == replica.id() { router.config.request_timeout } else { WAIT_MAX };
    let current = timeout(router.runtime(), wait_max, replica.read(|_| ())).await;
    current.and_then(Result::ok).ok_or(WriteError::Stopped)?;
    // A large shard takes long, so the trial has no timeout.
    let trial = replica.inspect(move |shards| shards.trial_export(shard));
    if let Some(export) = trial.await.ok_or(WriteError::Stopped)? {
        let written = on_worker(router.runtime(), "export of a shard", move || export?.bytes().map(drop));
        if let Err(reason) = written.await.ok_or(WriteError::Stopped)? {
            timeout(router.runtime(), WAIT_MAX, replica.report_snapshot_error()).await;
            return Ok(Reply::Step(Err(format!("node {}: {reason}", router.groups.id()))));
        }
    }
    replica.write(GroupCommand::Step(shard, owner.generation, Step::Freeze { to, version })).await
}

impl Trials {
    /// Carries out a [`Request::Check`].
    pub(crate) async fn check(
        &self,
        router: &Router,
        source: Target,
        exporter: NodeId,
        checksum: u32,
    ) -> Outcome {
        let key: TrialKey = (source.shard, source.owner.generation, checksum);
        let trial: Arc<OnceCell<Verdict>> = {
            let mut trials = self.0.lock();
            trials.retain(|(shard, generation, _), _| *shard != key.0 || *generation >= key.1);
            trials.entry(key).or_default().clone()
        };
        let run = move || async move {
            match download(router, exporter, source, export).await {
                Ok(copy) if copy.checksum == checksum => Ok(try_restore(router, copy.bytes).await),
                Ok(_) => Err(format!("node {exporter} has sent another copy")),
                Err(reason) => Err(reason),
            }
        };
        let verdict: Result<&Verdict, String> = trial.get_or_try_init(run).await;
        Ok(Reply::Step(verdict.map_err(|reason| WriteError::Rejected { reason })?.clone()))
    }
}

async fn try_restore(router: &Router, bytes: Bytes) -> Verdict {
    let application = router.application;
    let trial = move || guarded(|| application.try_restore(&bytes).map(drop));
    on_worker(router.runtime(), "check of a shard", trial).await.ok_or("the node has stopped")?
}

pub(crate) async fn serve_export(at: &Addressee<'_>, offset: u64, bytes_max: u64) -> Outcome {
    let &Addressee { router, ref replica, target: source } = at;
    let export = replica.wait_for(move |shards| shards.export(source.shard, source.owner.generation));
    // This replica may not have applied the freeze yet. If it lags, another member sends the shard.
    let wait_max: Duration = if offset == 0 { WAIT_MAX } else { router.config.request_timeout };
    let export = timeout(router.runtime(), wait_max, export).await;
    let export = export.unwrap_or(Err(ReadError::TimedOut)).map_err(write_error)?;
    part_of(at, export, offset, bytes_max).await
}
