//! Decides which links are open. There is one link per process and [`Channel`]. If a process opens the same
//! link again, it no longer uses the first one, so that one is closed.
//!
//! Processes with one node id and different disks all keep their links, because the node checks the disk of
//! each message. It can't tell two copies of a disk apart, so of those, the older process keeps its links.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use futures_util::future::AbortHandle;
use raft_actor::{
    message::{Envelope, Message},
    types::{GroupId, NodeId},
};

use crate::{
    common::log_limit::LogLimit,
    peer::handshake::{Channel, HandshakeError, Process},
};

/// How long a process keeps its link after its last message, although another process uses the same node id.
/// Without a limit, a connection that sends nothing could keep a node from its peers.
const ALIVE_FOR: Duration = Duration::from_secs(2);

/// How many rejected nodes to remember, so that each rejection is logged only once.
const REJECTED_MAX: usize = 256;

/// The limit for the processes with one node id. Beyond it, the one that is silent for longest is forgotten.
const PROCESSES_MAX: usize = 4;

/// The incarnations of this many groups identify the disk of a process.
const GROUPS_MAX: usize = 16;

/// The links of an endpoint.
#[derive(Default)]
pub(super) struct Links {
    /// A process without links stays here while another one has its id, so that its disk remains known.
    senders: BTreeMap<NodeId, Vec<Sender>>,
    pub(super) opened: u64,
    pub(super) is_closed: bool,
    rejected: BTreeMap<Option<NodeId>, HandshakeError>,
    pub(super) log_limit: LogLimit,
}

struct Sender {
    /// `None` if the process does not identify itself.
    process: Option<Process>,
    address: Option<IpAddr>,
    /// When the process last opened a link, or sent a message.
    last_used: Instant,
    /// The incarnations in the messages of its lowest groups.
    disks: BTreeMap<GroupId, u64>,
    links: BTreeMap<Channel, Link>,
}

struct Link {
    number: u64,
    task: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Sender {
    fn shares_disk_with(&self, other: &Sender) -> bool {
        self.disks.iter().any(|(group, disk)| other.disks.get(group) == Some(disk))
    }

    /// Returns an error if this process is alive, and has started before `other`.
    fn check_precedence(&self, node: NodeId, other: Option<Process>) -> Result<(), HandshakeError> {
        let is_alive = !self.links.is_empty() && self.last_used.elapsed() < ALIVE_FOR;
        match self.process.zip(other) {
            Some((process, other)) if is_alive && process.started < other.started => {
                Err(HandshakeError::IdInUse { node, process, address: self.address })
            }
            _ => Ok(()),
        }
    }
}

impl Links {
    /// Adds a link and returns its number.
    pub(super) fn open(
        &mut self,
        (from, channel): (NodeId, Channel),
        process: Option<Process>,
        address: Option<IpAddr>,
        task: AbortHandle,
    ) -> Result<u64, HandshakeError> {
        if self.is_closed {
            return Err(HandshakeError::ShuttingDown);
        }
        let senders = self.senders.entry(from).or_default();
        let known = senders.iter().position(|sender| sender.process == process);
        let may_be_copy = |other: &&Sender| match known {
            Some(known) => senders[known].shares_disk_with(other),
            None => other.disks.values().all(|disk| *disk == 0),
        };
        senders.iter().filter(may_be_copy).try_for_each(|other| other.check_precedence(from, process))?;
        self.rejected.remove(&Some(from));
        self.opened += 1;
        let before = known.map(|known| senders.remove(known));
        let (disks, mut links) = before.map(|it| (it.disks, it.links)).unwrap_or_default();
        links.insert(channel, Link { number: self.opened, task });
        if senders.len() >= PROCESSES_MAX {
            senders.sort_by_key(|sender| (!sender.links.is_empty(), sender.last_used));
            senders.remove(0);
        }
        senders.push(Sender { process, address, last_used: Instant::now(), disks, links });
        Ok(self.opened)
    }

    /// Notes the disk in the messages of a link. If another process has the same one, either closes the links
    /// of that process, or returns why this link must close.
    pub(super) fn note_messages(
        &mut self,
        from: NodeId,
        number: u64,
        batch: &[Envelope],
    ) -> Result<(), HandshakeError> {
        let Some(senders) = self.senders.get_mut(&from) else { return Ok(()) };
        let has_link = |sender: &Sender| sender.links.values().any(|link| link.number == number);
        let Some(position) = senders.iter().position(has_link) else { return Ok(()) };
        senders.swap(0, position);
        let Some((sender, others)) = senders.split_first_mut() else { return Ok(()) };
        sender.last_used = Instant::now();
        // These can lack an incarnation.
        let has_disk =
            |it: &&Envelope| !matches!(it.message, Message::ShardRequest(_) | Message::ShardReply(_));
        for envelope in batch.iter().filter(has_disk) {
            sender.disks.insert(envelope.group, envelope.identity.incarnation);
            if sender.disks.len() > GROUPS_MAX {
                sender.disks.pop_last();
            }
        }
        for copy in others.iter_mut().filter(|other| sender.shares_disk_with(other)) {
            copy.check_precedence(from, sender.process)?;
            copy.links.clear();
        }
        Ok(())
    }

    /// Removes a link that has ended.
    pub(super) fn remove(&mut self, from: NodeId, number: u64) {
        let Some(senders) = self.senders.get_mut(&from) else { return };
        senders.iter_mut().for_each(|sender| sender.links.retain(|_, link| link.number != number));
        if senders.iter().all(|sender| sender.links.is_empty()) {
            self.senders.remove(&from);
        }
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.senders.clear();
    }

    /// Returns whether to log a rejection. Repeated rejections of a node for the same reason are logged only
    /// once, and the number of log messages per second is limited.
    pub(super) fn is_new_rejection(&mut self, from: Option<NodeId>, error: &HandshakeError) -> bool {
        if self.rejected.len() >= REJECTED_MAX {
            self.rejected.clear();
        }
        self.rejected.insert(from, error.clone()).as_ref() != Some(error)
            && self.log_limit.allows(Instant::now())
    }
}
