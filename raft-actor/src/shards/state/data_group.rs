//! The state machine of a data group. It passes each write to its shard, and applies the steps of moves.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    key_budget::KeyBudget,
    shard::{Shard, to_bytes},
};
use crate::{
    codec::{
        encoding::encode,
        guard::{discard, guarded},
    },
    model::{
        entry::SnapshotView,
        types::{ClusterTime, GroupId, LogIndex, ShardId},
    },
    node::{Impairment, ImpairmentWatch},
    shards::{
        Sharded, checksum,
        requests::{CopyInfo, Input, Output, Owner, Reply},
    },
    state::{
        exactly_once::single_entry::Applied,
        sessions::{SessionCommand, SessionOutput, SessionTable, Sessions},
        state_machine::{
            Allowance, Batch, BatchStateMachine, Digest, Encoding, FeedView, MachineInfo, Position, Records,
            StateMachineError, outbox_of, outside_command, result,
        },
    },
};

/// The version of the snapshot format.
const FORMAT: u8 = 1;

#[derive(Default)]
pub(in crate::shards) struct Shards<S> {
    /// Every shard that the group has or once had. Slots stay forever, so that the group recognizes late
    /// commands for old generations.
    slots: BTreeMap<ShardId, Slot<S>>,
    /// The next deadline of each shard that the group serves.
    deadlines: BTreeSet<(ClusterTime, ShardId)>,
    /// The shards that this replica can't restore, including frozen ones, with the reasons.
    unreadable: BTreeMap<ShardId, String>,
    /// The time of the last entry since the start or the last restore. Only copies for backups use it.
    time: ClusterTime,
    /// Reports `unreadable` to the node.
    pub(crate) impairment: ImpairmentWatch,
    pub(super) keys: Arc<KeyBudget>,
}

/// Returns the state of a data group before its first entry.
pub(crate) fn group_machine<S: Sharded>() -> impl BatchStateMachine {
    Shards::<S>::default()
}

struct Slot<S> {
    generation: u64,
    content: Content<S>,
}

enum Content<S> {
    Receiving(Vec<Bytes>),
    Serving(Box<Shard<S>>),
    /// The group serves the shard, but this replica can't restore it. Contains the reason.
    Unreadable(String),
    Frozen {
        to: GroupId,
        export: Arc<Export>,
    },
    Deleted {
        to: GroupId,
    },
}

/// The kind of a [`Content`], without its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    Receiving,
    Serving,
    Frozen { to: GroupId },
    Deleted { to: GroupId },
}

/// A command in the log of a data group.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) enum GroupCommand<W> {
    Write(ShardId, W),
    /// Creates the first generation of these shards.
    Create(Vec<ShardId>),
    /// A step for one generation of a shard.
    Step(ShardId, u64, Step),
}

/// A step of a move. The [module](crate::shards) describes them.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// `version` is the version of the application that the next group uses.
    Freeze {
        to: GroupId,
        version: u32,
    },
    Install {
        is_first: bool,
        part: Bytes,
    },
    Open {
        checksum: u32,
    },
    Delete,
    /// Opens a shard from a backup, and raises its index and its counters to `floor`.
    Restore {
        checksum: u32,
        floor: u64,
    },
    /// Does the same with the previous generation, which the group serves, because the backup is not newer.
    Keep {
        floor: u64,
    },
}

/// The snapshot of a frozen shard. It is written only when another group or a snapshot needs it.
pub(crate) struct Export {
    view: Mutex<Option<SnapshotView>>,
    written: OnceLock<Result<(Bytes, u32), String>>,
}

impl Export {
    fn new(view: SnapshotView) -> Arc<Export> {
        Arc::new(Export { view: Mutex::new(Some(view)), written: OnceLock::new() })
    }

    fn failed(reason: String) -> Arc<Export> {
        Export::new(Box::new(|_| Err(io::Error::other(reason))))
    }

