//! A follower whose state differs from the leader's serves only local reads.
//!
//! Nobody knows which state is right, so nothing is repaired. The leader always serves, so all clients see
//! one state, and some node remains. It sends each new digest to its followers, and they ask a new leader.

use serde::{Deserialize, Serialize};

use super::{
    Consensus,
    housekeeping::{DigestsRequest, DigestsResponse},
};
use crate::{
    actors::messages::{Consistency, Read},
    codec::digest::FieldSums,
    model::{
        error::ReadError,
        extensions::{Extensions, Tagged, tag},
        message::Message,
        status::StateDigest,
        types::{LogId, NodeId, Role, Term},
    },
};

/// The id of the messages. The other requests for digests use a time.
const ID: u64 = u64::MAX;

/// Accompanies a [`DigestsResponse`] while the members run different builds.
#[derive(Clone, Serialize, Deserialize)]
struct FieldDigest {
    last: LogId,
    sums: FieldSums,
}

impl Tagged for FieldDigest {
    const TAG: u32 = tag::FIELD_DIGEST;
}

#[derive(Default)]
pub(super) struct Divergence {
    own_fields: Option<FieldDigest>,
    /// The term whose leader has sent these digests.
    pub(super) term: Option<Term>,
    leaders: (Vec<StateDigest>, Option<FieldDigest>),
    /// The newest comparison. Without a common digest, a new leader does not change it.
    verdict: Option<Verdict>,
    /// Whether a member has run another build since the last digest. A rollback keeps the state of that
    /// build, and its restart forgets the verdict.
    has_met_other_build: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Verdict {
    pub(super) last: LogId,
    differs: bool,
    pub(super) is_same_build: bool,
}

impl Divergence {
    /// Returns `None` if the leader has no comparable digest of this entry.
    fn compare(&self, own: &StateDigest) -> Option<Verdict> {
        let (digests, fields) = &self.leaders;
        let leaders: &StateDigest = digests.iter().find(|it| it.last == own.last)?;
        let is_same_build: bool = own.value.schema == leaders.value.schema;
        let mut differs: bool = own.value.hash != leaders.value.hash;
        if differs && !is_same_build {
            let [ours, theirs] =
                [&self.own_fields, fields].map(|it| it.as_ref().filter(|it| it.last == own.last));
            differs = ours?.sums.differ_from(&theirs?.sums);
        }
        Some(Verdict { last: own.last, differs, is_same_build })
    }

    fn judge(&mut self, own: &[StateDigest]) {
        let verdicts = self.verdict.into_iter().chain(own.iter().filter_map(|it| self.compare(it)));
        self.verdict = verdicts.max_by_key(|it| it.last);
    }
}

impl Consensus {
    /// A store logs rows, so its builds can't differ in their results.
    pub(super) fn compares_builds(&self) -> bool {
        self.machine_type.has_clients
            && !self.raft.executes()
            && (self.divergence.has_met_other_build
                || self.clients.screening.may_have_other_build(&self.raft, &self.peers))
    }

    pub(super) fn send_digests(&mut self, to: NodeId, id: u64) {
        let mut message =
            Extensions::of(&DigestsResponse { id, digests: self.reports.digests.recent.clone() });
        message.set(self.divergence.own_fields.as_ref().filter(|_| id == ID));
        self.peers.send(to, Message::Extension(message));
    }

    /// Called once per heartbeat interval.
    pub(super) fn check_divergence(&mut self) {
        self.divergence.has_met_other_build |= self.clients.screening.knows_other_build();
        let is_due: bool =
            !self.reports.digests.recent.is_empty() && self.divergence.term != Some(self.raft.term());
        if let Some(leader) = self.raft.leader().filter(|leader| is_due && *leader != self.raft.id()) {
            self.peers.send(leader, Message::Extension(Extensions::of(&DigestsRequest { id: ID })));
        }
    }

    pub(super) fn receive_leaders_digests(&mut self, from: NodeId, extensions: &Extensions) {
        if let Some(DigestsResponse { id: ID, digests }) = extensions.get()
            && self.raft.leader() == Some(from)
        {
            (self.divergence.term, self.divergence.leaders) =
                (Some(self.raft.term()), (digests, extensions.get()));
            self.divergence.judge(&self.reports.digests.recent);
        }
    }

    /// Called with each new digest of this node.
    pub(super) fn compare_with_leader(&mut self, last: LogId, sums: Option<FieldSums>) {
        self.divergence.has_met_other_build = self.clients.screening.knows_other_build();
        self.divergence.own_fields = sums.map(|sums| FieldDigest { last, sums });
        match self.raft.role() {
            Role::Leader => self.other_replicas().into_iter().for_each(|node| self.send_digests(node, ID)),
            _ => self.divergence.judge(&self.reports.digests.recent),
        }
    }

    /// Returns the comparison that keeps this node from serving reads.
    #[inline]
    pub(super) fn difference(&self) -> Option<Verdict> {
        self.divergence.verdict.filter(|it| it.differs && self.raft.role() != Role::Leader)
    }

    /// Operators must still be able to save a backup of each state, so this refuses only clients.
    #[inline]
    pub(super) fn refusal_of(&self, read: &Read) -> Option<ReadError> {
        self.difference().filter(|_| read.reader.is_refusable && read.consistency != Consistency::Local)?;
        let node: NodeId = self.raft.id();
        let reason: String = format!(
            "the state of node {node} differs from the leader's; use another node, and run `raftctl health`"
        );
        Some(ReadError::Unreachable { reason })
    }
}
