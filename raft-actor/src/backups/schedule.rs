//! Decides when a node saves a backup.
//!
//! The wall clock is divided into intervals. The members with state take turns during the first half of each
//! interval, in the order of their ids. A node saves a backup if the destination has none of this interval.

use std::{io, sync::Arc, time::Duration};

use super::{
    Backups,
    archive::state::Wanted,
    attempt::{Attempt, Memory},
    destination::Files,
    lineage::is_unrecorded,
    name::Name,
    source,
};
use crate::{
    environment::{
        runtime::{Backoff, sleep, until},
        transport::Transport,
    },
    host::Host,
    model::{
        config::Config,
        membership::Membership,
        status::Status,
        types::{ClusterId, LogIndex, NodeId, Time},
    },
    node::{AnyNode, archive::BackupNode},
};

/// A backup is overdue this long after the first attempt, or after one interval if that is shorter.
const GRACE: Duration = Duration::from_secs(3600);

/// The limits of the backoff. Each attempt can copy the whole state.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// How often the task reads the wall clock, at least.
const TICK_MAX: Duration = Duration::from_secs(1);

/// The settings of the scheduled backups.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    pub(super) interval: Duration,
    keep: u64,
    /// Set with `log_archive`.
    pub(super) archive_interval: Option<Duration>,
}

impl Schedule {
    /// Returns `None` unless the node saves backups.
    pub fn of(config: &Config) -> Option<Schedule> {
        (config.backup_to.is_some() && !config.drill).then(|| Schedule {
            interval: Duration::from_secs(config.backup_interval.as_secs().max(1)),
            keep: config.backup_keep.max(1),
            archive_interval: config
                .archives_log()
                .then(|| config.archive_interval.max(Duration::from_secs(1))),
        })
    }

    pub(super) fn grace(&self) -> Duration {
        GRACE.min(self.interval)
    }

    /// Returns whether the turn of `node` has come in this interval, or `None` if it saves no backups.
    fn has_turn(&self, members: &Membership, node: NodeId, now: Duration) -> Option<bool> {
        let with_state = Vec::from_iter(members.nodes().filter(|member| !members.is_witness(*member)));
        let rank = with_state.iter().position(|member| *member == node)? as u128;
        let interval: u128 = self.interval.as_millis();
        Some(now.as_millis() % interval >= interval * rank / (2 * with_state.len() as u128))
    }
}

/// The task that saves the backups of a node. Nothing waits for it, so it can't delay a shutdown.
pub(super) struct Scheduler {
    pub(super) schedule: Schedule,
    pub(super) host: Host,
    pub(super) cluster: ClusterId,
    pub(super) files: Files,
    /// Reaches the admin routes of the other members, if the program has them.
    pub(super) peers: Option<Arc<dyn Transport>>,
    pub(super) backups: Backups,
}

/// What decides about the next attempt.
struct Pace {
    /// The last interval that has its backup.
    done: Option<u64>,
    retry_at: Time,
    backoff: Backoff,
    /// Each retry of the retention reads the whole backup again.
    retention_backoff: Backoff,
}

impl Scheduler {
    pub(super) async fn run(self) {
        until(source::stopped(&self.host), self.repeat()).await;
    }

    async fn repeat(&self) {
        let (Backups { runtime, progress, archiver }, schedule) = (&self.backups, &self.schedule);
        let backoff = Backoff::new(RETRY_MIN, RETRY_MAX.min(schedule.interval));
        let retention_backoff = Backoff::new(RETRY_MIN, schedule.interval);
        let mut pace = Pace { done: None, retry_at: Time(0), backoff, retention_backoff };
        let (mut memory, mut awaits_switch) = (Memory::default(), true);
        loop {
            sleep(&**runtime, TICK_MAX.min(schedule.interval / 20)).await;
            let overdue: Time = runtime.now().after(schedule.grace());
            if progress.local_notice().is_some()
                && progress.watch(overdue, self.files.destination.local_notice()).await.is_none()
            {
                // A share now hides the backups.
                progress.set_local_notice(None);
                pace.done = None;
            }
            awaits_switch = awaits_switch && self.follow_switch().await;
            let now: Duration = runtime.unix_time();
            let wanted: Option<Wanted> = archiver.as_ref().and_then(|it| it.state().wanted(runtime.now()));
            let is_due: bool = pace.done != Some(now.as_secs() / schedule.interval.as_secs());
            let is_open: bool = (is_due || wanted.is_some()) && pace.retry_at <= runtime.now();
            let Some(node) = is_open.then(|| source::main_node(&self.host)).flatten() else { continue };
            let members: Membership = node.0.membership().await;
            match schedule.has_turn(&members, node.0.id(), now) {
                // A node that has missed the last interval does not wait for its turn.
                Some(false) if !progress.is_expected() && wanted.is_none() => continue,
                Some(_) => progress.expect_by(overdue),
                None => {
                    progress.settle(None, None);
                    continue;
                }
            }
            // A new cluster has nothing to save yet.
            if !is_unrecorded(&node.0.status().await, &members) {
                self.take_turn(&node, (now.as_secs(), wanted), &mut pace, &mut memory).await;
            }
        }
    }