    /// Reads the snapshot back after writing it, because the move deletes the state that it was taken from.
    fn of<S: Sharded>(shard: &mut Shard<S>, now: ClusterTime) -> Result<Arc<Export>, StateMachineError> {
        let view: SnapshotView = shard.snapshot_at(now)?;
        Ok(Export::new(Box::new(move |writer| {
            let bytes: Vec<u8> = guarded(|| Ok(to_bytes(view)?)).map_err(io::Error::other)?;
            guarded(|| Shard::<S>::check_snapshot(&bytes))
                .map_err(|reason| io::Error::other(format!("cannot read it back: {reason}")))?;
            writer.write_all(&bytes)
        })))
    }

    /// Returns the snapshot and its checksum. The first call blocks while it writes the snapshot.
    pub(crate) fn bytes(&self) -> Result<(Bytes, u32), String> {
        let write = || {
            let view = self.view.lock().take();
            let bytes = to_bytes(view.ok_or("the state machine has panicked while it wrote a snapshot")?);
            let bytes = bytes.map_err(|error| format!("cannot write the snapshot of a shard: {error}"))?;
            let checksum = checksum(&bytes);
            Ok((bytes.into(), checksum))
        };
        self.written.get_or_init(write).clone()
    }
}

/// What the router reads from [`Shards`], whose type it does not know.
pub(crate) trait AnyShards {
    /// Returns the generation and the stage of every shard that the group has or once had.
    fn stages(&self) -> BTreeMap<ShardId, (u64, Stage)>;

    /// Returns whether the group has opened this generation of a shard, or knows a later one.
    fn has_opened(&self, shard: ShardId, generation: u64) -> bool;

    /// Returns the export that a freeze would create, or `None` if the group does not serve the shard.
    fn trial_export(&mut self, shard: ShardId) -> Option<Result<Arc<Export>, String>>;

    /// Returns a copy of this generation of a shard or of a later one, or else the reply that explains why
    /// there is none.
    fn copy(&mut self, id: ShardId, generation: u64) -> Result<(CopyInfo, Arc<Export>), Reply>;

    /// Returns the index of a shard if the group serves the generation before this one. Deadlines since its
    /// arrival do not count, because they would make it look newer than a copy with more writes.
    fn previous_index(&self, shard: ShardId, generation: u64) -> Result<Option<LogIndex>, String>;

    /// Returns the parts that the group has stored of an arriving shard.
    fn received(&self, shard: ShardId, generation: u64) -> Vec<Bytes>;

    fn export(&self, shard: ShardId, generation: u64) -> Option<Arc<Export>>;

    /// `now` is the time of the group. Returns `None` if the answer exceeds the allowance.
    fn answer(
        &self,
        shard: ShardId,
        now: ClusterTime,
        query: Input,
        allowance: Option<Allowance>,
    ) -> Option<Reply>;

    /// Returns the index and the feed of a shard, or else the reply that explains why the group has none.
    fn changes(&self, shard: ShardId) -> Result<(LogIndex, Option<FeedView<'_>>), Reply>;

    /// Returns an outbox of each shard that the group serves.
    fn outboxes(&self, name: Option<&'static str>) -> Vec<(Option<ShardId>, Option<FeedView<'_>>)>;

    fn sessions(&self, shard: ShardId) -> Option<&SessionTable>;
}

impl<S: Sharded> AnyShards for Shards<S> {
    fn stages(&self) -> BTreeMap<ShardId, (u64, Stage)> {
        self.slots.iter().map(|(shard, slot)| (*shard, (slot.generation, slot.stage()))).collect()
    }

    fn has_opened(&self, shard: ShardId, generation: u64) -> bool {
        self.slots.get(&shard).is_some_and(|slot| {
            slot.generation > generation || slot.generation == generation && slot.stage() != Stage::Receiving
        })
    }

