//! Where the other nodes are.
//!
//! A node keeps a connection that works. Otherwise, it tries every address that it knows for the peer in
//! turn: from its settings, from the log, and from the peer itself. It checks the id and the
//! [disk](super::disks) that respond, so an outdated address only costs time.

use std::{collections::BTreeMap, sync::Arc};

use super::disks::Disks;
use crate::{
    actors::expected_disk::ExpectedDisk,
    core::Raft,
    model::types::{NodeId, Time},
};

/// The maximum number of nodes outside the log whose addresses are remembered.
const STRANGERS_MAX: usize = 64;

/// After this many election timeouts with a rejected node, the real one may be at another address.
const REJECTIONS_MAX: u32 = 4;

pub(super) struct Addresses {
    /// The addresses from the settings, including that of this node.
    configured: BTreeMap<NodeId, String>,
    /// The address in the settings of a process with several groups. The shard map gives a data group the
    /// addresses that group 0 uses, which are outdated right after a move.
    process: Option<String>,
    nodes: BTreeMap<NodeId, Known>,
    /// The id and the disk of the latest leader. The log of a node that joins or lags can name an older disk.
    pub(super) leader: (NodeId, u64),
}

#[derive(Default)]
struct Known {
    /// The address in the log.
    logged: Option<String>,
    /// The addresses from the log and from the settings, the more likely one first.
    listed: Vec<String>,
    /// The address of the last connection.
    in_use: Option<String>,
    /// The incarnation that the peer has reported on that connection.
    reported: Option<u64>,
    disks: Disks,
    expected: Arc<ExpectedDisk>,
    /// Whether the node has announced an address while it was unreachable.
    needs_announced: bool,
    /// How often the node was rejected since the last connection has opened.
    rejections: u32,
}

impl Known {
    fn reached(&self) -> Option<u64> {
        self.expected.disk_at(self.in_use.as_ref()?, self.reported)
    }

    /// Frees the connection if another disk than the member's has it.
    fn exclude_other_disk(&mut self, now: Time) {
        if let Some(disk) = self.reached().filter(|disk| self.expected.is_other(*disk)) {
            self.disks.exclude(disk, now);
            self.needs_announced = true;
        }
    }

    /// Returns whether the member's disk has changed.
    fn follow_disk(&mut self, node: NodeId, leader: (NodeId, u64), raft: &Raft) -> bool {
        // A replaced disk vouches too. That is void while a leader keeps this node's records up to date.
        let vouched = raft.contact(node).vouched_incarnation.filter(|_| raft.leader().is_none());
        match leader.0 == node && raft.leader() == Some(node) {
            true => self.disks.set_member(leader.1, None),
            false => self.disks.set_member(raft.contact(node).expected_incarnation, vouched),
        }
    }
}

impl Addresses {
    pub(super) fn new(configured: BTreeMap<NodeId, String>, process: Option<String>) -> Addresses {
        Addresses { configured, process, nodes: BTreeMap::new(), leader: Default::default() }
    }

    /// Reads the addresses in the log. Returns the peers that a membership change has moved.
    pub(super) fn follow_members(&mut self, raft: &Raft) -> Vec<(NodeId, String)> {
        self.nodes.retain(|node, known| known.logged.is_none() || raft.peers().contains_key(node));
        let mut moved: Vec<(NodeId, String)> = Vec::new();
        for (node, address) in raft.peers() {
            // After a move away from the configured address, only a stray node can answer there.
            let before: Option<&String> = self.nodes.get(node).and_then(|known| known.logged.as_ref());
            if before != Some(address)
                && before == self.configured.get(node)
                && raft.standing().is_settled_member
            {
                self.configured.remove(node);
            }
            let listed: Vec<String> = self.listed(*node, Some(address), raft);
            let known: &mut Known = self.nodes.entry(*node).or_default();
            known.listed = listed;
            let before: Option<String> = known.logged.replace(address.clone());
            if before.is_some_and(|before| before != *address) && raft.membership().is_changed() {
                known.in_use.take_if(|in_use| in_use != address);
                known.disks.last_address = None;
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
        let (id, members) = (raft.id(), raft.membership());
        // The logged address belongs to the recorded disk.
        let is_own = [0, raft.identity().incarnation].contains(&members.incarnation(id));
        self.listed(id, members.address(id).filter(|_| is_own || !self.configured.contains_key(&id)), raft)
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
            let is_announced = known.disks.announced().any(|announced| announced == in_use);
            (logged != in_use && is_announced).then_some((*node, logged, in_use))
        })
    }

