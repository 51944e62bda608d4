//! One process with its Raft groups.
//!
//! Services, witnesses and simulated machines all start in the same sequence:
//!
//! 1. **Check** that the [`DataDirectory`](data::DataDirectory) belongs to this node and this program.
//! 2. **Repair** its damaged files, if `self_repair` is on.
//! 3. **Open** the state machine, the log and the snapshots.
//! 4. **Start** the groups, and give their inbox to the transport.
//! 5. **Join** the cluster, if the node is empty.
//!
//! [`HostBuilder`](start::HostBuilder) takes the first four steps. A leader must be able to connect to a node
//! that joins, so the caller runs [`Host::join`] once its transport listens.

pub(crate) mod data;
pub(crate) mod start;

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    environment::{
        runtime::{SharedRuntime, sleep},
        transport::Inbox,
    },
    model::{
        status::Evidence,
        types::{GroupId, NodeId},
    },
    node::{
        AnyNode, Node, ShutdownOutcome, Untyped,
        groups::Groups,
        joining::{Admission, admit, ask_to_join},
    },
    state::state_machine::BatchStateMachine,
};

/// A running process with one group or several, whatever their state machines are. Clones refer to the same
/// process.
#[derive(Clone)]
pub struct Host(Replicas);

#[derive(Clone)]
enum Replicas {
    /// This node has its own connections, which [`Groups`] would share.
    One(Node<Untyped>),
    Several(Groups),
}

impl<S: BatchStateMachine> From<&Node<S>> for Host {
    fn from(node: &Node<S>) -> Host {
        Host(Replicas::One(node.cast()))
    }
}

impl From<&Groups> for Host {
    fn from(groups: &Groups) -> Host {
        Host(Replicas::Several(groups.clone()))
    }
}

impl Host {
    /// Returns the node id, which is the same in all groups.
    pub fn id(&self) -> NodeId {
        match &self.0 {
            Replicas::One(node) => node.id(),
            Replicas::Several(groups) => groups.id(),
        }
    }

    /// Returns `None` in a program with one group.
    pub fn groups(&self) -> Option<&Groups> {
        match &self.0 {
            Replicas::One(_) => None,
            Replicas::Several(groups) => Some(groups),
        }
    }

    /// Returns the node of each group, even if it has stopped.
    pub fn nodes(&self) -> BTreeMap<GroupId, Arc<dyn AnyNode>> {
        match &self.0 {
            Replicas::One(node) => BTreeMap::from([(node.group(), node.into())]),
            Replicas::Several(groups) => groups.nodes(),
        }
    }

    /// Returns the only group, or group 0. With shards, that group has every node as a member.
    pub fn main_group(&self) -> Option<Arc<dyn AnyNode>> {
        match &self.0 {
            Replicas::One(node) => Some(node.into()),
            Replicas::Several(groups) => groups.nodes().remove(&GroupId(0)),
        }
    }

    /// Returns the inbox to which a transport delivers the messages for all groups.
    pub fn inbox(&self) -> Arc<dyn Inbox> {
        match &self.0 {
            Replicas::One(node) => node.inbox(),
            Replicas::Several(groups) => groups.inbox(),
        }
    }

    pub(crate) fn runtime(&self) -> &SharedRuntime {
        match &self.0 {
            Replicas::One(node) => &node.0.runtime,
            Replicas::Several(groups) => groups.runtime(),
        }
    }

    /// See [`Node::accepts_peer`] and [`Groups::accepts_peer`].
    pub fn accepts_peer(&self, peer: NodeId) -> bool {
        match &self.0 {
            Replicas::One(node) => node.accepts_peer(peer),
            Replicas::Several(groups) => groups.accepts_peer(peer),
        }
    }

    /// Returns the input of the health model, without alarms.
    pub async fn evidence(&self) -> Evidence {
        match &self.0 {
            Replicas::One(node) => {
                let groups = BTreeMap::from([(node.group(), node.status().await)]);
                Evidence { groups, ..Evidence::default() }
            }
            Replicas::Several(groups) => groups.evidence().await,
        }
    }

    /// Asks the members to add this node if it is empty, and returns when the cluster has recorded it. Call
    /// this on every node with `self_repair`. `ask_members` returns what [`Host::admit`] has returned on each
    /// member in the node's settings.
    pub async fn join<A: Future<Output = Vec<Admission>>>(&self, ask_members: impl Fn() -> A) {
        let Some(node) = self.main_group() else { return };
        let Some(timeout) = node.known_config().map(|config| config.election_timeout_max) else { return };
        ask_to_join(node, timeout, ask_members, |time| sleep(&**self.runtime(), time)).await;
    }

    /// Responds to the request of the authenticated node `from` to join.
    pub async fn admit(&self, from: NodeId, address: &str, is_witness: bool) -> Admission {
        match self.main_group() {
            Some(member) => admit(&*member, from, address, is_witness).await,
            None => Admission::NotYet("a member runs no group 0".to_owned()),
        }
    }

    /// See [`Node::stopped`] and [`Groups::stopped`].
    pub async fn stopped(&self) -> Option<String> {
        match &self.0 {
            Replicas::One(node) => node.stopped().await,
            Replicas::Several(groups) => groups.stopped().await,
        }
    }

    /// See [`Node::shutdown`] and [`Groups::shutdown`].
    pub async fn shutdown(&self) -> ShutdownOutcome {
        match &self.0 {
            Replicas::One(node) => node.shutdown().await,
            Replicas::Several(groups) => groups.shutdown().await,
        }
    }
}
