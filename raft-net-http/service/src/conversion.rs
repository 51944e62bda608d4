//! Moves a backup to another type or form of state.

use std::{collections::BTreeSet, fmt, io::Read, path::Path};

use raft_actor::{
    BatchStateMachine, ClusterTime, Encoding, LogId, Position, SerdeMachine, ShardId, Sharded, SnapshotView,
    StateMachine, StateMachineError,
    internal::offline::{
        EventKey, Origin, Recode, SHARDS_MAX, ShardHead, event_key, is_mark, outboxes, recode, saved_keys,
        saved_sessions, session_table, unused_index, waiting_events, with_keys,
    },
    sessions::SessionTable,
    state_machine::Codec,
};
#[cfg(feature = "redb")]
use raft_storage_file::internal::Dump;
use serde::{Serialize, de::DeserializeOwned};

use crate::offline::{
    Result,
    backups::{self, Content, Head, Source, with_sessions},
    files::{Input, Output, Progress},
    outboxes::count_waiting,
    program::Form,
};
#[cfg(feature = "redb")]
use crate::store::{Store, StoreMachine, Transaction, View};

/// Turns a backup into one for another type or form of state. A new cluster then restores the result.
///
/// Read the backup with a `from_` function, build the new state, and write it with an `into_` method. The
/// time of the cluster continues, and no event key or fencing token repeats. The new backup has the
/// sessions, the idempotency keys and the waiting events of the old one, or the method fails and says what to
/// do. It has the version of the new state machine. No method changes the input, or leaves a partial file.
///
/// ```no_run
/// # use raft_service::{Position, StateMachine, StateMachineError};
/// # #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)] struct Old { euros: u64 }
/// # #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)] struct New { cents: u64 }
/// # impl StateMachine for Old {
/// #     type Command = (); type Output = (); fn apply(&mut self, _: Position, (): ()) {}
/// # }
/// # impl StateMachine for New {
/// #     type Command = (); type Output = (); fn apply(&mut self, _: Position, (): ()) {}
/// # }
/// use raft_service::Conversion;
///
/// let (old, conversion) = Conversion::from_memory("old.backup", Old::default())?;
/// conversion.into_memory("new.backup", New { cents: old.euros * 100 })?;
/// # Ok::<(), StateMachineError>(())
/// ```
#[must_use = "a conversion writes nothing until you call one of its `into_` methods"]
pub struct Conversion {
    head: Head,
    /// The sessions and the time of the only state, or of each shard.
    parts: Vec<(SessionTable, ClusterTime)>,
    waiting: Keys,
    /// The number of waiting events in a state in memory, including the outboxes that its type does not list.
    all_waiting: usize,
    drops_outputs: bool,
}

/// The idempotency keys of events, with their shards.
type Keys = BTreeSet<(Option<u32>, EventKey)>;

/// Reads one state, and returns its waiting events.
type ReadState<'a> = &'a mut dyn FnMut(&mut dyn Read) -> Result<BTreeSet<EventKey>>;

impl Conversion {
    /// Reads the backup of a [`Service`](crate::Service). `state` is the state before the first command.
    ///
    /// # Errors
    ///
    /// The file is damaged, or `S` can't decode it.
    pub fn from_memory<S: StateMachine + PartialEq + Serialize + DeserializeOwned>(
        backup: impl AsRef<Path>,
        state: S,
    ) -> Result<(S, Conversion), StateMachineError> {
        let (version, mut machine) = (StateMachine::version(&state), SerdeMachine::new(state));
        let conversion =
            Conversion::read(backup.as_ref(), Form::Memory, version, &mut |it| restore(&mut machine, it))?;
        let all_waiting = count_waiting(&*machine);
        Ok((Codec::unwrap(machine), Conversion { all_waiting, ..conversion }))
    }