    fn trial_export(&mut self, shard: ShardId) -> Option<Result<Arc<Export>, String>> {
        match &mut self.slots.get_mut(&shard)?.content {
            Content::Serving(shard) => Some(guarded(|| Export::of(shard, self.time))),
            Content::Unreadable(reason) => Some(Err(reason.clone())),
            _ => None,
        }
    }

    fn copy(&mut self, id: ShardId, generation: u64) -> Result<(CopyInfo, Arc<Export>), Reply> {
        let slot: &mut Slot<S> =
            self.slots.get_mut(&id).filter(|it| it.generation >= generation).ok_or(Reply::Redirect(None))?;
        let info: CopyInfo = CopyInfo { generation: slot.generation, frozen_for: None, index: 0, version: 0 };
        match &mut slot.content {
            Content::Serving(shard) => {
                let export = guarded(|| Export::of(shard, self.time)).map_err(|it| Reply::Step(Err(it)))?;
                Ok((CopyInfo { index: shard.index.0, ..info }, export))
            }
            Content::Frozen { to, export } => {
                Ok((CopyInfo { frozen_for: Some(*to), ..info }, export.clone()))
            }
            // A redirect would claim that the wanted generation was never opened.
            Content::Receiving(_) if info.generation > generation => Err(Reply::Step(Err(
                "the shard map of the node that saves the backup is outdated".to_owned(),
            ))),
            _ => Err(self.redirect(id)),
        }
    }

    fn previous_index(&self, shard: ShardId, generation: u64) -> Result<Option<LogIndex>, String> {
        match self.slots.get(&shard).filter(|it| it.generation + 1 == generation).map(|it| &it.content) {
            Some(Content::Serving(shard)) => {
                Ok(Some(LogIndex(shard.index.0.saturating_sub(shard.idle_entries))))
            }
            Some(Content::Unreadable(reason)) => Err(reason.clone()),
            _ => Ok(None),
        }
    }

    fn received(&self, shard: ShardId, generation: u64) -> Vec<Bytes> {
        match self.slots.get(&shard).filter(|slot| slot.generation == generation).map(|slot| &slot.content) {
            Some(Content::Receiving(parts)) => parts.clone(),
            _ => Vec::new(),
        }
    }

    fn export(&self, shard: ShardId, generation: u64) -> Option<Arc<Export>> {
        match &self.slots.get(&shard).filter(|slot| slot.generation == generation)?.content {
            Content::Frozen { export, .. } => Some(export.clone()),
            _ => None,
        }
    }

    fn answer(
        &self,
        shard: ShardId,
        now: ClusterTime,
        query: Input,
        allowance: Option<Allowance>,
    ) -> Option<Reply> {
        match self.slots.get(&shard).map(|slot| &slot.content) {
            Some(Content::Serving(shard)) => {
                let answer = shard.machine.machine().answer_at(shard.time_at(now), query.take());
                let is_admitted = allowance.is_none_or(|it| it.admits(S::ENCODING, &answer));
                is_admitted.then(|| Reply::Answer(Output::new(answer)))
            }
            _ => Some(self.redirect(shard)),
        }
    }

    fn changes(&self, shard: ShardId) -> Result<(LogIndex, Option<FeedView<'_>>), Reply> {
        match self.slots.get(&shard).map(|slot| &slot.content) {
            Some(Content::Serving(shard)) => Ok((shard.index, shard.machine.change_feed())),
            _ => Err(self.redirect(shard)),
        }
    }

    fn outboxes(&self, name: Option<&'static str>) -> Vec<(Option<ShardId>, Option<FeedView<'_>>)> {
        let mut feeds = Vec::with_capacity(self.slots.len());
        for (id, slot) in &self.slots {
            if let Content::Serving(shard) = &slot.content {
                feeds.push((Some(*id), outbox_of(&shard.machine, name)));
            }
        }
        feeds
    }

