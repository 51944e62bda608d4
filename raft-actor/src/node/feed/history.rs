//! Tells the events of this cluster from those of another one with the same numbers.
//!
//! An id is a number, a hyphen, and the marks of a few members' disks. It belongs to this history while one
//! of those disks is a member, so a repair or a new machine does not disturb the readers.

use std::{fmt::Write, sync::Arc};

use crate::{BatchStateMachine, Node, actors::consensus::peers::ExpectedPeers};

const MARKS_MAX: usize = 3;
const MARK_DIGITS: usize = 8;

/// No feed has this number, so its reader gets `Behind`.
const FOREIGN: u64 = u64::MAX;

/// Stands for an id that an empty node can't check. Its reader gets an error, and tries again.
pub(super) const UNCHECKED: u64 = u64::MAX - 1;

/// Writes and reads the ids of events. This type is public only for `raft-service`.
#[derive(Clone)]
pub struct FeedHistory {
    members: Arc<ExpectedPeers>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl FeedHistory {
    pub fn of<S: BatchStateMachine>(node: &Node<S>) -> FeedHistory {
        FeedHistory { members: node.0.expected_peers.clone() }
    }

    pub(super) fn id_of(&self, number: u64) -> String {
        let mut id = number.to_string();
        for (position, mark) in self.members.history_marks().into_iter().take(MARKS_MAX).enumerate() {
            let _ = write!(id, "{}{mark:0MARK_DIGITS$x}", if position == 0 { "-" } else { "" });
        }
        id
    }

    /// Returns `None` for a malformed id. A plain number, or any id without a `history`, counts as ours.
    pub fn number_of(history: Option<&FeedHistory>, id: &str) -> Option<u64> {
        let Some((number, marks)) = id.split_once('-') else { return id.parse().ok() };
        let parse = |digits: &[u8]| {
            u32::from_str_radix(str::from_utf8(digits).ok().filter(|it| it.len() == MARK_DIGITS)?, 16).ok()
        };
        let marks: Vec<u32> = marks.as_bytes().chunks(MARK_DIGITS).map(parse).collect::<Option<_>>()?;
        let number = number.parse().ok().filter(|_| (1..=MARKS_MAX).contains(&marks.len()))?;
        let Some(FeedHistory { members, .. }) = history else { return Some(number) };
        Some(match members.history_marks() {
            ours if ours.iter().any(|it| marks.contains(it)) => number,
            ours if ours.is_empty() && members.own_disk() != 0 => UNCHECKED,
            _ => FOREIGN,
        })
    }
}