    /// Reads the backup of a [`ShardedService`](crate::ShardedService), and returns all its shards.
    ///
    /// # Errors
    ///
    /// The same as [`Conversion::from_memory`].
    pub fn from_shards<S: StateMachine + Default + PartialEq + Serialize + DeserializeOwned>(
        backup: impl AsRef<Path>,
    ) -> Result<(Vec<S>, Conversion), StateMachineError> {
        let (version, mut shards) = (StateMachine::version(&S::default()), Vec::new());
        let conversion = Conversion::read(backup.as_ref(), Form::Shards, version, &mut |reader| {
            let mut machine = SerdeMachine::new(S::default());
            restore(&mut machine, reader).inspect(|_| shards.push(Codec::unwrap(machine)))
        })?;
        let all_waiting = shards.iter().map(count_waiting).sum();
        Ok((shards, Conversion { all_waiting, ..conversion }))
    }

    /// Reads the backup of a [store](crate::store) into a temporary file in the directory `TMPDIR`.
    ///
    /// # Errors
    ///
    /// The same as [`Conversion::from_memory`], or the disk is full, or events wait in an outbox that `S`
    /// does not list. For any other table that it does not list, this prints a warning.
    #[cfg(feature = "redb")]
    pub fn from_store<S: Store>(
        backup: impl AsRef<Path>,
    ) -> Result<(View<'static>, Conversion), StateMachineError> {
        let mut tables = None;
        let conversion = Conversion::read(backup.as_ref(), Form::Store, S::VERSION, &mut |reader| {
            let (view, waiting) = Dump::of::<S>().load(reader)?;
            tables = Some(view);
            Ok(waiting)
        })?;
        Ok((tables.expect("the backup of one group has a state"), conversion))
    }

    fn read(backup: &Path, form: Form, version: u32, read: ReadState<'_>) -> Result<Conversion> {
        let source = Source::open(&Input::open(backup)?, form, Progress::new("reading", true))?;
        let (mut head, mut parts, mut waiting) = (source.head, Vec::new(), Keys::new());
        let mut last = head.index;
        source.read(version, &mut |part| {
            let (shard, own) = part.shard.unzip();
            waiting.extend(read(part.state)?.into_iter().map(|key| (shard, key)));
            parts.push((part.sessions, own.map_or(head.time, |it| it.time)));
            last = own.map_or(last, |it| last.max(it.index));
            Ok(())
        })?;
        head.time = parts.iter().map(|(_, time)| *time).max().unwrap_or_default();
        head.index = unused_index(last);
        Ok(Conversion { head, parts, waiting, all_waiting: 0, drops_outputs: false })
    }

    /// Returns the position for new events. It has the time of the backup, and an index that the old cluster
    /// has not reached.
    pub fn at(&self) -> Position {
        let Head { term, index, time, version, .. } = self.head;
        Position::new(LogId::new(term, index)).with_time(time).with_version(version)
    }

    /// Returns the time of a shard in the backup. With the same number of shards, each keeps its own time.
    /// Otherwise, all continue with the latest one, so move the deadlines of a shard by the difference.
    pub fn time_of_shard(&self, shard: usize) -> Option<ClusterTime> {
        self.parts.get(shard).map(|(_, time)| *time)
    }

    /// Leaves out all sessions and idempotency keys. A named producer then begins anew, and a retry is
    /// applied again, so the clients must have finished their work.
    pub fn without_sessions(mut self) -> Conversion {
        self.parts.iter_mut().for_each(|(sessions, _)| *sessions = SessionTable::default());
        self
    }

    /// Drops the stored outputs that the new type can't decode. A retry of such a write gets `AnswerGone`,
    /// and is not applied again.
    pub fn without_old_outputs(self) -> Conversion {
        Conversion { drops_outputs: true, ..self }
    }

    /// Writes a backup for a [`Service`](crate::Service) with this state. Move an [`Outbox`](crate::Outbox)
    /// to it as a whole.
    ///
    /// # Errors
    ///
    /// The file exists or can't be written, or sessions or waiting events would be lost.
    pub fn into_memory<S: StateMachine + PartialEq + Serialize + DeserializeOwned>(
        self,
        backup: impl AsRef<Path>,
        state: S,
    ) -> Result<(), StateMachineError> {
        let output = Output::create(backup.as_ref())?;
        self.write(output, Form::Memory, Target::of::<SerdeMachine<S>>(), vec![NewState::of(state)?])
    }