    fn sessions(&self, shard: ShardId) -> Option<&SessionTable> {
        match &self.slots.get(&shard)?.content {
            Content::Serving(shard) => Some(shard.machine.table()),
            _ => None,
        }
    }
}

impl<S: Sharded> Shards<S> {
    fn redirect<O, A>(&self, shard: ShardId) -> Reply<O, A> {
        if let Some(Slot { content: Content::Unreadable(reason), .. }) = self.slots.get(&shard) {
            // The other replicas apply a write, so its sender must not repeat it.
            return Reply::Step(Err(reason.clone()));
        }
        Reply::Redirect(self.slots.get(&shard).and_then(|slot| match slot.stage() {
            Stage::Frozen { to } | Stage::Deleted { to } => {
                Some(Owner { generation: slot.generation + 1, group: to })
            }
            Stage::Receiving | Stage::Serving => None,
        }))
    }

    /// Passes an entry to a shard. Returns `None` if the group does not serve the shard, or if the entry has
    /// no command.
    fn apply_to(
        &mut self,
        id: ShardId,
        at: Position,
        command: Option<SessionCommand<S::Command>>,
        encoded: &[u8],
    ) -> Result<Option<Applied<SessionOutput<S::Output>>>, StateMachineError> {
        let shards = self.slots.len() as u64;
        let Some(Slot { generation, content: Content::Serving(shard) }) = self.slots.get_mut(&id) else {
            return Ok(None);
        };
        shard.machine.share_memory(shards);
        if let Some(deadline) = shard.next_deadline() {
            self.deadlines.remove(&(deadline, id));
        }
        let needs_output = command.is_some();
        let output = shard.apply(*generation, at, command, encoded)?;
        if needs_output && output.is_none() {
            return Err("`apply_batch` has not called `Batch::reply`".into());
        }
        self.deadlines.extend(shard.next_deadline().map(|deadline| (deadline, id)));
        Ok(output)
    }

    /// Applies a step. If it does not fit the generation and the stage of the shard, returns the reason.
    fn step(
        &mut self,
        id: ShardId,
        generation: u64,
        at: Position,
        step: Step,
    ) -> Result<Result<(), String>, StateMachineError> {
        if let Step::Keep { floor } = step
            && self.previous_index(id, generation) != Ok(None)
            && let Some(Slot { mut content, .. }) = self.slots.remove(&id)
        {
            if let Content::Serving(shard) = &mut content {
                shard.raise_counters(floor)?;
            }
            self.insert(id, generation, content);
            return Ok(Ok(()));
        }
        let is_new = !self.has_opened(id, generation);
        let current = self.slots.get_mut(&id).filter(|slot| slot.generation == generation);
        let content = match (step, current.map(|slot| &mut slot.content)) {
            (Step::Freeze { .. }, Some(Content::Frozen { .. })) => return Ok(Ok(())),
            (Step::Freeze { to, version }, Some(Content::Serving(_) | Content::Unreadable(_)))
                if version < at.version =>
            {
                let reason = format!("group {to} uses an older version of the application; upgrade it");
                return Ok(Err(reason));
            }
            (Step::Freeze { to, .. }, Some(Content::Serving(shard))) => {
                shard.advance(at.time);
                // The step must have the same result in every build, so a failure can't refuse it.
                Content::Frozen {
                    to,
                    export: guarded(|| Export::of(shard, at.time)).unwrap_or_else(Export::failed),
                }
            }
            (Step::Freeze { to, .. }, Some(Content::Unreadable(reason))) => {
                Content::Frozen { to, export: Export::failed(reason.clone()) }
            }
            (Step::Install { is_first: true, part }, _) if is_new => Content::Receiving(vec![part]),
            (Step::Install { part, .. }, Some(Content::Receiving(parts))) => {
                parts.push(part);
                return Ok(Ok(()));
            }
            (
                step @ (Step::Open { checksum: expected } | Step::Restore { checksum: expected, .. }),
                Some(Content::Receiving(parts)),
            ) => {
                let bytes = parts.concat();
                if checksum(&bytes) != expected {
                    return Ok(Err("the copy of the shard is incomplete".to_owned()));
                }
                match guarded(|| Shard::restore(&bytes)) {
                    Ok(mut shard) => {
                        if let Step::Restore { floor, .. } = step {
                            shard.raise_counters(floor)?;
                        }
                        Content::Serving(Box::new(shard.opened_at(at.time)))
                    }
                    Err(cause) => Content::Unreadable(log_unreadable(id, &cause)),
                }
            }
            (Step::Delete, Some(Content::Frozen { to, .. })) => Content::Deleted { to: *to },
            _ => return Ok(Err(format!("the group does not expect this step for generation {generation}"))),
        };
        self.insert(id, generation, content);
        Ok(Ok(()))
    }

