//! Keeps commands out of the log that members with another build cannot decode. Such a member would accept no
//! later entry, so one command with a new field could block all writes during a rolling upgrade.
//!
//! Each node asks the other members for their build, once per connection. If all builds are equal, writes
//! don't wait. Otherwise, the leader first sends each batch of commands to the members with another or an
//! unknown build, and rejects those that one of them cannot decode. A minority that stops responding delays
//! only one batch. If it can't decode a command later, it waits and reports that as
//! [unusable](super::super::unusable) data.
//!
//! Postcard can't tell that a field is new. So with it, the checks begin only at the first built-in command.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;

use super::writes::NewWrite;
use crate::{
    actors::consensus::peers::Peers,
    core::Raft,
    model::{
        error::wording::{UNCONFIRMED, cannot_decode},
        message::{CommandCheck, Message},
        types::{NodeId, Time},
    },
    state::state_machine::{Encoding, MachineType},
};

/// The maximum total size of the commands in one check. A larger command is sent alone.
const CHECK_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Screening {
    machine_type: &'static MachineType,
    is_active: bool,
    build: u64,
    timeout: Duration,
    /// The upper 32 bits identify this run of the node.
    last_id: u64,
    peers: BTreeMap<NodeId, Build>,
    next_request_for_builds: Time,
    /// The writes that wait, in their order.
    held: VecDeque<NewWrite>,
    check: Option<Check>,
}

/// The build of a peer, compared with that of this node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Build {
    Same,
    Other,
    /// The peer is left out of checks until it responds to a request for its build.
    Silent,
}

/// The check of the first writes that wait.
struct Check {
    id: u64,
    /// For each write, why a member can't apply it.
    objections: Vec<Option<String>>,
    awaited: BTreeSet<NodeId>,
    responded: BTreeSet<NodeId>,
    deadline: Time,
}

impl Screening {
    pub(crate) fn new(machine_type: &'static MachineType, timeout: Duration, run: u32) -> Screening {
        Screening {
            machine_type,
            is_active: machine_type.encoding != Encoding::Postcard,
            build: (machine_type.build)(),
            timeout,
            last_id: u64::from(run) << 32,
            peers: BTreeMap::new(),
            next_request_for_builds: Time(0),
            held: VecDeque::new(),
            check: None,
        }
    }

    #[inline]
    pub(crate) fn is_needed(&mut self, writes: &[NewWrite]) -> bool {
        self.is_active =
            self.is_active || writes.iter().any(|it| (self.machine_type.is_built_in)(&it.command));
        self.is_active
    }

    pub(crate) fn has_other_build(&self, peer: NodeId) -> bool {
        self.peers.get(&peer) == Some(&Build::Other)
    }

    pub(crate) fn knows_other_build(&self) -> bool {
        self.peers.values().any(|it| *it == Build::Other)
    }

    /// Also counts a member that has just connected, and has not named its build yet.
    pub(crate) fn may_have_other_build(&self, raft: &Raft, peers: &Peers) -> bool {
        let is_new = |node: NodeId| !self.peers.contains_key(&node) && !peers.unreachable().contains(&node);
        self.is_active && Self::members(raft).any(|node| self.has_other_build(node) || is_new(node))
    }

