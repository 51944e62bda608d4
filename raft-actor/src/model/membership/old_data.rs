//! Recognizes data in the *first layout*, which the first release wrote under the same version number.
//!
//! Every log begins with a membership, and every snapshot contains one. A membership that was stored in the
//! first layout gets a mark, which it keeps on other nodes, too. The commands after a marked membership, and
//! the state in a snapshot with one, are in the first layout. A leader whose membership is marked begins its
//! term with an unmarked copy. So every node changes the layout at the same entry, and no data is rewritten.
//!
//! The layouts cannot be confused. Both end with two varints, and the end of a varint is unambiguous. The
//! second to last is a `bool` in the second layout. In the first layout it is the genesis, a 64-bit hash.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::model::{
    membership::{Member, MemberRole, Membership, PRIORITY_DEFAULT},
    postcard_values::decode_exact,
    types::NodeId,
};

/// The mark takes the place of the version, so every storage and every transport preserves it. A release that
/// does not know the mark treats the data as too new.
const MARK: u32 = u32::MAX - 1;

/// A membership in the first layout.
#[derive(Deserialize)]
pub(crate) struct FirstMembership {
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    addresses: BTreeMap<NodeId, String>,
    priorities: BTreeMap<NodeId, u8>,
    witnesses: BTreeSet<NodeId>,
    incarnations: BTreeMap<NodeId, u64>,
    genesis: u64,
    changed: bool,
}

impl FirstMembership {
    /// Returns the marked membership, or `None` if a member has no address.
    pub(crate) fn convert(self) -> Option<Membership> {
        let mut named = self.voters.iter().chain(&self.outgoing).chain(&self.learners);
        if !named.all(|node| self.addresses.contains_key(node)) {
            return None;
        }
        let member = |node: NodeId, address: String| Member {
            address,
            role: match (self.voters.contains(&node), self.learners.contains(&node)) {
                (true, _) => MemberRole::Voter,
                (false, true) => MemberRole::Learner,
                (false, false) => MemberRole::Leaving,
            },
            is_outgoing_voter: self.outgoing.contains(&node),
            priority: self.priorities.get(&node).copied().unwrap_or(PRIORITY_DEFAULT),
            is_witness: self.witnesses.contains(&node),
            incarnation: self.incarnations.get(&node).copied().unwrap_or_default(),
        };
        let members = self.addresses.into_iter().map(|(node, address)| (node, member(node, address)));
        Some(Membership {
            members: members.collect(),
            // An initial member writes the first entry itself. If it does so with a later release, its entry
            // has no mark, and it would misread the commands that follow. Another genesis keeps it out.
            genesis: self.genesis.wrapping_neg(),
            changed: self.changed,
            version: MARK,
            ..Membership::default()
        })
    }
}

impl Membership {
    /// Decodes a membership that any release has encoded with Postcard. Returns `None` if the format is
    /// unknown.
    pub fn from_stored(bytes: &[u8]) -> Option<Membership> {
        decode_exact(bytes).or_else(|| decode_exact::<FirstMembership>(bytes)?.convert())
    }

    /// Returns whether the first release wrote the commands that follow this membership, or the snapshot that
    /// contains it. `raft-storage-file/FORMAT.md` describes this layout.
    pub fn is_first_layout(&self) -> bool {
        self.version == MARK
    }

    /// Returns whether the cluster with this genesis began with the same membership, but with the mark.
    pub(crate) fn lacks_mark_of(&self, genesis: u64) -> bool {
        !self.is_first_layout() && self.genesis != genesis && self.genesis.wrapping_neg() == genesis
    }

    /// Returns the membership that ends the first layout, or `None` if it has ended already.
    pub(crate) fn end_of_first_layout(&self) -> Option<Membership> {
        self.is_first_layout().then(|| self.clone().with_version(0))
    }

    /// Returns this membership with the version and the layout of `other`.
    pub(crate) fn with_format_of(self, other: &Membership) -> Membership {
        self.with_version(other.version.max(1))
    }
}