    fn insert(&mut self, id: ShardId, generation: u64, content: Content<S>) {
        self.deadlines.retain(|(_, shard)| *shard != id);
        if let Content::Serving(shard) = &content {
            self.deadlines.extend(shard.next_deadline().map(|deadline| (deadline, id)));
        }
        let has_changed: bool = match &content {
            Content::Unreadable(reason) => self.unreadable.insert(id, reason.clone()).is_none(),
            Content::Frozen { .. } => self.unreadable.contains_key(&id),
            _ => self.unreadable.remove(&id).is_some(),
        };
        discard(self.slots.insert(id, Slot { generation, content }));
        if has_changed {
            self.report_unreadable();
        }
    }

    /// An idle shard must not keep its expired keys, because they count for the budget. No output depends on
    /// them, so replicas can remove them at different entries.
    fn count_keys(&mut self) {
        let counts = self.slots.values_mut().map(|slot| match &mut slot.content {
            Content::Serving(shard) => {
                let now: ClusterTime = shard.time_at(self.time);
                shard.machine.expire_keys(now)
            }
            _ => 0,
        });
        self.keys.note_count(counts.sum());
    }

    fn report_unreadable(&self) {
        let is_served = |id: &ShardId| self.slots.get(id).is_some_and(|slot| slot.stage() == Stage::Serving);
        let shards: BTreeSet<ShardId> = self.unreadable.keys().copied().filter(is_served).collect();
        let affects = move |command: &Bytes| match postcard::take_from_bytes(command) {
            Ok((GroupCommand::Write(shard, ()), _)) => shards.contains(&shard),
            _ => false,
        };
        self.impairment.set(self.unreadable.values().next().map(|first| {
            let reason: String = match self.unreadable.len() {
                1 => first.clone(),
                count => format!("{count} shards are unreadable: {first}"),
            };
            Arc::new(Impairment { reason, affects: Box::new(affects) })
        }));
    }
}

/// Returns the part of an encoded command that goes to a shard.
fn write_in(command: &[u8]) -> Option<&[u8]> {
    match postcard::take_from_bytes(command).ok()? {
        (GroupCommand::Write(_, ()), write) => Some(write),
        _ => None,
    }
}

/// Returns the bytes before that part.
pub(crate) fn write_prefix(shard: ShardId, buffer: &mut [u8; 6]) -> &[u8] {
    postcard::to_slice(&GroupCommand::Write(shard, ()), buffer).expect("a variant and a u32 take six bytes")
}

/// Logs and returns why a shard is unreadable.
fn log_unreadable(shard: ShardId, cause: &str) -> String {
    let reason: String = format!(
        "this build cannot restore shard {shard} ({cause}); keep the node's files, upgrade no other node to \
         this build, and restart the node with a build that can"
    );
    tracing::error!("{reason}");
    reason
}

impl<S: Sharded> Slot<S> {
    fn stage(&self) -> Stage {
        match self.content {
            Content::Receiving(_) => Stage::Receiving,
            Content::Serving(_) | Content::Unreadable(_) => Stage::Serving,
            Content::Frozen { to, .. } => Stage::Frozen { to },
            Content::Deleted { to } => Stage::Deleted { to },
        }
    }

