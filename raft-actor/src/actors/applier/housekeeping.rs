//! Snapshots, backups and digests. Commands and reads wait while these serialize the state, so the applier
//! returns them to the consensus actor if the state is large, and gets them again in this node's turn.

use super::{Applier, Machine, Stop, digests};
use crate::{
    actors::messages::{IfLarge, Job, ToApplier, ToConsensus, ToSnapshotter},
    codec::budget::with_budget,
    core::Input,
    environment::runtime::actor::Context,
    model::{
        config::Config,
        entry::{SnapshotMeta, SnapshotView},
        error::SnapshotError,
        types::LogId,
    },
    state::state_machine::StateMachineError,
};

pub(super) type View = Result<(SnapshotMeta, SnapshotView), SnapshotError>;

/// Whether the last view and the last digest have exceeded the limit. An application can implement one of
/// them without a pause.
pub(super) struct Sizes {
    limit: u64,
    is_view_large: Option<bool>,
    is_digest_large: Option<bool>,
    /// The size of the state when it was last restored or serialized in full.
    known_bytes: u64,
}

impl Sizes {
    pub(super) fn new(config: &Config, known_bytes: u64) -> Sizes {
        let limit = if config.large_state_bytes == 0 { u64::MAX } else { config.large_state_bytes };
        Sizes { limit, is_view_large: None, is_digest_large: None, known_bytes }
    }

    pub(super) fn restored(&mut self, bytes: u64) {
        (self.is_view_large, self.is_digest_large, self.known_bytes) = (None, None, bytes);
    }
}

impl Applier {
    pub(super) async fn do_job(
        &mut self,
        job: Job,
        if_large: IfLarge,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        let deferred = match job {
            Job::Snapshot { with_state, is_optional } => {
                let take =
                    move |it: &mut Machine, id| Ok(it.begin_sync()?.and_then(|()| it.view(id, with_state)));
                match self.view(take, if_large, context).await? {
                    Some(view) => {
                        self.store(view, with_state, is_optional);
                        return Ok(());
                    }
                    None => job,
                }
            }
            Job::Backup(reply, in_use) => match self.view(Machine::backup, if_large, context).await? {
                Some(view) => {
                    let is_early = view.as_ref().is_ok_and(|(snapshot, _)| {
                        snapshot.last == LogId::ZERO || snapshot.membership.is_first_layout()
                    });
                    let view = view.map(|(snapshot, view)| -> (_, SnapshotView) {
                        (snapshot, Box::new(move |writer| view(writer).inspect(|()| drop(in_use))))
                    });
                    // The caller may have stopped waiting. That is not an error.
                    let _ = reply.send(if is_early { Err(SnapshotError::Busy) } else { view });
                    return Ok(());
                }
                None => Job::Backup(reply, in_use),
            },
            Job::Digest(replies, with_fields) => {
                let began = context.now();
                let begin = move |it: &mut Machine| {
                    Ok(digests::begin(&mut *it.state_machine, it.applied.0, with_fields))
                };
                match self.serialize(|sizes| &mut sizes.is_digest_large, if_large, context, begin).await? {
                    Some(digest) => {
                        digests::finish(digest, began, replies, self.consensus.clone(), context.runtime());
                        return Ok(());
                    }
                    None => Job::Digest(replies, with_fields),
                }
            }
        };
        self.consensus.send(ToConsensus::Deferred(deferred));
        Ok(())
    }

    async fn view(
        &mut self,
        take: impl Fn(&mut Machine, u64) -> Result<View, StateMachineError> + Copy + Send + 'static,
        if_large: IfLarge,
        context: &Context<ToApplier>,
    ) -> Result<Option<View>, Stop> {
        let id = context.runtime().random();
        let take = move |machine: &mut Machine| take(machine, id);
        self.serialize(|sizes| &mut sizes.is_view_large, if_large, context, take).await
    }

    /// Tries `work` within the limit, unless it has exceeded that before. Returns `None` if it must wait.
    async fn serialize<T: Send + 'static>(
        &mut self,
        is_large: fn(&mut Sizes) -> &mut Option<bool>,
        if_large: IfLarge,
        context: &Context<ToApplier>,
        work: impl Fn(&mut Machine) -> Result<T, StateMachineError> + Copy + Send + 'static,
    ) -> Result<Option<T>, Stop> {
        let within = |limit: u64| {
            move |machine: &mut Machine| with_budget(limit, machine.progress.shared(), || work(machine))
        };
        let (was_large, Sizes { limit, known_bytes, .. }) = (*is_large(&mut self.sizes), &self.sizes);
        // If the state is known to be large, a short trial shows whether this work serializes it.
        let limit = if was_large.is_none() && known_bytes > limit { limit / 16 } else { *limit };
        if was_large != Some(true) && if_large != IfLarge::HasTurn {
            let (result, spent) = self.on_worker(context, within(limit)).await?;
            if spent <= limit {
                return Ok(Some(result?));
            }
            *is_large(&mut self.sizes) = Some(true);
        }
        match if_large {
            IfLarge::Defer => return Ok(None),
            IfLarge::Pause => self.consensus.send(ToConsensus::Paused),
            IfLarge::HasTurn => {}
        }
        let (result, spent) = self.on_named_worker("housekeeping", context, within(u64::MAX)).await?;
        *is_large(&mut self.sizes) = Some(spent > self.sizes.limit);
        self.sizes.known_bytes = spent;
        self.consensus.send(ToConsensus::Resumed);
        Ok(Some(result?))
    }

    /// Passes the view to the snapshotter, which writes it to disk.
    fn store(&self, view: View, with_state: bool, is_optional: bool) {
        let Some((_, snapshotter)) = &self.snapshots else { return };
        match view {
            Ok((snapshot, view)) => {
                let database = self.machine.as_ref().and_then(|it| it.database.clone());
                snapshotter.send(ToSnapshotter::Write { snapshot, view, is_optional, database });
            }
            Err(SnapshotError::Failed { reason } | SnapshotError::Outdated { reason }) => {
                self.consensus.send(Input::SnapshotFailed { reason }.into())
            }
            Err(SnapshotError::NoSpace { reason }) => {
                self.consensus.send(ToConsensus::NoSpaceForSnapshot { received: None, reason });
            }
            Err(_) if with_state => {
                let reason = "a peer needs a snapshot, but `snapshot` returns `None`".to_owned();
                self.consensus.send(Input::SnapshotFailed { reason }.into());
            }
            Err(_) => self.consensus.send(Input::SnapshotNotTaken.into()),
        }
    }
}