    /// Called when a connection opens or breaks, because the peer may have restarted with another build.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.next_request_for_builds = Time(0);
        if let Some(check) = &mut self.check {
            check.awaited.remove(&peer);
        }
    }

    /// Called while this node accepts no writes. Puts those that wait before the new ones.
    pub(crate) fn release(&mut self, writes: &mut Vec<NewWrite>) {
        self.check = None;
        writes.splice(..0, self.held.drain(..));
    }

    /// Called while this node leads. Takes the new writes, and leaves those that it can propose now.
    pub(crate) fn screen(&mut self, writes: &mut Vec<NewWrite>, raft: &Raft, peers: &mut Peers, now: Time) {
        self.held.extend(writes.drain(..));
        while !self.held.is_empty() {
            if self.check.is_none() && !self.begin_check(raft, peers, now) {
                return self.pass_unchecked(writes, raft, peers, now);
            }
            let is_over = |check: &mut Check| check.awaited.is_empty() || now >= check.deadline;
            let Some(check) = self.check.take_if(is_over) else { return };
            self.end_check(check, writes, raft, peers);
        }
    }

    /// Returns the members whose state machine applies the log.
    fn members(raft: &Raft) -> impl Iterator<Item = NodeId> {
        let membership = raft.membership();
        membership.nodes().filter(|node| *node != raft.id() && !membership.is_witness(*node))
    }

    /// Followers do this, too, so that a new leader need not wait for the previous one.
    pub(crate) fn request_builds(&mut self, raft: &Raft, peers: &mut Peers, now: Time) {
        if !self.is_active || now < self.next_request_for_builds {
            return;
        }
        self.next_request_for_builds = now.after(self.timeout / 2);
        for node in
            Self::members(raft).filter(|node| self.peers.get(node).is_none_or(|it| *it == Build::Silent))
        {
            if peers.reachable(node).is_some() {
                peers
                    .send(node, Message::CommandCheck(CommandCheck::Request { id: 0, commands: Vec::new() }));
            }
        }
    }

    /// Sends the first writes to the members whose build may differ. Returns `false` if there is none.
    fn begin_check(&mut self, raft: &Raft, peers: &mut Peers, now: Time) -> bool {
        let may_differ = |node: &NodeId| match self.peers.get(node) {
            Some(build) => *build == Build::Other,
            None => peers.reachable(*node).is_some(),
        };
        let awaited: BTreeSet<NodeId> = Self::members(raft).filter(may_differ).collect();
        if awaited.is_empty() {
            return false;
        }
        let mut bytes: usize = 0;
        let fits = |write: &&NewWrite| {
            let is_first: bool = bytes == 0;
            bytes += 16 + write.command.len();
            is_first || bytes <= CHECK_BYTES_MAX
        };
        let commands: Vec<Bytes> =
            self.held.iter().take_while(fits).map(|write| write.command.clone()).collect();
        self.last_id += 1;
        let (id, objections) = (self.last_id, vec![None; commands.len()]);
        for node in &awaited {
            peers
                .send(*node, Message::CommandCheck(CommandCheck::Request { id, commands: commands.clone() }));
        }
        let deadline: Time = now.after(self.timeout);
        self.check = Some(Check { id, objections, awaited, responded: BTreeSet::new(), deadline });
        true
    }

    fn end_check(&mut self, check: Check, writes: &mut Vec<NewWrite>, raft: &Raft, peers: &Peers) {
        self.peers.extend(check.awaited.iter().map(|node| (*node, Build::Silent)));
        if !self.has_quorum(raft, peers, &check.responded) {
            // Otherwise, the next check would follow at once, and have the same result.
            return self.peers.extend(check.responded.iter().map(|node| (*node, Build::Silent)));
        }
        for (objection, write) in check.objections.iter().zip(self.held.drain(..check.objections.len())) {
            match objection {
                Some(reason) => reject(self.machine_type, write, reason),
                None => writes.push(write),
            }
        }
    }

    /// Passes all writes if a quorum runs this build. Otherwise, they wait until more members respond.
    fn pass_unchecked(&mut self, writes: &mut Vec<NewWrite>, raft: &Raft, peers: &Peers, now: Time) {
        if self.has_quorum(raft, peers, &BTreeSet::new()) {
            return writes.extend(self.held.drain(..));
        }
        // A node that has not switched to MessagePack yet may have forwarded these.
        let is_postcard =
            |write: &mut NewWrite| self.machine_type.rules_for(&write.command) == Encoding::Postcard;
        let mut held: Vec<NewWrite> = std::mem::take(&mut self.held).into();
        writes.extend(held.extract_if(.., is_postcard));
        self.held = held.into();
        while let Some(write) = self.held.pop_front_if(|write| write.deadline <= now) {
            reject(self.machine_type, write, UNCONFIRMED);
        }
    }

    fn has_quorum(&self, raft: &Raft, peers: &Peers, responded: &BTreeSet<NodeId>) -> bool {
        raft.membership().has_quorum(|node| {
            let decodes: bool = self.peers.get(&node) == Some(&Build::Same) || responded.contains(&node);
            decodes
                || node == raft.id()
                || (raft.membership().is_witness(node) && !peers.unreachable().contains(&node))
        })
    }

    /// Handles a message from a peer, and returns the response if it needs one.
    pub(crate) fn receive(&mut self, from: NodeId, message: CommandCheck, raft: &Raft) -> Option<Message> {
        match message {
            CommandCheck::Request { id, commands } => {
                let object = |(position, command): (u32, &Bytes)| {
                    Some((
                        position,
                        format!("{:.300}", (self.machine_type.check_command)(command).err()?.to_string()),
                    ))
                };
                // A node whose `version` is too old stores commands without reading them.
                let commands: &[Bytes] =
                    if raft.version() >= raft.membership().version() { &commands } else { &[] };
                let objections: Vec<(u32, String)> = (0..).zip(commands).filter_map(object).collect();
                Some(Message::CommandCheck(CommandCheck::Response { id, build: self.build, objections }))
            }
            CommandCheck::Response { id, build, objections } => {
                let is_same: bool = build == self.build;
                self.peers.insert(from, if is_same { Build::Same } else { Build::Other });
                let check: &mut Check = self.check.as_mut().filter(|check| check.id == id)?;
                check.awaited.remove(&from);
                check.responded.insert(from);
                for (position, cause) in objections {
                    *check.objections.get_mut(position as usize)? = Some(cannot_decode(from, &cause));
                }
                None
            }
        }
    }
}

fn reject(machine_type: &MachineType, write: NewWrite, reason: &str) {
    write.waiter.answer(Err(machine_type.rules_for(&write.command).rejection(reason.to_owned())));
}
