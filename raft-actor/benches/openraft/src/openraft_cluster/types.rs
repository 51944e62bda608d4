//! The types that openraft needs. They follow its own benchmark and are as small as possible.

use std::fmt;

use bytes::Bytes;
use openraft::{
    Entry, EntryPayload, RaftTypeConfig, Vote,
    impls::{
        BoxedErrorSource, ChangeMembers, InlineBatch, Membership, OneshotResponder, leader_id_adv::LeaderId,
    },
    vote::RaftLeaderId,
};
use openraft_rt_tokio::TokioRuntime;

/// A command. Its bytes have no meaning.
#[derive(Clone, Debug)]
pub(super) struct Command(pub(super) Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// An empty output.
#[derive(Clone, Copy, Debug)]
pub(super) struct Nothing;

impl fmt::Display for Nothing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nothing")
    }
}

/// The type configuration for openraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Types;

impl RaftTypeConfig for Types {
    type D = Command;
    type R = Nothing;
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = Membership<u64, ()>;
    type MembershipEdit = ChangeMembers<u64, ()>;
    type Payload = EntryPayload<Command, Self::Membership>;
    type Entry = Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = TokioRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = BoxedErrorSource;
}