    /// Asks for a backup once a store has applied its switch. Returns whether that is still to come.
    async fn follow_switch(&self) -> bool {
        let Some((archiver, node)) = self.backups.archiver.as_ref().zip(source::main_node(&self.host)) else {
            return false;
        };
        let status: Status = node.0.status().await;
        match status.switch {
            Some(switch) if switch <= status.applied_index => {
                archiver.state().ask_for_backup_after(switch, self.backups.runtime.now());
                false
            }
            switch => switch.is_some() || status.logs_commands,
        }
    }

    async fn take_turn(
        &self,
        node: &BackupNode,
        (now, wanted): (u64, Option<Wanted>),
        pace: &mut Pace,
        memory: &mut Memory,
    ) {
        let (Backups { runtime, progress, archiver }, length) =
            (&self.backups, self.schedule.interval.as_secs());
        let turns_before: Option<u64> = node.0.meters().await.map(|it| it.planned_transfers);
        progress.set_local_notice(self.files.destination.local_notice().await);
        let result = self.attempt(node, (now, wanted), memory).await;
        archiver.iter().for_each(|it| it.state().attempt_ended(wanted, result.is_ok(), runtime.now()));
        let (interval, random) = (now / length, runtime.random());
        let mut pause: Duration = pace.backoff.next(random);
        match result {
            Ok((name, Ok(()))) => {
                progress.settle(Some(name.seconds), None);
                pace.backoff.reset();
                pace.retention_backoff.reset();
                (pace.done, pause) = (Some(interval), Duration::ZERO);
            }
            Ok((name, Err(error))) => {
                progress.settle(Some(name.seconds), Some(error.to_string()));
                pace.backoff.reset();
                let left = Duration::from_secs((interval + 1) * length).saturating_sub(runtime.unix_time());
                pause = pace.retention_backoff.next(random).min(left);
            }
            Err(_) if node.0.has_stopped() => {}
            Err(error) => {
                if node.0.meters().await.map(|it| it.planned_transfers) > turns_before {
                    // Each further attempt would cost two more elections.
                    pause = RETRY_MAX.min(self.schedule.interval);
                }
                let to: String = self.files.destination.to_string();
                tracing::warn!(to, %error, backoff = ?pause, "cannot save a backup");
                let cause = format!("the last attempt to save it to {to} has failed ({error})");
                progress.fail(cause, pace.done != Some(interval));
            }
        }
        pace.retry_at = runtime.now().after(pause);
    }

    /// Returns the backup of the current interval, and saves it first if there is none. Then deletes old
    /// ones, and also returns the result of that. Unless this node has written that backup, it deletes only
    /// its own, for which it may be the only one with the permission.
    async fn attempt(
        &self,
        node: &BackupNode,
        (now, wanted): (u64, Option<Wanted>),
        memory: &mut Memory,
    ) -> io::Result<(Name, io::Result<()>)> {
        let mut attempt = Attempt {
            files: &self.files,
            wanted,
            has_archive: self.schedule.archive_interval.is_some(),
            cluster: self.cluster,
            now,
            interval_seconds: self.schedule.interval.as_secs(),
            keep: self.schedule.keep,
            memory,
            report: &|action| node.0.publish_self_repair(action),
        };
        let name: Name = match attempt.current(&node.0.membership().await).await? {
            Some(name) => name,
            None => self.save(&mut attempt, node).await?,
        };
        let own: Status = node.0.status().await;
        if let Some(peers) = &self.peers
            && !attempt.memory.others.ask(&own, &**peers, &*self.backups.runtime).await
        {
            return Ok((name, Ok(())));
        }
        let writer: Option<NodeId> = (name.node != own.id).then_some(own.id);
        Ok((name, attempt.delete_old((own.id, &own.membership), writer).await))
    }

    async fn save(&self, attempt: &mut Attempt<'_>, node: &BackupNode) -> io::Result<Name> {
        // A copy of a large state pauses this node, or moves the leadership.
        let probe =
            Name { cluster: self.cluster, seconds: attempt.now, index: LogIndex(0), node: node.0.id() };
        let room: u64 = attempt.room_for_next().await?;
        self.files.destination.check_writable(&probe.to_string(), room).await?;
        let (header, content) = source::take(&self.host, node, self.cluster).await?;
        if is_unrecorded(&node.0.status().await, &header.snapshot.membership) {
            return Err(io::Error::other("the new cluster has not recorded its data directories yet"));
        }
        attempt.save(&header, content, room).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_with_state_take_turns_in_the_first_half_of_an_interval() {
        let config = Config { backup_to: Some("backups".to_owned()), ..Config::default() };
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
