//! Faults in a cluster of cores: crashed nodes, lost data and cut links.

use std::rc::Rc;

use super::{BareCores, Disk, LogWork, Machine};
use raft_actor::types::{LogIndex, NodeId};
use raft_actor_testkit::invariants::Violation;

impl BareCores {
    /// Stops a node. All unflushed writes and all messages in flight to this node are lost.
    pub fn crash(&mut self, id: NodeId) {
        self.wire.retain(|mail| mail.to != id);
        if let Some(node) = self.nodes.get_mut(&id) {
            let node = Rc::make_mut(node);
            node.raft = None;
            node.unflushed.clear();
            node.unstored.clear();
            node.waiting.clear();
            node.machine = Machine::default();
            node.written = node.disk.clone();
        }
    }

    /// Stops a node while its disk is processing the oldest `writes` writes. After the crash, the disk
    /// contains their term and vote and the first `entries` of their entries. The contract of
    /// [`LogStorage`](raft_actor::storage::LogStorage) allows this.
    pub fn crash_while_writing(
        &mut self,
        id: NodeId,
        writes: usize,
        entries: usize,
    ) -> Result<(), Violation> {
        if let Some(node) = self.nodes.get_mut(&id) {
            let node = Rc::make_mut(node);
            let group = node.unflushed.iter().take(writes).map_while(|work| match work {
                LogWork::Write(write) => Some(write.clone()),
                LogWork::Purge(_) => None,
            });
            let group: Vec<_> = group.collect();
            let held = node.disk.hard_state;
            node.disk.write_part(&group, entries);
            self.invariants.rewritten(id, held, node.disk.hard_state, node.disk.recovered())?;
        }
        self.crash(id);
        Ok(())
    }

    /// Starts a stopped node again. It recovers from its disk.
    pub fn restart(&mut self, id: NodeId) -> Result<(), Violation> {
        match self.nodes.get(&id).filter(|node| node.raft.is_none()) {
            Some(node) => self.place(id, node.disk.clone()),
            None => Ok(()),
        }
    }

    /// Removes the entries from `from` on from the log of a node that is down, and fences the node. The
    /// repair of a damaged log does the same.
    pub fn damage(&mut self, id: NodeId, from: LogIndex) {
        self.change_disk(id, |disk| disk.damage(from));
    }

    /// Erases the disk of a node that is down. A correct storage never loses its data like this.
    pub fn wipe(&mut self, id: NodeId) {
        self.put_back(id, Disk::default());
    }

    /// Replaces the disk of a node that is down with an older copy. Operators must never do this.
    pub fn put_back(&mut self, id: NodeId, copy: Disk) {
        self.change_disk(id, |disk| *disk = copy);
    }

    fn change_disk(&mut self, id: NodeId, change: impl FnOnce(&mut Disk)) {
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.raft.is_none()) {
            let node = Rc::make_mut(node);
            change(&mut node.disk);
            node.written = node.disk.clone();
        }
    }

    /// Cuts the link between two nodes in both directions. Messages in flight are lost when they would be
    /// delivered.
    pub fn cut(&mut self, one: NodeId, other: NodeId) {
        self.cut.extend([(one, other), (other, one)]);
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Changes the seed from which a node draws its election timeouts.
    pub fn reseed(&mut self, id: NodeId, seed: u64) {
        self.seeds.insert(id, seed);
    }
}
