//! Takes backups during the faults, and restores one of them onto another layout.

use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};

use futures_util::future::{join, join3};
use tempfile::NamedTempFile;

use super::{
    clients::Sent,
    cluster::{Cluster, World},
    host::Host,
    releases::ShardedWorkload,
    server::{Settings, Write},
};
use crate::simulation::{BACKUPS_WORK, Chance, coverage, engine::Setup, faults::Fault};
use raft_actor::{
    ShardId,
    error::SessionError,
    runtime::SharedRuntime,
    sessions::{SessionCommand, SessionId, SessionOutput},
};

/// For how long clients use the restored cluster.
const RESTORED_USE: Duration = Duration::from_secs(1);

pub(super) struct Backup {
    file: Vec<u8>,
    /// The number of entries of each shard when the backup began, and when it ended.
    began: Vec<usize>,
    ended: Vec<usize>,
}

impl<W: ShardedWorkload> Cluster<'_, W> {
    /// Takes backups until the cluster is ending. Returns a random one of those that were completed.
    pub(super) async fn take_backups(&self, mut chance: Chance) -> Option<Backup> {
        let mut completed: Vec<Backup> = Vec::new();
        loop {
            self.sleep(chance.millis(0, 4000)).await;
            if self.is_ending.get() {
                return completed.into_iter().max_by_key(|_| chance.number());
            }
            if let Ok(backup) = self.take_backup(chance.millis(0, 100)).await {
                self.world.monitor.note(coverage::BACKUPS);
                completed.push(backup);
            }
        }
    }

    pub(super) async fn take_backup(&self, pause: Duration) -> Result<Backup, String> {
        let began: Vec<usize> = self.world.histories.lengths();
        let machine: Arc<Host<W>> = self.any_machine()?;
        let runtime: SharedRuntime = self.runtime.clone();
        // The pauses of one backup do not grow with the number of shards.
        let pause: Duration = pause * 8 / self.settings.shards.max(8);
        let call = machine.call(|_, server| async move { server.backup(runtime, pause).await });
        let file = self.answered("a backup", call).await.ok_or("the node has crashed")?;
        Ok(Backup {
            file: file.map_err(|error| error.to_string())?,
            began,
            ended: self.world.histories.lengths(),
        })
    }

    /// Crashes nodes while they restore the backup.
    async fn disturb_restore(&self, chance: &mut Chance) {
        for _ in 0..chance.below(5) {
            self.sleep(chance.millis(0, 600)).await;
            let (target, torn, down): (u64, u64, Duration) =
                (chance.number(), chance.number(), chance.millis(0, 300));
            let again_after: Option<Duration> = chance.once_in(2).then(|| chance.millis(0, 30));
            self.inject(match chance.once_in(4) {
                true => Fault::CrashMany { count: u64::MAX, torn, down },
                false => Fault::Crash { target, torn, down, again_after },
            })
            .await;
        }
    }

    /// Repeats the last write of each session that the backup contains. It must return the same output.
    async fn retry_old_writes(&self, sent: &Sent) {
        let restored = sent.iter().filter(|((shard, ..), tag)| self.world.histories.contains(*shard, **tag));
        let last: BTreeMap<(ShardId, SessionId), (u64, u64)> =
            restored.map(|(&(shard, session, sequence), &tag)| ((shard, session), (sequence, tag))).collect();
        for ((shard, session), (sequence, tag)) in last {
            let command = (tag, Some(self.world.histories.command(tag)));
            let write: Write<W> =
                SessionCommand::InSession { session, sequence, lowest_awaited: sequence, command };
            let attempt =
                async || self.any_machine()?.write(shard, write.clone()).await.map_err(|it| it.to_string());
            match self.repeat("a retry after the restore", attempt).await {
                SessionOutput::Output(Ok(output)) => {
                    self.world.histories.report(self.world.histories.acknowledged(shard, tag, &output));
                }
                SessionOutput::Refused(SessionError::AnswerGone) => {}
                other => {
                    let what: String =
                        format!("after the restore, shard {shard} answers {write:?} with {other:?}");
                    return self.fail(BACKUPS_WORK, what).await;
                }
            }
            self.world.monitor.note(coverage::OLD_RETRIES);
        }
    }
}

/// Starts a new cluster with the current release from a backup, and checks it. `sent` and `queries` come from
/// the clients of the old cluster.
pub(super) async fn restore<'a, W: ShardedWorkload>(
    world: &'a World<'a, W>,
    old: Settings,
    backup: Backup,
    sent: &Sent,
    queries: &[W::Query],
) {
    let mut chance: Chance = Chance::stream(world.seed, "restore", 0);
    let file: NamedTempFile =
        NamedTempFile::new().expect("the temporary directory accepts a file for the backup");
    fs::write(&file, &backup.file).expect("the temporary directory has room for the backup");
    let (nodes, groups): (u64, u32) = (1 + chance.below(4), 1 + chance.below(4) as u32);
    let setup = Setup { nodes, is_upgraded: true, ..old.setup };
    let settings: Settings = Settings { setup, groups, restore: Some(file.path().to_owned()), ..old };
    world.histories.expect_restore(&backup.began, &backup.ended);

    let cluster = Cluster::start(world, settings).await;
    join(cluster.disturb_restore(&mut chance), cluster.mark_shards()).await;
    cluster.retry_old_writes(sent).await;
    let end = async {
        cluster.sleep(RESTORED_USE).await;
        cluster.is_ending.set(true);
    };
    join3(cluster.run_clients("client after the restore"), cluster.move_shards(chance), end).await;
    cluster.converge(queries).await;
    world.monitor.note(coverage::RESTORES);
}