    /// Returns the addresses to try for a node, the most likely one first.
    pub(super) fn candidates(&self, node: NodeId) -> Vec<String> {
        let Some(known) = self.nodes.get(&node) else { return Vec::new() };
        let announced = known.disks.announced().filter(|_| known.needs_announced);
        let unlisted = known.disks.last_address.iter().chain(known.disks.admitted()).chain(announced);
        distinct(known.in_use.iter().chain(&known.listed).chain(unlisted).map(String::as_str))
    }

    /// Returns the nodes for which [`Addresses::update_expected`] is due.
    pub(super) fn follow_disks(&mut self, raft: &Raft, now: Time) -> Vec<NodeId> {
        let changed = self.nodes.iter_mut().filter_map(|(node, known)| {
            let has_expired = known.disks.expire(known.in_use.as_ref(), now);
            (known.follow_disk(*node, self.leader, raft) || has_expired).then_some(*node)
        });
        changed.collect()
    }

    pub(super) fn update_expected(&mut self, node: NodeId, raft: &Raft) {
        let Some(known) = self.nodes.get_mut(&node) else { return };
        known.follow_disk(node, self.leader, raft);
        if known.reported.is_some_and(|disk| known.disks.is_member(disk)) {
            known.disks.last_address.clone_from(&known.in_use);
        }
        known.expected = Arc::new(known.disks.expected(&known.listed, raft.is_main_group()));
    }

    pub(super) fn expected(&self, node: NodeId) -> Arc<ExpectedDisk> {
        self.nodes.get(&node).map(|known| known.expected.clone()).unwrap_or_default()
    }

    /// Returns the disk at the other end of the last connection, if it is known.
    pub(super) fn reached(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node)?.reached()
    }

    /// Returns the addresses at which a rejected disk needs a connection of its own to learn the reason.
    pub(super) fn due_rejections(
        &mut self,
        node: NodeId,
        disk: u64,
        is_reachable: bool,
        now: Time,
    ) -> Vec<String> {
        let Some(known) = self.nodes.get_mut(&node) else { return Vec::new() };
        let mut due = known.disks.take_due_rejections(disk, now);
        due.retain(|address| !is_reachable || Some(address) != known.in_use.as_ref());
        due
    }

    pub(super) fn connected(&mut self, node: NodeId, address: String, disk: Option<u64>) {
        if let Some(known) = self.nodes.get_mut(&node) {
            known.reported = disk;
            (known.in_use, known.needs_announced, known.rejections) = (Some(address), false, 0);
        }
    }

    /// Called when only a rejected node with this id responds. Returns the next address to try, once that
    /// node has had time to receive the reason.
    pub(super) fn rejected(&mut self, node: NodeId) -> Option<String> {
        let known: &mut Known = self.nodes.get_mut(&node)?;
        if known.reported.is_some() && known.disks.last_address.is_some() || known.disks.admitted().is_some()
        {
            // The check of the connection has already chosen this address.
            return None;
        }
        known.rejections = (known.rejections + 1) % REJECTIONS_MAX;
        let other: &String = known.listed.iter().find(|address| Some(*address) != known.in_use.as_ref())?;
        (known.rejections == 0).then(|| other.clone())
    }

    /// Records an address that a node has sent. It counts only while the node is unreachable, because the
    /// settings may name another route to the node on purpose.
    pub(super) fn announced(
        &mut self,
        (node, disk): (NodeId, u64),
        address: &str,
        is_reachable: bool,
        now: Time,
    ) {
        let strangers = self.nodes.values().filter(|known| known.logged.is_none());
        if !self.nodes.contains_key(&node) && strangers.count() >= STRANGERS_MAX {
            return;
        }
        let known: &mut Known = self.nodes.entry(node).or_default();
        known.disks.announce(disk, address);
        known.needs_announced |= known.disks.may_be_member(disk) && (!is_reachable || known.in_use.is_none());
        if known.disks.is_member(disk) {
            known.disks.set_admitted(None, now);
            known.exclude_other_disk(now);
        }
    }

    /// Called when the leader admits an empty node with the id of a member, or refuses it with `None`.
    pub(super) fn admit(&mut self, node: NodeId, address: Option<&str>, now: Time) {
        let Some(known) = self.nodes.get_mut(&node) else { return };
        let is_repeated = known.disks.admitted().is_some_and(|admitted| Some(&**admitted) == address);
        known.disks.set_admitted(address, now);
        // A node that asks again was not reached, so it is not the one that has the connection.
        if is_repeated && known.in_use.as_deref() != address {
            known.exclude_other_disk(now);
        }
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
