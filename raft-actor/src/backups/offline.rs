//! What the subcommands and conversions of `raft-service` need. This module is no part of the stable API.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use bytes::Bytes;

use crate::{
    actors::applier::erase,
    codec::backup_file::{Header, SavedShard, ShardWriter, write_file},
    core::{KeptSnapshot, counter_floor},
    environment::runtime::system_unix_time,
    model::{
        entry::{LogState, SnapshotMeta, SnapshotView},
        membership::{Membership, decision::Verdict},
        types::{ClusterTime, LogIndex, ShardId},
    },
    shards::{Sharded, group_machine},
    state::{
        sessions::Sessions,
        state_machine::{BatchStateMachine, FeedView, Page, StateMachineError},
    },
};
pub use crate::{
    actors::applier::replay::{ReplayFailure, Replayed, Replayer},
    codec::message_pack::{
        Fault,
        edited::{
            Origin, Recode, decode_edited, difference, is_serde_snapshot, recode, recode_row, with_mark,
            without_mark,
        },
        tokens::{I128, SOME_NULL, Token, Tokens, U128},
    },
    state::{
        exactly_once::{
            outcome::{CONFLICTED, SKIPPED, is_mark},
            session_table::saved::{
                SavedKey, SavedSession, saved_keys, saved_sessions, session_table, with_keys,
            },
        },
        state_machine::named_outbox::event_key,
    },
};

/// The maximum number of shards.
pub const SHARDS_MAX: u32 = crate::shards::SHARDS_MAX;

/// Returns the replayer for a node with one group.
pub fn replayer<M: BatchStateMachine>(machine: M) -> Result<Replayer, StateMachineError> {
    Replayer::new(erase(Sessions::new(machine)))
}

/// Returns the replayer for a data group.
pub fn group_replayer<M: Sharded>() -> Result<Replayer, StateMachineError> {
    Replayer::new(erase(group_machine::<M>()))
}

/// Describes a backup for which [`contains_skipped`] holds.
pub const SKIPPED_LATER: &str = "contains a command that an operator has skipped since";

/// Returns whether a state contains a command that an operator has skipped later, according to `members`.
pub fn contains_skipped(state: &SnapshotMeta, members: &Membership) -> bool {
    members.decision().is_some_and(|it| {
        it.verdict == Verdict::Skipped
            && it.subject() <= state.last.index
            && state.membership.decided_at() < it.at
    })
}

/// Returns an index above all those that the cluster of a backup has used until now.
pub fn unused_index(last: LogIndex) -> LogIndex {
    counter_floor(last, system_unix_time())
}

/// The name with which the keys of an outbox begin, if any, and the number of an event.
pub type EventKey = (Option<&'static str>, u64);

/// Returns the views of all outboxes of a state.
pub fn outboxes<M: BatchStateMachine>(machine: &M) -> Vec<FeedView<'_>> {
    let mut views =
        Vec::from_iter((M::INFO.outbox_names)().into_iter().filter_map(|it| machine.named_outbox(it)));
    let is_new = |main: &FeedView<'_>| main.is_outbox() && !views.iter().any(|it| it.is_same_queue(*main));
    views.extend(machine.outbox_view().filter(is_new));
    views
}

/// Returns the events that these outboxes have not delivered.
pub fn waiting_events(outboxes: Vec<FeedView<'_>>) -> Result<BTreeSet<EventKey>, String> {
    let mut keys = BTreeSet::new();
    for mut outbox in outboxes {
        while let events @ [.., (last, _)] = &Page::undelivered(Some(outbox))?.events[..] {
            outbox.delivered = Some(*last);
            keys.extend(events.iter().map(|(number, _)| (outbox.key_prefix, *number)));
        }
    }
    Ok(keys)
}

/// Returns the number of the first event that is not above those before it.
pub fn misplaced_event(queue: FeedView<'_>) -> Option<u64> {
    queue.misplaced_event()
}

/// Writes the backup of one group.
pub fn write_backup(header: &Header, writer: &mut dyn Write, state: SnapshotView) -> io::Result<()> {
    write_file(header, writer, state)
}

/// What precedes the sessions and the state of a shard.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct ShardHead {
    pub index: LogIndex,
    pub time: ClusterTime,
    pub version: u32,
}

impl ShardHead {
    /// Also returns the rest of the shard.
    pub fn of(shard: &SavedShard) -> Result<(ShardHead, &[u8]), StateMachineError> {
        let ((index, time, _), rest) =
            crate::model::postcard_values::take::<(_, _, ClusterTime)>(&shard.data)?;
        Ok((ShardHead { index, time, version: shard.version }, rest))
    }
}

/// Writes the backup of a sharded cluster.
pub fn write_sharded_backup(
    header: &Header,
    shards: u32,
    writer: &mut dyn Write,
    next: &mut dyn FnMut(u32) -> Result<(ShardHead, SnapshotView), StateMachineError>,
) -> Result<(), StateMachineError> {
    let mut file = ShardWriter::new(header, shards)?;
    for shard in 0..shards {
        let (ShardHead { index, time, version }, view) = next(shard)?;
        // The group that opens the shard replaces the last number with its own time.
        let mut data = postcard::to_vec(&(index, time, ClusterTime(0)))?;
        view(&mut data)?;
        file.add(SavedShard { shard: ShardId(shard), version, data: Bytes::from(data) });
        while let Some(piece) = file.next_piece() {
            writer.write_all(&piece)?;
        }
    }
    Ok(writer.write_all(&file.finish())?)
}

/// Returns the previous snapshot if `newest` is that of a clean stop. Its storage may no longer have it.
pub fn kept_snapshot(handover: &[u8], newest: &SnapshotMeta, log: &LogState) -> Option<SnapshotMeta> {
    KeptSnapshot::find(handover, newest, &log.terms).map(|kept| kept.snapshot)
}
