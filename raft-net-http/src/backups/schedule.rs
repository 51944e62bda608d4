//! Decides when a node saves a backup.
//!
//! The wall clock is divided into intervals. The members with state take turns during the first half of each
//! interval, in the order of their ids. A node saves a backup if the destination has none of this interval.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::{Duration, Instant, SystemTime},
};

use raft_actor::{
    config::Config,
    membership::Membership,
    node::AnyNode,
    types::{ClusterId, LogIndex, NodeId},
};

use super::{
    LOG_TARGET,
    attempt::{Attempt, with_header},
    lineage::has_incarnations,
    location::Location,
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
}

impl Schedule {
    pub(crate) fn of(config: &Config) -> Option<Schedule> {
        Some(Schedule {
            location: Location::parse(config.backup_to.as_deref()?),
            interval: Duration::from_secs(config.backup_interval.as_secs().max(1)),
            keep: config.backup_keep.max(1),
        })
    }

    /// Starts the thread, which ends with the node. Nothing waits for it, so it can't delay a shutdown. Only
    /// the first call with this `progress` has an effect.
    pub(crate) fn start(&self, nodes: Option<Nodes>, cluster: ClusterId, progress: &Arc<Progress>) {
        progress.started.call_once(|| {
            let (schedule, shared) = (self.clone(), progress.clone());
            let run = move || {
                if let Err(error) = schedule.run(nodes, cluster, &shared) {
                    give_up(&shared, &error);
                }
            };
            if let Err(error) = thread::Builder::new().name("raft-schedule".to_owned()).spawn(run) {
                give_up(progress, &error);
            }
        });
    }

    fn run(&self, nodes: Option<Nodes>, cluster: ClusterId, progress: &Progress) -> io::Result<()> {
        let location: &Location = self.location.as_ref().map_err(|problem| io::Error::other(*problem))?;
        let nodes = nodes.ok_or_else(|| io::Error::other("the server runs neither a `Node` nor `Groups`"))?;
        let source = Source::new(nodes, cluster)?;
        let (mut done, mut unverified): (Option<u64>, Option<Name>) = (None, None);
        let (mut retry_at, mut backoff) = (Instant::now(), RETRY_MIN);
        while source.runs_after(TICK_MAX.min(self.interval / 20)) {
            let now: Duration = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            let interval: u64 = now.as_secs() / self.interval.as_secs();
            let is_open: bool = done != Some(interval) && retry_at <= Instant::now();
            let Some(node) = is_open.then(|| source.node()).flatten() else { continue };
            let members: Membership = source.runtime.block_on(node.membership());
            match self.has_turn(&members, node.id(), now) {
                // A node that has missed the last interval does not wait for its turn.
                Some(false) if !progress.is_expected() => continue,
                Some(_) => progress.expect_within(GRACE.min(self.interval)),
                None => {
                    progress.settle(None);
                    continue;
                }
            }
            // A new cluster has nothing to save yet.
            if is_unrecorded(&source, &*node, &members) {
                continue;
            }
            let turns = || source.runtime.block_on(node.meters()).map(|meters| meters.planned_transfers);
            let turns_before = turns();
            let attempt = || self.attempt(location, &source, &*node, now, &mut unverified);
            // The S3 client panics on some invalid variables.
            let result = catch_unwind(AssertUnwindSafe(attempt));
            match result.unwrap_or_else(|_| Err(io::Error::other("the attempt has panicked"))) {
                Ok(name) => {
                    progress.settle(Some(name.seconds));
                    (done, backoff) = (Some(interval), RETRY_MIN);
                }
                Err(_) if node.has_stopped() => {}
                Err(error) => {
                    if turns() > turns_before {
                        // Each further attempt would cost two more elections.
                        backoff = RETRY_MAX.min(self.interval);
                    }
                    let to: String = location.to_string();
                    tracing::warn!(target: LOG_TARGET, to, %error, ?backoff, "cannot save a backup");
                    progress.fail(format!("the last attempt to save it to {to} has failed ({error})"));
                    retry_at = Instant::now() + backoff;
                    backoff = (backoff * 2).min(RETRY_MAX).min(self.interval);
                }
            }
        }
        Ok(())
    }

    /// Returns whether the turn of `node` has come in this interval, or `None` if it saves no backups.
    fn has_turn(&self, members: &Membership, node: NodeId, now: Duration) -> Option<bool> {
        let with_state = Vec::from_iter(members.nodes().filter(|member| !members.is_witness(*member)));
        let rank = with_state.iter().position(|member| *member == node)? as u128;
        let interval: u128 = self.interval.as_millis();
        Some(now.as_millis() % interval >= interval * rank / (2 * with_state.len() as u128))
    }

    /// Returns the backup of the current interval, and saves it first if there is none.
    fn attempt(
        &self,
        location: &Location,
        source: &Source,
        node: &dyn AnyNode,
        now: Duration,
        unverified: &mut Option<Name>,
    ) -> io::Result<Name> {
        let destination = location.open(&format!("cluster{}-node{}", source.cluster.0, node.id().0))?;
        let mut attempt = Attempt {
            destination: &*destination,
            to: &location.to_string(),
            cluster: source.cluster,
            now: now.as_secs(),
            interval_seconds: self.interval.as_secs(),
            keep: self.keep,
            unverified,
            report: &|action| node.publish_self_repair(action),
        };
        if let Some(name) = attempt.current(&source.runtime.block_on(node.membership()))? {
            return Ok(name);
        }
        // A copy of a large state pauses this node, or moves the leadership.
        let probe =
            Name { cluster: source.cluster, seconds: now.as_secs(), index: LogIndex(0), node: node.id() };
        destination.check_writable(&probe.to_string())?;
        let (header, pieces) = with_header(source.take(node)?)?;
        if is_unrecorded(source, node, &header.snapshot.membership) {
            return Err(io::Error::other("the new cluster has not recorded its data directories yet"));
        }
        let stopped = || Err(io::Error::other("the node has stopped"));
        attempt.save(&header, &mut pieces.map(|piece| if node.has_stopped() { stopped() } else { piece }))
    }
}

/// Whether the incarnations are still missing, without which a cluster can't recognize its backup.
fn is_unrecorded(source: &Source, node: &dyn AnyNode, members: &Membership) -> bool {
    !has_incarnations(members) && source.runtime.block_on(node.status()).incarnation != 0
}

fn give_up(progress: &Progress, error: &io::Error) {
    tracing::error!(target: LOG_TARGET, %error, "this node saves no scheduled backups");
    progress.expect_within(Duration::ZERO);
    progress.fail(error.to_string());
}

#[cfg(test)]
mod tests {
    use super::*;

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
