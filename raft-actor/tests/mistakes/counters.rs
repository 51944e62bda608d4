//! The application of these tests. Each counter has a shard of its own.

use std::io;

use raft_actor::{
    Position, Queries, Sharded, SnapshotView, StateMachine, StateMachineError, shards::shard_of,
};

/// The number of counters, of shards, and of data groups.
pub(super) const COUNTERS: u8 = 2;

#[derive(Default)]
pub(super) struct Counters([u64; COUNTERS as usize]);

impl StateMachine for Counters {
    type Command = u8;
    type Output = u64;

    fn apply(&mut self, _: Position, counter: u8) -> u64 {
        self.0[counter as usize] += 1;
        self.0[counter as usize]
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let values = self.0;
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &values)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

impl Queries for Counters {
    type Query = u8;
    type Answer = u64;

    fn answer(&self, counter: u8) -> u64 {
        self.0[counter as usize]
    }
}

impl Sharded for Counters {
    fn command_key(counter: &u8) -> Option<impl AsRef<[u8]>> {
        (0..=u8::MAX).map(|key| [key]).find(|key| shard_of(key, COUNTERS.into()).0 == u32::from(*counter))
    }

    fn query_key(counter: &u8) -> Option<impl AsRef<[u8]>> {
        Counters::command_key(counter)
    }
}
