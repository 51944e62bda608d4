//! Wraps the state machine of a shard, and reports what it does to the [`Histories`].

use std::{
    io,
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
};

use bytes::Bytes;

use super::{
    histories::{Applied, Histories, apply_entry, digest_of},
    releases::{ShardedWorkload, convert_output, is_current, name, name_of},
    routing::command_key,
};
use crate::{
    invariants::{Violation, ensure},
    simulation::{ENCODABLE, Output, SNAPSHOTS_WORK, VERSIONS, failed_command},
};
use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Digest, Encoding, Position, Queries, ShardId, Sharded,
    SnapshotView, StateMachineError, internal::panic_message, shards::shard_of, state_machine::Records,
};

/// A command with a tag that identifies its write.
///
/// The first entry of each shard has no command, and is called a *mark*. Its tag is a routing key, from
/// which the observed state machine learns which shard it is.
pub(super) type Tagged<C> = (u64, Option<C>);

/// The output of a [`Tagged`] command. A mark has none.
pub(super) type TaggedOutput<O> = Result<O, ()>;

/// Returns the mark for a shard.
pub(super) fn mark<C>(shard: ShardId, shards: u32) -> Tagged<C> {
    let tag: Option<u64> = (0..u64::MAX).find(|tag| shard_of(&tag.to_le_bytes(), shards) == shard);
    (tag.unwrap_or_default(), None)
}

/// The shard, its number of entries, their last version, and the floor of a `raise_counters` after them.
type Progress = (Option<ShardId>, usize, u32, Option<u64>);

/// Precedes a snapshot: the progress, whether the current release has written it, and the state's digest.
type Header = (Progress, bool, Option<u64>);

/// A shard of the workload `W` on a node with the release `S`.
pub(super) struct Observed<W, S> {
    machine: S,
    shard: Option<ShardId>,
    entries: usize,
    version: u32,
    /// A restore can raise the counters of a copy that it discards, so only the next entry reports this.
    floor: Option<u64>,
    workload: PhantomData<fn() -> W>,
}

impl<W, S: Default> Default for Observed<W, S> {
    fn default() -> Observed<W, S> {
        Observed {
            machine: S::default(),
            shard: None,
            entries: 0,
            version: 1,
            floor: None,
            workload: PhantomData,
        }
    }
}

impl<W: ShardedWorkload, S: Sharded> Observed<W, S> {
    fn apply(
        &mut self,
        at: Position,
        tagged: Option<Tagged<S::Command>>,
    ) -> Result<Option<S::Output>, StateMachineError> {
        let histories: Rc<Histories<W>> = Histories::current();
        if let Some((tag, None)) = &tagged {
            self.shard.get_or_insert(shard_of(&tag.to_le_bytes(), histories.shard_count()));
        }
        let shard: ShardId = self.shard.ok_or("the shard has lost its state")?;
        histories.report(ensure(at.version <= self.machine.version(), VERSIONS, || {
            format!("{} applies an entry of version {} in shard {shard}", name_of::<W, S>(), at.version)
        }));
        let (tag, command): (Option<u64>, Option<S::Command>) =
            tagged.and_then(|(tag, command)| Some((tag, command?))).unzip();
        let describe = || tag.map(|tag| format!("{:?}", histories.command(tag)));
        let output = failed_command::watch(|| apply_entry(&mut self.machine, at, command), &describe)?;
        let converted: Result<Option<Output<W>>, String> =
            output.as_ref().map(convert_output::<W, S>).transpose();
        histories.report(converted.map_err(|what| Violation { invariant: ENCODABLE, what }).and_then(
            |output| {
                let (floor, digest): (Option<u64>, Option<u64>) =
                    (self.floor.take(), digest_of(&mut self.machine)?);
                let is_current: bool = is_current::<W, S>();
                histories.applied(shard, self.entries, Applied { at, tag, floor, output, digest, is_current })
            },
        ));
        (self.entries, self.version) = (self.entries + 1, at.version);
        if !is_current::<W, S>() && self.entries.is_power_of_two() {
            // An upgrade and a downgrade of this state. `restore` reports what it can't read.
            let _ = self.copy::<W::Current>().and_then(|mut upgraded| upgraded.copy::<S>());
        }
        Ok(output)
    }

    /// Returns what the release `T` restores from a snapshot of this shard.
    fn copy<T: Sharded>(&mut self) -> Result<Observed<W, T>, StateMachineError> {
        let mut bytes: Vec<u8> = Vec::new();
        self.snapshot()?.ok_or("the state machine has no snapshots")?(&mut bytes)?;
        let mut copy: Observed<W, T> = Observed::default();
        copy.restore(&Records::new(), &mut bytes.as_slice())?;
        Ok(copy)
    }

