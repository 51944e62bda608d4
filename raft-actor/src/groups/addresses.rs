//! The address of each node, which all groups share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::connection::Channel;
use crate::{
    transport::{PeerLink, Transport, TransportError},
    types::NodeId,
};

/// Knows where the nodes are, and opens connections to them.
pub(super) struct Addresses {
    known: Mutex<BTreeMap<NodeId, String>>,
    pub(super) transport: Arc<dyn Transport>,
}

impl Addresses {
    pub(super) fn new(known: BTreeMap<NodeId, String>, transport: Arc<dyn Transport>) -> Addresses {
        Addresses { known: Mutex::new(known), transport }
    }

    pub(super) fn known(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        // Only our own code runs under this lock, so the map is valid even if the lock is poisoned.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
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
        let error: TransportError = match self.open(channel, peer, &first).await {
            Ok(link) => return Ok((link, first)),
            Err(error) => error,
        };
        for other in wanted.into_iter().filter(|other| *other != first) {
            if let Ok(link) = self.open(channel, peer, &other).await {
                // The program may have set a newer address in the meantime.
                if let Some(address) = self.known().get_mut(&peer).filter(|address| **address == first) {
                    address.clone_from(&other);
                }
                return Ok((link, other));
            }
        }
        Err(error)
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
