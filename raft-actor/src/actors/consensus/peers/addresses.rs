//! Where the other nodes are.
//!
//! A node keeps a connection that works. Otherwise, it tries every address that it knows for the peer in
//! turn: from its settings, from the log, and from the peer itself. The transport checks who answers, so an
//! outdated address only costs time.

use std::collections::BTreeMap;

use crate::{core::Raft, types::NodeId};

/// The maximum number of nodes outside the log whose addresses are remembered.
const STRANGERS_MAX: usize = 64;

/// A node announces at most its address from the settings and its address from the log.
const ANNOUNCED_MAX: usize = 2;

/// After this many election timeouts with a rejected node, the real one may be at another address.
const REJECTIONS_MAX: u32 = 4;

pub(super) struct Addresses {
    /// The addresses from the settings, including that of this node.
    configured: BTreeMap<NodeId, String>,
    /// The address in the settings of a process with several groups. The shard map gives a data group the
    /// addresses that group 0 uses, which are outdated right after a move.
    process: Option<String>,
    nodes: BTreeMap<NodeId, Known>,
}

#[derive(Default)]
struct Known {
    /// The address in the log.
    logged: Option<String>,
    /// The addresses from the log and from the settings, the more likely one first.
    listed: Vec<String>,
    /// The address of the last connection.
    in_use: Option<String>,
    announced: Vec<String>,
    /// Whether the node has announced an address while it was unreachable.
    needs_announced: bool,
    /// How often the node was rejected since the last connection has opened.
    rejections: u32,
}

impl Addresses {
    pub(super) fn new(configured: BTreeMap<NodeId, String>, process: Option<String>) -> Addresses {
        Addresses { configured, process, nodes: BTreeMap::new() }
    }

    /// Reads the addresses in the log. Returns the peers that a membership change has moved.
    pub(super) fn follow_members(&mut self, raft: &Raft) -> Vec<(NodeId, String)> {
        self.nodes.retain(|node, known| known.logged.is_none() || raft.peers().contains_key(node));
        let mut moved: Vec<(NodeId, String)> = Vec::new();
        for (node, address) in raft.peers() {
            // After a move away from the configured address, only a stray node can answer there.
            let before: Option<&String> = self.nodes.get(node).and_then(|known| known.logged.as_ref());
            if before != Some(address) && before == self.configured.get(node) && raft.is_settled_member() {
                self.configured.remove(node);
            }
            let listed: Vec<String> = self.listed(*node, Some(address), raft);
            let known: &mut Known = self.nodes.entry(*node).or_default();
            known.listed = listed;
            let before: Option<String> = known.logged.replace(address.clone());
            if before.is_some_and(|before| before != *address) && raft.membership().is_changed() {
                known.in_use = None;
                moved.push((*node, address.clone()));
            }
        }
        moved
    }

    /// Until the first membership change, the log contains only what some node once had in its settings.
    fn listed(&self, node: NodeId, logged: Option<&str>, raft: &Raft) -> Vec<String> {
        let configured: Option<&str> = self.configured.get(&node).map(String::as_str);
        let logged: Option<&str> = logged.filter(|_| raft.membership().is_changed() || configured.is_none());
        distinct(logged.into_iter().chain(configured))
    }

    /// Returns the addresses at which this node may be reachable, the more likely one first.
    fn own(&self, raft: &Raft) -> Vec<String> {
        self.listed(raft.id(), raft.membership().address(raft.id()), raft)
    }

    /// Returns the addresses that this node tells its peers, the more likely one first.
    pub(super) fn to_announce(&self, raft: &Raft) -> Vec<String> {
        let own: Vec<String> = self.own(raft);
        distinct(own.first().into_iter().chain(self.process.as_ref().or(own.last())).map(String::as_str))
    }

    /// Returns the logged and the current address of each peer that this node reaches elsewhere than the log
    /// says. The peer must have named that address itself, because a route in the settings can be private.
    pub(super) fn moved(&self) -> impl Iterator<Item = (NodeId, &String, &String)> {
        self.nodes.iter().filter_map(|(node, known)| {
            let (logged, in_use) = (known.logged.as_ref()?, known.in_use.as_ref()?);
            (logged != in_use && known.announced.contains(in_use)).then_some((*node, logged, in_use))
        })
    }

    /// Returns the addresses to try for a node, the most likely one first.
    pub(super) fn candidates(&self, node: NodeId) -> Vec<String> {
        let Some(known) = self.nodes.get(&node) else { return Vec::new() };
        let announced = known.announced.iter().rev().filter(|_| known.needs_announced);
        distinct(known.in_use.iter().chain(&known.listed).chain(announced).map(String::as_str))
    }

    pub(super) fn connected(&mut self, node: NodeId, address: String) {
        if let Some(known) = self.nodes.get_mut(&node) {
            (known.in_use, known.needs_announced, known.rejections) = (Some(address), false, 0);
        }
    }

    /// Called when only a rejected node with this id responds. Returns the next address to try, once that
    /// node has had time to receive the reason.
    pub(super) fn rejected(&mut self, node: NodeId) -> Option<String> {
        let known: &mut Known = self.nodes.get_mut(&node)?;
        known.rejections = (known.rejections + 1) % REJECTIONS_MAX;
        let other: &String = known.listed.iter().find(|address| Some(*address) != known.in_use.as_ref())?;
        (known.rejections == 0).then(|| other.clone())
    }

    /// Records an address that a node has sent. It counts only while the node is unreachable, because the
    /// settings may name another route to the node on purpose.
    pub(super) fn announced(&mut self, node: NodeId, address: String, is_reachable: bool) {
        let strangers = self.nodes.values().filter(|known| known.logged.is_none());
        if !self.nodes.contains_key(&node) && strangers.count() >= STRANGERS_MAX {
            return;
        }
        let known: &mut Known = self.nodes.entry(node).or_default();
        known.needs_announced |= !is_reachable || known.in_use.is_none();
        known.announced.retain(|announced| *announced != address);
        known.announced.push(address);
        known.announced.drain(..known.announced.len().saturating_sub(ANNOUNCED_MAX));
    }

    /// Returns the most likely address of this node and of each peer, or of every known node if the log has
    /// no members of the real cluster.
    pub(super) fn in_use(&self, raft: &Raft) -> BTreeMap<NodeId, String> {
        if raft.membership().members().is_empty() || raft.has_yielded() {
            let announced = self
                .nodes
                .keys()
                .filter_map(|node| Some((*node, self.candidates(*node).into_iter().next()?)));
            return self.configured.clone().into_iter().chain(announced).collect();
        }
        // No node can see where the others reach it. If the settings have proved to be newer than the log for
        // a peer, they probably are for this node, too.
        let mut own: Vec<String> = self.own(raft);
        let uses_settings = |it: &Known| it.in_use.is_some() && it.in_use.as_ref() == it.listed.get(1);
        if raft.peers().is_empty() || self.nodes.values().any(uses_settings) {
            own.reverse();
        }
        let all = raft.peers().keys().map(|node| (*node, self.candidates(*node))).chain([(raft.id(), own)]);
        all.filter_map(|(node, addresses)| Some((node, addresses.into_iter().next()?))).collect()
    }
}

fn distinct<'a>(addresses: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut distinct: Vec<String> = Vec::new();
    for address in addresses {
        if !distinct.iter().any(|known| known == address) {
            distinct.push(address.to_owned());
        }
    }
    distinct
}