    /// Reports if the application fails to read a snapshot that it must be able to read.
    fn read_snapshot(
        ((shard, _, version, _), by_current, _): Header,
        read: impl FnOnce() -> Result<(), StateMachineError>,
    ) -> Result<(), StateMachineError> {
        let result: Result<(), StateMachineError> =
            catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|panic| Err(panic_message(&*panic).into()));
        if let Err(error) = &result
            && version <= S::default().version()
        {
            let what: String = format!(
                "{} can't read a snapshot of {} that {} has written under version {version}: {error}",
                name_of::<W, S>(),
                describe(shard),
                name(by_current)
            );
            Histories::<W>::current().report(Err(Violation { invariant: SNAPSHOTS_WORK, what }));
        }
        result
    }
}

fn describe(shard: Option<ShardId>) -> String {
    shard.map_or("an empty shard".to_owned(), |shard| format!("shard {shard}"))
}

fn split(reader: &mut dyn io::Read) -> Result<(Header, Vec<u8>), StateMachineError> {
    let mut bytes: Vec<u8> = Vec::new();
    reader.read_to_end(&mut bytes)?;
    let (header, state): (Header, &[u8]) = postcard::take_from_bytes(&bytes)?;
    Ok((header, state.to_vec()))
}

impl<W: ShardedWorkload, S: Sharded> BatchStateMachine for Observed<W, S> {
    type Command = Tagged<S::Command>;
    type Output = TaggedOutput<S::Output>;

    const ENCODING: Encoding = S::ENCODING;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        while let Some((at, tagged)) = batch.next_entry()? {
            let needs_reply: bool = tagged.is_some();
            let output: Option<S::Output> = self.apply(at, tagged)?;
            if needs_reply {
                batch.reply(output.ok_or(()));
            }
        }
        Ok(())
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.shard.and(self.machine.next_deadline())
    }

    fn version(&self) -> u32 {
        self.machine.version()
    }

    fn since((_, command): &Self::Command) -> u32 {
        command.as_ref().map_or(1, S::since)
    }

    fn erased_outputs((_, command): &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        let is_erased = S::erased_outputs(command.as_ref()?)?;
        Some(move |output: &Self::Output| output.as_ref().is_ok_and(&is_erased))
    }

    /// The tag comes first, because the last bytes of a command identify its encoding.
    fn encode_command((tag, command): &Self::Command) -> Result<Bytes, StateMachineError> {
        let encoded: Bytes = command.as_ref().map(S::encode_command).transpose()?.unwrap_or_default();
        Ok([&tag.to_le_bytes()[..], &[u8::from(command.is_some())][..], &encoded[..]].concat().into())
    }

    fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        let (&[tag @ .., has_command], command): (&[u8; 9], &[u8]) =
            bytes.split_first_chunk().ok_or("the command has no tag")?;
        let command: Option<S::Command> =
            (has_command == 1).then(|| S::decode_command(&bytes.slice_ref(command))).transpose()?;
        Ok((u64::from_le_bytes(tag), command))
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        let Some(view) = self.machine.snapshot()? else { return Ok(None) };
        let progress: Progress = (self.shard, self.entries, self.version, self.floor);
        let header: Header = (progress, is_current::<W, S>(), digest_of(&mut self.machine)?);
        let header: Vec<u8> = postcard::to_vec(&header)?;
        Ok(Some(Box::new(move |writer| {
            writer.write_all(&header)?;
            view(writer)
        })))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let (header, state): (Header, Vec<u8>) = split(reader)?;
        Self::read_snapshot(header, || self.machine.restore(records, &mut state.as_slice()))?;
        let (progress, by_current, digest): Header = header;
        (self.shard, self.entries, self.version, self.floor) = progress;
        let is_same: bool = by_current != is_current::<W, S>() || digest == digest_of(&mut self.machine)?;
        Histories::<W>::current().report(ensure(is_same, SNAPSHOTS_WORK, || {
            format!(
                "with {}, {} has another digest after `restore` than before `snapshot`; the snapshot \
                 omits data",
                name(by_current),
                describe(self.shard)
            )
        }));
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let (header, state): (Header, Vec<u8>) = split(reader)?;
        Self::read_snapshot(header, || S::check_snapshot(&mut state.as_slice()))
    }

    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        self.machine.digest()
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        self.floor = self.floor.max(Some(floor));
        self.machine.raise_counters(floor)
    }
}

/// An answer also contains the number of entries that the read has seen, and its time.
impl<W: ShardedWorkload, S: Sharded> Queries for Observed<W, S> {
    type Query = S::Query;
    type Answer = (usize, ClusterTime, S::Answer);

    fn answer(&self, query: S::Query) -> Self::Answer {
        self.answer_at(ClusterTime(0), query)
    }

    fn answer_at(&self, now: ClusterTime, query: S::Query) -> Self::Answer {
        (self.entries, now, self.machine.answer_at(now, query))
    }
}

impl<W: ShardedWorkload, S: Sharded> Sharded for Observed<W, S> {
    fn command_key((tag, command): &Self::Command) -> Option<impl AsRef<[u8]>> {
        command.as_ref().map_or(Some(tag.to_le_bytes().to_vec()), command_key::<S>)
    }

    fn query_key(query: &Self::Query) -> Option<impl AsRef<[u8]>> {
        S::query_key(query)
    }
}