    /// Writes a backup for a [`ShardedService`](crate::ShardedService) with these shards. Put the data of
    /// each routing key into the shard that [`shard_of`](raft_actor::shards::shard_of) returns.
    ///
    /// Sessions and event keys belong to a shard. So unless the backup has as many shards, its outbox must
    /// be delivered, and you must call [`Conversion::without_sessions`].
    ///
    /// # Errors
    ///
    /// The same as [`Conversion::into_memory`], or the number of shards is not from 1 to 4,096.
    pub fn into_shards<S: StateMachine + PartialEq + Serialize + DeserializeOwned>(
        self,
        backup: impl AsRef<Path>,
        shards: Vec<S>,
    ) -> Result<(), StateMachineError>
    where
        SerdeMachine<S>: Sharded,
    {
        let output = Output::create(backup.as_ref())?;
        let shards = shards.into_iter().map(NewState::of).collect::<Result<_>>()?;
        self.write(output, Form::Shards, Target::of::<SerdeMachine<S>>(), shards)
    }

    /// Writes a backup for the [store](crate::store) `S`. `fill` gets its empty tables, and the position for
    /// new events. Move an outbox with [`Transaction::insert_outbox`].
    ///
    /// # Errors
    ///
    /// The same as [`Conversion::into_memory`], or the error of `fill`.
    #[cfg(feature = "redb")]
    pub fn into_store<S: Store>(
        self,
        backup: impl AsRef<Path>,
        fill: impl FnOnce(&mut Transaction<'_>, Position) -> Result<(), StateMachineError>,
    ) -> Result<(), StateMachineError> {
        let (output, at) = (Output::create(backup.as_ref())?, self.at().with_version(S::VERSION));
        let folder = crate::offline::files::folder_of(backup.as_ref());
        let (view, waiting) =
            Dump::of::<S>().fill(folder, S::VERSION, Box::new(|tables| fill(tables, at)))?;
        let state = NewState { view, all_waiting: waiting.len(), waiting, version: S::VERSION };
        self.write(output, Form::Store, Target::of::<StoreMachine<S>>(), vec![state])
    }

    fn write(mut self, output: Output, form: Form, target: Target, states: Vec<NewState>) -> Result<()> {
        let count = u32::try_from(states.len()).ok().filter(|count| (1..=SHARDS_MAX).contains(count));
        let count = count.ok_or_else(|| format!("the number of shards must be from 1 to {SHARDS_MAX}"))?;
        let shards = (form == Form::Shards).then_some(count);
        let numbered = (0..).map(|shard| shards.and(Some(shard))).zip(&states);
        self.check_events(
            numbered.flat_map(|(shard, it)| it.waiting.iter().map(move |key| (shard, *key))).collect(),
        )?;
        let added =
            |it: &NewState| it.waiting.iter().filter(|(_, number)| *number >= self.head.index.0).count();
        let kept = states.iter().map(|it| it.all_waiting.max(it.waiting.len()) - added(it)).sum();
        if let lost @ 1.. = self.all_waiting.saturating_sub(kept)
            && self.all_waiting > self.waiting.len()
        {
            let advice = "list it in both types, and move it as a whole, or let it drain before the backup";
            return Err(format!("{lost} events wait in an outbox that is not in `OUTBOXES`; {advice}").into());
        }
        if shards != self.head.shards {
            if let Some(count) =
                Some(self.parts.iter().map(|it| it.0.len()).sum::<usize>()).filter(|it| *it > 0)
            {
                return Err(format!(
                    "the backup has {count} sessions, which can't move to other shards; let named producers \
                     finish before the backup, and call `without_sessions`"
                )
                .into());
            }
            if let count @ 1.. = self.parts.iter().map(|it| saved_keys(&it.0).len()).sum::<usize>() {
                return Err(format!(
                    "the backup has {count} idempotency keys, which can't move to other shards; let clients \
                     finish their retries before the backup, and call `without_sessions`"
                )
                .into());
            }
            self.parts = vec![(SessionTable::default(), self.head.time); states.len()];
            if shards > self.head.shards.or(Some(1)) {
                eprintln!(
                    "note: the {count} shards divide the memory for the outputs that retries get, and a node \
                     can forward only 8 MiB of an answer; see \"Convert a backup\" in the book"
                );
            }
        }
        // The header of a sharded backup describes the group of the map.
        let version = if shards.is_some() { 1 } else { states[0].version };
        let head = Head { form, version, shards, ..self.head };
        let mut parts = self.parts.into_iter().zip(states);
        let mut next = |_| {
            let ((sessions, time), state) = parts.next().ok_or("a shard is missing")?;
            let view = with_sessions(target.convert(&sessions, self.drops_outputs)?, state.view);
            Ok((ShardHead { index: head.index, time, version: state.version }, view))
        };
        let content = if shards.is_some() { Content::Shards(&mut next) } else { Content::Single(next(0)?.1) };
        backups::write(output, head, content, &mut |state| (target.check)(state))
    }

    fn check_events(&self, new: Keys) -> Result<()> {
        let text = |(shard, (prefix, number)): &(Option<u32>, EventKey)| {
            event_key(*prefix, shard.map(ShardId), *number, self.head.origin())
        };
        if let Some(lost) = self.waiting.difference(&new).next() {
            return Err(format!(
                "the event with the key {} waits for its delivery, but the new outbox has no such key; move \
                 the outbox as a whole, with its name; for another number of shards, let it drain before \
                 the backup",
                text(lost)
            )
            .into());
        }
        match new.difference(&self.waiting).find(|(_, (_, number))| *number < self.head.index.0) {
            Some(key) => Err(format!(
                "the new outbox would deliver an event with the key {}, which the old cluster may have used; \
                 push new events with the position from `Conversion::at`",
                text(key)
            )
            .into()),
            None => Ok(()),
        }
    }
}

fn restore<M: StateMachine>(machine: &mut M, reader: &mut dyn Read) -> Result<BTreeSet<EventKey>> {
    StateMachine::restore(machine, reader).map_err(|error| format!("cannot read the state: {error}"))?;
    Ok(waiting_events(outboxes(machine))?)
}

struct NewState {
    view: SnapshotView,
    waiting: BTreeSet<EventKey>,
    all_waiting: usize,
    version: u32,
}

impl NewState {
    fn of<S: StateMachine + PartialEq + Serialize + DeserializeOwned>(state: S) -> Result<NewState> {
        let (waiting, version) = (waiting_events(outboxes(&state))?, StateMachine::version(&state));
        let all_waiting = count_waiting(&state);
        let view: SnapshotView = Box::new(move |writer| {
            StateMachine::snapshot(&SerdeMachine::new(state)).map_or(Ok(()), |view| view(writer))
        });
        Ok(NewState { view, waiting, all_waiting, version })
    }
}

/// The types of the new state machine.
struct Target {
    output: Recode,
    check: fn(&mut dyn Read) -> Result<()>,
}

impl Target {
    fn of<M: BatchStateMachine>() -> Target {
        Target { output: recode::<M::Output>, check: M::check_snapshot }
    }

