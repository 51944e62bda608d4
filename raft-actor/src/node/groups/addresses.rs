//! The address of each node, which all groups share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use parking_lot::{Mutex, MutexGuard};

use super::connection::Channel;
use crate::{
    environment::transport::{PeerLink, Transport, TransportError},
    model::types::{GroupId, NodeId},
    node::running_groups::RunningGroups,
};

/// Knows where the nodes are, and opens connections to them.
pub(super) struct Addresses {
    groups: Weak<RunningGroups>,
    known: Mutex<BTreeMap<NodeId, String>>,
    pub(super) transport: Arc<dyn Transport>,
}

impl Addresses {
    pub(super) fn new(
        known: BTreeMap<NodeId, String>,
        transport: Arc<dyn Transport>,
        groups: Weak<RunningGroups>,
    ) -> Addresses {
        Addresses { groups, known: Mutex::new(known), transport }
    }

    pub(super) fn known(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        self.known.lock()
    }

    /// Tries the known address of a peer, or else `in_use`, and then the addresses that the groups ask for.
    /// Returns the link with its address, or the first error.
    pub(super) async fn connect(
        &self,
        channel: Channel,
        peer: NodeId,
        in_use: &str,
        wanted: BTreeSet<String>,
    ) -> Result<(Box<dyn PeerLink>, String), TransportError> {
        let first: String = self.known().get(&peer).map_or(in_use, String::as_str).to_owned();
        let error: TransportError = match self.open_checked(channel, peer, &first).await {
            Ok(link) => return Ok((link, first)),
            Err(error) => error,
        };
        for other in wanted.into_iter().filter(|other| *other != first) {
            if let Ok(link) = self.open_checked(channel, peer, &other).await {
                // The program may have set a newer address in the meantime.
                if let Some(address) = self.known().get_mut(&peer).filter(|address| **address == first) {
                    address.clone_from(&other);
                }
                return Ok((link, other));
            }
        }
        Err(error)
    }

    /// Returns an error if a link has reached the wrong process. The peer's lowest group decides for all,
    /// because the groups record different disks during a repair.
    pub(super) fn check(
        &self,
        peer: NodeId,
        address: &str,
        link: &dyn PeerLink,
    ) -> Result<(), TransportError> {
        let (group, disk) = link.known_disk().unzip();
        let expected =
            self.groups.upgrade().and_then(|it| it.expected_disk(group.unwrap_or(GroupId(0)), peer));
        expected.map_or(Ok(()), |expected| expected.check(peer, address, disk))
    }

    async fn open_checked(
        &self,
        channel: Channel,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        let link = self.open(channel, peer, address).await?;
        self.check(peer, address, &*link).map(|()| link)
    }

    pub(super) async fn open(
        &self,
        channel: Channel,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        match channel {
            Channel::Main => self.transport.connect(peer, address).await,
            Channel::Elections => self.transport.connect_for_elections(peer, address).await,
        }
    }
}
