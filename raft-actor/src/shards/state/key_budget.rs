//! Limits the idempotency keys of all shards on a node.
//!
//! Each data group gets an equal share. The leader of a full group lowers the limit in an entry before it
//! appends it. So every release applies the entry alike, and a known key still gets its output.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;

use crate::{
    model::config::Config,
    state::{
        exactly_once::command::{BuiltIn, BuiltInCommand, SessionCommand},
        state_machine::note_key_usage,
    },
};

/// Most writes store two keys, so this equals the default without shards.
const NODE_KEYS_MAX: u64 = 8_000_000;

/// What a data group and the router know about the group's keys.
#[derive(Default)]
pub(crate) struct KeyBudget {
    /// The keys after the last batch.
    count: AtomicU64,
    /// The group's share without its reserve, or 0 until this replica has appended a key.
    usual_max: AtomicU64,
}

impl KeyBudget {
    pub(super) fn note_count(&self, count: u64) {
        let has_grown: bool = self.count.swap(count, Relaxed) < count;
        if let (true, usual_max @ 1..) = (has_grown, self.usual_max.load(Relaxed)) {
            note_key_usage([(count, usual_max), (0, u64::MAX)]);
        }
    }

    /// Returns the encoded command, changed so that it adds no key if the group is full. The node has this
    /// many `groups`.
    pub(crate) fn limit(&self, command: Bytes, config: &Config, groups: usize) -> Bytes {
        let share: u64 =
            config.idempotency_node_keys_max.unwrap_or(NODE_KEYS_MAX).div_ceil(groups.max(1) as u64);
        let (count, usual_max): (u64, u64) = (self.count.load(Relaxed), share - share / 8);
        self.usual_max.store(usual_max, Relaxed);
        if count < usual_max {
            return command;
        }
        let Ok((SessionCommand::BuiltIn(BuiltInCommand(mut head)), rest)) =
            SessionCommand::take(&command, Vec::new)
        else {
            return command;
        };
        match &mut head {
            BuiltIn::Write(key, ()) | BuiltIn::Claim(key) if count >= share || !key.is_for_few_keys() => {
                key.refuse_if_new();
                head.encode_before(rest).expect("postcard encodes what it has decoded")
            }
            _ => command,
        }
    }
}
