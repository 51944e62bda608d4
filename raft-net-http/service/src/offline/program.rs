//! What the subcommands know about the types of an application.

use std::io::Read;

use raft_actor::{
    BatchStateMachine, Encoding, Sharded, SnapshotView,
    internal::{
        offline::{self, Fault, Recode, Replayer, decode_edited, misplaced_event, recode},
        request_hash,
    },
    state_machine::{Codec, Records},
};
#[cfg(feature = "redb")]
use raft_storage_file::{
    internal::Dump,
    store::{Store, StoreMachine},
};
use serde::{Deserialize, Serialize};

use super::Result;

const OWN_DATABASE: &str = "this would change the database of the custom service; try a drill instead";

pub(crate) struct Program {
    pub(super) version: u32,
    pub(super) encoding: Encoding,
    pub(super) output: Recode,
    /// Decodes an output from text, and hashes it. The order of a set or a map does not count.
    pub(super) output_hash: fn(&[u8]) -> Option<u64>,
    pub(super) data: Data,
}

pub(super) enum Data {
    Memory(Box<dyn State>),
    /// One shard, and the state machine of a data group.
    Shards(Box<dyn State>, fn() -> Result<Replayer>),
    #[cfg(feature = "redb")]
    Store(Dump),
}

/// Exports contain the names of the variants.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Form {
    Memory,
    Shards,
    Store,
}

impl Form {
    /// Fails unless data of this form suits a program with the form `own`.
    pub(super) fn check(self, own: Form) -> Result<()> {
        let name = |form| match form {
            Form::Memory => "one state in memory",
            Form::Shards => "shards",
            Form::Store => "a store",
        };
        if self == own {
            return Ok(());
        }
        let (theirs, ours) = (name(self), name(own));
        Err(format!(
            "the file has {theirs}, not {ours}; use the program that has written it, or a `Conversion`"
        )
        .into())
    }
}

impl Program {
    pub(crate) fn in_memory<M: BatchStateMachine>(machine: M, codec: Option<Codec<M>>) -> Program {
        Program::new::<M>(machine.version(), Data::Memory(Box::new(Typed { machine, codec })))
    }

    pub(crate) fn sharded<M: Sharded>() -> Program {
        let shard = Typed { machine: M::default(), codec: M::CODEC };
        Program::new::<M>(
            shard.machine.version(),
            Data::Shards(Box::new(shard), offline::group_replayer::<M>),
        )
    }

    #[cfg(feature = "redb")]
    pub(crate) fn stored<S: Store>() -> Program {
        Program::new::<StoreMachine<S>>(S::VERSION, Data::Store(Dump::of::<S>()))
    }

    fn new<M: BatchStateMachine>(version: u32, data: Data) -> Program {
        let output_hash = |bytes: &[u8]| request_hash(&decode_edited::<M::Output>(bytes).ok()?).ok();
        let (encoding, output) = (M::ENCODING, recode::<M::Output>);
        Program { version, encoding, output, output_hash, data }
    }

    pub(super) fn form(&self) -> Form {
        match self.data {
            Data::Memory(_) => Form::Memory,
            Data::Shards(..) => Form::Shards,
            #[cfg(feature = "redb")]
            Data::Store(_) => Form::Store,
        }
    }
}

/// Fails if data needs a newer build than one with the version `own`.
pub(super) fn check_version(version: u32, own: u32) -> Result<()> {
    if version <= own {
        return Ok(());
    }
    let problem = format!("the data needs version {version} of the application");
    Err(format!("{problem}, but this build has version {own}; use the newer build").into())
}

/// A state in memory.
pub(super) trait State: Send {
    fn restore(&mut self, reader: &mut dyn Read) -> Result<()>;
    /// Restores a snapshot, and checks that this build can read its own snapshot of the result.
    fn check(&mut self, reader: &mut dyn Read) -> Result<()>;
    fn snapshot(&mut self) -> Result<SnapshotView>;
    /// Fails for a state machine with its own encoding.
    fn check_codec(&self) -> Result<(), Fault>;
    fn encode(&self) -> Result<Vec<u8>, Fault>;
    fn decode(&mut self, bytes: &[u8]) -> Result<(), Fault>;
    /// Returns the number of an event in the feed or the outbox that is not above those before it.
    fn misplaced_event(&self) -> Option<u64>;
    fn into_replayer(self: Box<Self>) -> Result<Replayer>;
}

struct Typed<M> {
    machine: M,
    codec: Option<Codec<M>>,
}

impl<M> Typed<M> {
    fn codec(&self) -> Result<&Codec<M>, Fault> {
        const CUSTOM: &str = "serde can't see the state of a custom service, so it has only `replay`";
        self.codec.as_ref().ok_or_else(|| Fault::at(&[], 0, CUSTOM))
    }
}

impl<M: BatchStateMachine> State for Typed<M> {
    fn restore(&mut self, reader: &mut dyn Read) -> Result<()> {
        if self.machine.load_records()?.is_some() {
            return Err(OWN_DATABASE.into());
        }
        self.machine.restore(&Records::new(), reader)
    }

    fn check(&mut self, reader: &mut dyn Read) -> Result<()> {
        let mut bytes = Vec::new();
        self.restore(reader).and_then(|()| Ok(self.snapshot()?(&mut bytes)?))?;
        M::check_snapshot(&mut bytes.as_slice())
    }

    fn snapshot(&mut self) -> Result<SnapshotView> {
        Ok(self.machine.snapshot()?.ok_or("the state machine has no snapshots")?)
    }

    fn check_codec(&self) -> Result<(), Fault> {
        self.codec().map(drop)
    }

    fn encode(&self) -> Result<Vec<u8>, Fault> {
        (self.codec()?.encode)(&self.machine)
    }

    fn decode(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.machine = (self.codec()?.decode)(bytes)?;
        Ok(())
    }

    fn misplaced_event(&self) -> Option<u64> {
        self.machine
            .change_feed()
            .into_iter()
            .chain(offline::outboxes(&self.machine))
            .find_map(misplaced_event)
    }

    fn into_replayer(mut self: Box<Self>) -> Result<Replayer> {
        if self.machine.load_records()?.is_some() {
            return Err(OWN_DATABASE.into());
        }
        offline::replayer(self.machine)
    }
}