    fn convert(&self, table: &SessionTable, drops_outputs: bool) -> Result<SessionTable> {
        let is_kept = |stored: &[u8], owner: fmt::Arguments<'_>| -> Result<bool> {
            let has_content = !stored.is_empty() && !is_mark(stored);
            match has_content.then(|| (self.output)(stored, Origin::Output(Encoding::MessagePack))) {
                Some(Err(_)) if drops_outputs => Ok(false),
                Some(Err(fault)) => Err(format!(
                    "the new type can't decode {owner} ({fault}); keep the type of the outputs, or call \
                     `without_old_outputs`"
                )
                .into()),
                _ => Ok(true),
            }
        };
        let mut sessions =
            Vec::from_iter(saved_sessions(table).map(|(session, outputs)| (session, outputs.clone())));
        for (session, outputs) in &mut sessions {
            for (sequence, stored) in outputs {
                if !is_kept(stored, format_args!("output {sequence} of session {}", session.id))? {
                    stored.clear();
                }
            }
        }
        let mut keys = Vec::new();
        for (key, stored) in saved_keys(table) {
            let is_kept = is_kept(stored, format_args!("the output of an idempotency key"))?;
            keys.extend(key.with_output(if is_kept { stored } else { &[] }));
        }
        let table = session_table(sessions).and_then(|table| with_keys(table, keys));
        Ok(table.ok_or("the sessions in the backup are inconsistent")?)
    }
}

impl fmt::Debug for Conversion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Conversion(cluster {})", self.head.cluster)
    }
}