    fn snapshot(&mut self, id: ShardId) -> Result<SnapshotView, StateMachineError> {
        Ok(match &mut self.content {
            Content::Receiving(parts) => {
                let parts = parts.clone();
                Box::new(move |writer| parts.iter().try_for_each(|part| writer.write_all(part)))
            }
            Content::Serving(shard) => shard.snapshot()?,
            Content::Unreadable(reason) => return Err(reason.clone().into()),
            Content::Frozen { export, .. } => {
                let export = export.clone();
                let explain = move |cause: String| {
                    io::Error::other(format!(
                        "this node cannot export the frozen shard {id}, which serves no reads or writes \
                         until one replica runs a build that can: {cause}"
                    ))
                };
                Box::new(move |writer| writer.write_all(&export.bytes().map_err(explain)?.0))
            }
            Content::Deleted { .. } => Box::new(|_| Ok(())),
        })
    }
}

impl<S: Sharded> BatchStateMachine for Shards<S> {
    type Command = GroupCommand<SessionCommand<S::Command>>;
    type Output = Reply<S::Output, S::Answer>;

    const ENCODING: Encoding = S::ENCODING;
    const INFO: MachineInfo = MachineInfo {
        restores_atomically: true,
        receives_skipped_commands: true,
        checks_commands: S::INFO.checks_commands,
        has_receipts: true,
        application_part: |command| (Sessions::<S>::INFO.application_part)(write_in(command)?),
        // A write can reach the log before its shard exists. A snapshot at that entry would lack the shard.
        needs_creation: |command| write_in(command).is_some(),
        is_built_in: |command| write_in(command).is_some_and(Sessions::<S>::INFO.is_built_in),
        ..MachineInfo::DEFAULT
    };

