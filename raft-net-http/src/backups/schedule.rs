//! Decides when a node saves a backup.
//!
//! The wall clock is divided into intervals. The members with state take turns during the first half of each
//! interval, in the order of their ids. A node saves a backup if the destination has none of this interval.

use std::{
    hash::{BuildHasher, RandomState},
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant, SystemTime},
};

use raft_actor::{
    config::Config,
    internal::Backoff,
    membership::Membership,
    node::AnyNode,
    transport::Transport,
    types::{ClusterId, LogIndex, NodeId},
};
use raft_actor_protocol::printable;

use super::{
    LOG_TARGET,
    archive::{Archiver, archived_lineage, delete_expired, state::Wanted},
    attempt::{Attempt, Memory, with_header},
    directory::share_disk,
    lineage::has_incarnations,
    location::{Location, unless_foreign},
    name::Name,
    progress::Progress,
    source::Source,
};
use crate::nodes::Nodes;

/// A backup is overdue this long after the first attempt, or after one interval if that is shorter.
const GRACE: Duration = Duration::from_secs(3600);

/// The limits of the backoff. Each attempt can copy the whole state.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// How often the thread reads the wall clock, at least.
const TICK_MAX: Duration = Duration::from_secs(1);

/// The settings of the scheduled backups.
#[derive(Clone)]
pub(crate) struct Schedule {
    location: Result<Location, &'static str>,
    interval: Duration,
    keep: u64,
    /// Set with `log_archive`.
    archive_interval: Option<Duration>,
}

impl Schedule {
    pub(crate) fn of(config: &Config) -> Option<Schedule> {
        Some(Schedule {
            location: Location::parse(config.backup_to.as_deref().filter(|_| !config.drill)?),
            interval: Duration::from_secs(config.backup_interval.as_secs().max(1)),
            keep: config.backup_keep.max(1),
            archive_interval: config
                .archives_log()
                .then(|| config.archive_interval.max(Duration::from_secs(1))),
        })
    }

    /// Starts the thread, which ends with the node. Nothing waits for it, so it can't delay a shutdown. Only
    /// the first call with this `progress` has an effect.
    pub(crate) fn start(
        &self,
        nodes: Option<Nodes>,
        cluster: ClusterId,
        data: Option<PathBuf>,
        peers: Option<Arc<dyn Transport>>,
        progress: &Arc<Progress>,
    ) {
        progress.started.call_once(|| {
            let (schedule, shared) = (self.clone(), progress.clone());
            let run = move || {
                if let Err(error) = schedule.run(nodes, cluster, data.as_deref(), peers, &shared) {
                    give_up(&shared, &error);
                }
            };
            if let Err(error) = thread::Builder::new().name("raft-schedule".to_owned()).spawn(run) {
                give_up(progress, &error);
            }
        });
    }

