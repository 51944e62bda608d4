//! Notices that this node was removed, so that its clients don't wait for a leader that ignores it.

use std::time::Duration;

use crate::{
    core::Raft,
    model::{
        config::Config,
        types::{NodeId, Role, Time},
    },
};

pub(crate) struct Removal {
    /// How long a node that has not seen its removal waits. A starting member can briefly look removed.
    delay: Duration,
    was_member: bool,
    /// The peer that takes this node for a stranger. A node that has missed its removal has no other sign.
    pub(super) refused_by: Option<NodeId>,
    since: Option<Time>,
}

impl Removal {
    pub(super) fn new(config: &Config) -> Removal {
        Removal { delay: config.election_timeout_max / 2, was_member: false, refused_by: None, since: None }
    }

    /// Returns whether this node must refuse the requests that need a leader.
    pub(super) fn follow(&mut self, raft: &Raft, now: Time) -> bool {
        let (is_member, has_leader) = (raft.membership().contains(raft.id()), raft.leader().is_some());
        self.was_member |= is_member;
        self.refused_by.take_if(|_| has_leader);
        // Until a new member has caught up, it is missing in its own log, too.
        let is_new = raft.membership().members().is_empty() || (has_leader && !self.was_member);
        let has_left = !is_new && (!is_member || self.refused_by.is_some()) && raft.role() != Role::Leader;
        self.since = has_left.then(|| self.since.unwrap_or(now));
        self.since.is_some_and(|since| (self.was_member && !is_member) || now.since(since) >= self.delay)
    }
}