    fn apply_batch(&mut self, batch: &mut Batch<'_, Shards<S>>) -> Result<(), StateMachineError> {
        while let Some((at, command)) = batch.next_entry()? {
            self.time = at.time;
            let due = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= at.time);
            for shard in due.map(|(_, shard)| *shard).collect::<Vec<_>>() {
                outside_command(|| self.apply_to(shard, at, None, &[]))?;
            }
            let Some(command) = command else { continue };
            let encoded = write_in(batch.encoded_command()).unwrap_or_default();
            let reply = match command {
                GroupCommand::Write(shard, write) => match self.apply_to(shard, at, Some(write), encoded)? {
                    Some(Applied::Output(output)) => Reply::Output(output),
                    Some(Applied::Skipped { is_in_session }) => {
                        batch.refuse(is_in_session);
                        continue;
                    }
                    None => {
                        if self.unreadable.contains_key(&shard) {
                            result::waive();
                        }
                        self.redirect(shard)
                    }
                },
                GroupCommand::Create(mut shards) => {
                    shards.retain(|shard| !self.slots.contains_key(shard));
                    for shard in shards {
                        self.insert(shard, 1, Content::Serving(Box::default()));
                    }
                    Reply::Step(Ok(()))
                }
                GroupCommand::Step(shard, generation, step) => {
                    Reply::Step(self.step(shard, generation, at, step)?)
                }
            };
            batch.reply(reply);
        }
        self.count_keys();
        Ok(())
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        self.slots.values_mut().try_for_each(|slot| match &mut slot.content {
            Content::Serving(shard) => shard.raise_counters(floor),
            _ => Ok(()),
        })
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        let due = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= self.time);
        let originals = due.filter_map(|(_, id)| match &self.slots.get(id)?.content {
            Content::Serving(shard) => shard.original_deadline(),
            _ => None,
        });
        originals.chain(self.deadlines.first().map(|(deadline, _)| *deadline)).min()
    }

    fn version(&self) -> u32 {
        S::default().version()
    }

    fn since(command: &Self::Command) -> u32 {
        if let GroupCommand::Write(_, write) = command { Sessions::<S>::since(write) } else { 1 }
    }

    /// Lets the application encode its own commands. Puts the part of a shard last, so that decoding does not
    /// copy it.
    fn encode_command(command: &Self::Command) -> Result<Bytes, StateMachineError> {
        match command {
            GroupCommand::Write(shard, write) => {
                encode(&GroupCommand::Write(*shard, ()), &Sessions::<S>::encode_command(write)?)
            }
            &GroupCommand::Step(shard, generation, Step::Install { is_first, ref part }) => {
                let head = Step::Install { is_first, part: Bytes::new() };
                encode(&GroupCommand::<()>::Step(shard, generation, head), part)
            }
            other => encode(other, &[]),
        }
    }

    fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        Ok(match crate::model::postcard_values::take(bytes)? {
            (GroupCommand::Write(shard, ()), write) => {
                GroupCommand::Write(shard, Sessions::<S>::decode_command(&bytes.slice_ref(write))?)
            }
            (GroupCommand::Step(shard, generation, Step::Install { is_first, .. }), part) => {
                GroupCommand::Step(shard, generation, Step::Install { is_first, part: bytes.slice_ref(part) })
            }
            (GroupCommand::Create(shards), _) => GroupCommand::Create(shards),
            (GroupCommand::Step(shard, generation, step), _) => GroupCommand::Step(shard, generation, step),
        })
    }

    /// Writes the [`Head`], and then the length and the data of each shard.
    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        let idle_entries = self.slots.iter().filter_map(|(id, slot)| match &slot.content {
            Content::Serving(shard) if shard.idle_entries > 0 => Some((*id, shard.idle_entries)),
            _ => None,
        });
        let head = Head { stages: self.stages(), idle_entries: idle_entries.collect() }.encode()?;
        let views =
            self.slots.iter_mut().map(|(id, slot)| slot.snapshot(*id)).collect::<Result<Vec<_>, _>>()?;
        Ok(Some(Box::new(move |writer| {
            write_section(writer, &head)?;
            views.into_iter().try_for_each(|view| write_section(writer, &to_bytes(view)?))
        })))
    }

    fn restore(&mut self, _: &Records, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        let Head { stages, idle_entries } = Head::read(reader)?;
        // A complete state is better than an incomplete one, so the replica keeps it and falls behind. It
        // must be able to restart from any snapshot that it accepts.
        let is_complete: bool = !self.slots.is_empty() && self.unreadable.is_empty();
        let mut restored: Shards<S> = Shards::default();
        for (id, (generation, stage)) in stages {
            let bytes = read_section(reader)?;
            let content = match stage {
                Stage::Receiving => Content::Receiving(vec![bytes.into()]),
                Stage::Serving => match guarded(|| Shard::restore(&bytes)) {
                    Ok(mut shard) => {
                        shard.idle_entries = idle_entries.get(&id).copied().unwrap_or(0);
                        Content::Serving(Box::new(shard))
                    }
                    Err(cause) if is_complete => return Err(format!("shard {id}: {cause}").into()),
                    Err(cause) => Content::Unreadable(log_unreadable(id, &cause)),
                },
                Stage::Frozen { to } => {
                    if let Err(cause) = guarded(|| Shard::<S>::restore(&bytes)) {
                        restored.unreadable.insert(id, log_unreadable(id, &cause));
                    }
                    let export = Export::new(Box::new(move |writer| writer.write_all(&bytes)));
                    Content::Frozen { to, export }
                }
                Stage::Deleted { to } => Content::Deleted { to },
            };
            restored.insert(id, generation, content);
        }
        let restored = Shards { impairment: self.impairment.clone(), keys: self.keys.clone(), ..restored };
        discard(std::mem::replace(self, restored));
        self.count_keys();
        self.report_unreadable();
        Ok(())
    }

    /// Restores one shard at a time. `Sharded` requires `Default`, so this needs no help from the
    /// application.
    fn check_snapshot(reader: &mut dyn Read) -> Result<(), StateMachineError> {
        for (id, (_, stage)) in Head::read(reader)?.stages {
            let bytes: Vec<u8> = read_section(reader)?;
            let checked: Result<(), StateMachineError> = match stage {
                Stage::Serving => Shard::<S>::check_snapshot(&bytes),
                // The build that wrote these bytes has read them back. This one may encode them differently.
                Stage::Frozen { .. } => Shard::<S>::restore(&bytes).map(drop),
                Stage::Receiving | Stage::Deleted { .. } => Ok(()),
            };
            checked.map_err(|error| format!("shard {id}: {error}"))?;
        }
        Ok(())
    }

    /// Leaves out the data of moving shards, because equal states can have different snapshots.
    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        let mut parts: Vec<Digest> = Vec::new();
        for slot in self.slots.values_mut() {
            match &mut slot.content {
                Content::Serving(shard) => {
                    let Some(part) = shard.machine.digest()? else { return Ok(None) };
                    parts.push(part);
                }
                Content::Unreadable(reason) => return Err(reason.clone().into()),
                _ => {}
            }
        }
        Ok(Some(Digest::of(&self.stages()).and(parts)))
    }
}