    fn run(
        &self,
        nodes: Option<Nodes>,
        cluster: ClusterId,
        data: Option<&Path>,
        peers: Option<Arc<dyn Transport>>,
        progress: &Progress,
    ) -> io::Result<()> {
        let location: &Location = self.location.as_ref().map_err(|problem| io::Error::other(*problem))?;
        let nodes = nodes.ok_or_else(|| io::Error::other("the server runs neither a `Node` nor `Groups`"))?;
        let source = Source::new(nodes, cluster, peers)?;
        self.start_archive(location, &source, progress)?;
        let (mut done, mut memory, pause_max) = (None, Memory::default(), RETRY_MAX.min(self.interval));
        let (mut retry_at, mut backoff) = (Instant::now(), Backoff::new(RETRY_MIN, pause_max));
        // Each retry of the retention reads the whole backup again.
        let mut retention_backoff = Backoff::new(RETRY_MIN, self.interval);
        while source.runs_after(TICK_MAX.min(self.interval / 20)) {
            let is_remote = || local_notice(location, data).is_none();
            if progress.local_notice().is_some() && progress.watch(GRACE.min(self.interval), is_remote) {
                // A share now hides the backups.
                progress.set_local_notice(None);
                done = None;
            }
            let now: Duration = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            let interval: u64 = now.as_secs() / self.interval.as_secs();
            let wanted: Option<Wanted> = progress.archive.wanted();
            let is_open: bool = (done != Some(interval) || wanted.is_some()) && retry_at <= Instant::now();
            let Some(node) = is_open.then(|| source.node()).flatten() else { continue };
            let members: Membership = source.runtime.block_on(node.membership());
            match self.has_turn(&members, node.id(), now) {
                // A node that has missed the last interval does not wait for its turn.
                Some(false) if !progress.is_expected() && wanted.is_none() => continue,
                Some(_) => progress.expect_within(GRACE.min(self.interval)),
                None => {
                    progress.settle(None, None);
                    continue;
                }
            }
            // A new cluster has nothing to save yet.
            if is_unrecorded(&source, &*node, &members) {
                continue;
            }
            let turns = || source.runtime.block_on(node.meters()).map(|meters| meters.planned_transfers);
            let turns_before = turns();
            let attempt = || {
                progress.set_local_notice(local_notice(location, data));
                self.attempt(location, &source, &*node, (now, wanted), &mut memory)
            };
            // The S3 client panics on some invalid variables.
            let result = catch_unwind(AssertUnwindSafe(attempt));
            progress.archive.attempt_ended(wanted, matches!(result, Ok(Ok(_))));
            let random: u64 = RandomState::new().hash_one(());
            let mut pause: Duration = backoff.next(random);
            match result.unwrap_or_else(|_| Err(io::Error::other("the attempt has panicked"))) {
                Ok((name, Ok(()))) => {
                    progress.settle(Some(name.seconds), None);
                    backoff.reset();
                    retention_backoff.reset();
                    (done, pause) = (Some(interval), Duration::ZERO);
                }
                Ok((name, Err(error))) => {
                    progress.settle(Some(name.seconds), Some(error.to_string()));
                    backoff.reset();
                    let next = Duration::from_secs((interval + 1) * self.interval.as_secs());
                    let left = next.saturating_sub(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
                    pause = retention_backoff.next(random).min(left);
                }
                Err(_) if node.has_stopped() => {}
                Err(error) => {
                    if turns() > turns_before {
                        // Each further attempt would cost two more elections.
                        pause = pause_max;
                    }
                    let to: String = location.to_string();
                    tracing::warn!(target: LOG_TARGET, to, %error, backoff = ?pause, "cannot save a backup");
                    let cause = format!("the last attempt to save it to {to} has failed ({error})");
                    progress.fail(cause, done != Some(interval));
                }
            }
            retry_at = Instant::now() + pause;
        }
        Ok(())
    }

    fn start_archive(&self, location: &Location, source: &Source, progress: &Progress) -> io::Result<()> {
        let node = source.node().filter(|node| node.holds_log_for_archive());
        let Some((interval, node)) = self.archive_interval.zip(node) else { return Ok(()) };
        let (cluster, location, shared) = (source.cluster, location.clone(), progress.archive.clone());
        Archiver { node, cluster, location, shared }.start(interval, GRACE.min(self.interval))
    }

    /// Returns whether the turn of `node` has come in this interval, or `None` if it saves no backups.
    fn has_turn(&self, members: &Membership, node: NodeId, now: Duration) -> Option<bool> {
        let with_state = Vec::from_iter(members.nodes().filter(|member| !members.is_witness(*member)));
        let rank = with_state.iter().position(|member| *member == node)? as u128;
        let interval: u128 = self.interval.as_millis();
        Some(now.as_millis() % interval >= interval * rank / (2 * with_state.len() as u128))
    }

    /// Only the backup of the next interval lets old files expire, so a further one in this interval must
    /// leave room for it.
    fn room_for_next(&self, location: &Location, cluster: ClusterId, now: Duration) -> io::Result<u64> {
        let (destination, length) = (location.open("")?, self.interval.as_secs());
        let names = destination.list()?.into_iter().filter_map(|file| Name::parse(&file));
        let current =
            names.filter(|it| it.cluster == cluster && it.seconds / length == now.as_secs() / length);
        current.max().map_or(Ok(0), |name| Ok(2 * destination.metadata(&name.to_string())?.0))
    }

    /// Returns the backup of the current interval, and saves it first if there is none. Then deletes old
    /// ones, and also returns the result of that. Unless this node has written that backup, it deletes only
    /// its own, for which it may be the only one with the permission.
    fn attempt(
        &self,
        location: &Location,
        source: &Source,
        node: &dyn AnyNode,
        (now, wanted): (Duration, Option<Wanted>),
        memory: &mut Memory,
    ) -> io::Result<(Name, io::Result<()>)> {
        let own: String = format!("cluster{}-node{}", source.cluster.0, node.id().0);
        let room = wanted.map(|_| self.room_for_next(location, source.cluster, now)).transpose()?;
        let (destination, to) = (location.open_leaving(&own, room.unwrap_or(0))?, location.to_string());
        let mut attempt = Attempt {
            destination: &*destination,
            to: &to,
            wanted,
            archived: None,
            cluster: source.cluster,
            now: now.as_secs(),
            interval_seconds: self.interval.as_secs(),
            keep: self.keep,
            memory,
            report: &|action| node.publish_self_repair(action),
        };
        let members = || source.runtime.block_on(node.membership());
        let name: Name = attempt.current(&members())?.map_or_else(|| save(&mut attempt, source, node), Ok)?;
        // This also runs without `log_archive`, so that the files of an earlier archive expire.
        let archive = location.open_archive(&own, 0)?;
        // Backups expire even if the archive is unreadable, but its own files then stay.
        let linked: io::Result<()> =
            archived_lineage(&*archive, source.cluster, &members()).map(|it| attempt.archived = Some(it));
        let writer: Option<NodeId> = (name.node != node.id()).then(|| node.id());
        let others = &mut attempt.memory.others;
        let ask = |peers| source.runtime.block_on(async { others.ask(&node.status().await, peers).await });
        let may_delete: bool = source.peers.as_deref().is_none_or(ask);
        let deleted: io::Result<()> =
            if may_delete { attempt.delete_old(&members(), writer) } else { Ok(()) };
        let members: Membership = members();
        let oldest = || attempt.oldest_index(&members);
        let expired =
            linked.and_then(|()| delete_expired(&*archive, (source.cluster, node.id(), &members), oldest));
        Ok((name, deleted.and(unless_foreign(expired, self.archive_interval.is_some()))))
    }
}

/// Describes a destination that is lost with this machine. That is no alarm, because another program may copy
/// the files away.
fn local_notice(location: &Location, data: Option<&Path>) -> Option<String> {
    let Location::Directory(path) = location else { return None };
    let disks = [(data, "the same file system as the data"), (Some(Path::new("/")), "the root file system")];
    let (_, disk) = disks.iter().find(|(other, _)| other.is_some_and(|other| share_disk(path, other)))?;
    Some(format!(
        "The backups in {} are on {disk}, so they are lost with this machine. If that should be a share, \
         mount it. Otherwise, copy the files to another machine.",
        printable(&location.to_string())
    ))
}

fn save(attempt: &mut Attempt<'_>, source: &Source, node: &dyn AnyNode) -> io::Result<Name> {
    // A copy of a large state pauses this node, or moves the leadership.
    let probe = Name { cluster: source.cluster, seconds: attempt.now, index: LogIndex(0), node: node.id() };
    attempt.destination.check_writable(&probe.to_string())?;
    let (header, pieces) = with_header(source.take(node)?)?;
    if is_unrecorded(source, node, &header.snapshot.membership) {
        return Err(io::Error::other("the new cluster has not recorded its data directories yet"));
    }
    let stopped = || Err(io::Error::other("the node has stopped"));
    attempt.save(&header, &mut pieces.map(|piece| if node.has_stopped() { stopped() } else { piece }))
}

/// Whether the incarnations are still missing, without which a cluster can't recognize its backup.
fn is_unrecorded(source: &Source, node: &dyn AnyNode, members: &Membership) -> bool {
    !has_incarnations(members) && source.runtime.block_on(node.status()).incarnation != 0
}

fn give_up(progress: &Progress, error: &io::Error) {
    tracing::error!(target: LOG_TARGET, %error, "this node saves no scheduled backups");
    progress.expect_within(Duration::ZERO);
    progress.fail(error.to_string(), true);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_mount_point_is_local_although_the_data_has_a_volume() {
        let notice =
            local_notice(&Location::Directory("/no such share/orders".into()), Some(Path::new("/dev")));
        assert!(notice.unwrap().contains("are on the root file system"));
    }

    #[test]
    fn the_members_with_state_take_turns_in_the_first_half_of_an_interval() {
        let mut config = Config::default();
        config.backup_to = Some("backups".to_owned());
        let schedule = Schedule::of(&config).unwrap();
        let members = Membership::new((1..=3).map(|node| (NodeId(node), format!("a:{node}")))).unwrap();
        let members = members.with_witness(NodeId(2)).unwrap().with_learner(NodeId(4), "a:4".to_owned());
        let first_hour = |node| {
            let has_turn =
                |hour: u64| schedule.has_turn(&members, NodeId(node), Duration::from_hours(hour + 48));
            (0..24).find(|hour| has_turn(*hour) == Some(true))
        };
        assert_eq!([1, 2, 3, 4, 5].map(first_hour), [Some(0), None, Some(4), Some(8), None]);
    }
}