/// The first section of a snapshot.
struct Head {
    stages: BTreeMap<ShardId, (u64, Stage)>,
    /// See [`Shard::idle_entries`]. It is part of version 1.1, which is written only if it is not empty.
    idle_entries: BTreeMap<ShardId, u64>,
}

impl Head {
    const MINOR: u8 = 1;

    fn encode(&self) -> Result<Bytes, StateMachineError> {
        match self.idle_entries.is_empty() {
            true => encode(&(FORMAT, &self.stages), &[]),
            false => encode(&(FORMAT, &self.stages, Head::MINOR, &self.idle_entries), &[]),
        }
    }

    fn read(reader: &mut dyn Read) -> Result<Head, StateMachineError> {
        let head: Vec<u8> = read_section(reader)?;
        let Some((&FORMAT, stages)) = head.split_first() else {
            return Err("the snapshot of the group has an unknown format; upgrade this node".into());
        };
        let (stages, rest) = crate::model::postcard_values::take(stages)?;
        let idle_entries = match rest.split_first() {
            Some((Head::MINOR.., added)) => crate::model::postcard_values::take(added)?.0,
            _ => BTreeMap::new(),
        };
        Ok(Head { stages, idle_entries })
    }
}

fn write_section(writer: &mut dyn io::Write, bytes: &[u8]) -> io::Result<()> {
    writer.write_all(&(bytes.len() as u64).to_le_bytes())?;
    writer.write_all(bytes)
}

fn read_section(reader: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    reader.read_exact(&mut length)?;
    let (length, mut bytes) = (u64::from_le_bytes(length), Vec::new());
    // The length may be wrong, so allocate only as much as arrives.
    if reader.take(length).read_to_end(&mut bytes)? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Stages = BTreeMap<ShardId, (u64, Stage)>;

    #[test]
    fn the_head_keeps_its_bytes_and_older_releases_can_read_it() {
        let stages: Stages = BTreeMap::from([(ShardId(7), (2, Stage::Serving))]);
        let cases: [(BTreeMap<ShardId, u64>, Vec<u8>); 2] = [
            (BTreeMap::new(), vec![1, 1, 7, 2, 1]),
            (BTreeMap::from([(ShardId(7), 3)]), vec![1, 1, 7, 2, 1, 1, 1, 7, 3]),
        ];
        for (idle_entries, bytes) in cases {
            let head = Head { stages: stages.clone(), idle_entries };
            assert_eq!(head.encode().unwrap().to_vec(), bytes);
            // Release 0.1.2 decodes what follows the version like this.
            assert_eq!(postcard::from_bytes::<Stages>(&bytes[1..]).unwrap(), stages);

            let mut section: Vec<u8> = Vec::new();
            write_section(&mut section, &bytes).unwrap();
            let read = Head::read(&mut section.as_slice()).unwrap();
            assert_eq!((read.stages, read.idle_entries), (head.stages, head.idle_entries));
        }
    }
}
