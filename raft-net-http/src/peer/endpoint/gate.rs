//! Keeps the messages of a release before 0.1.6 from the node.
//!
//! Release 0.1.6 does not name itself either, so the endpoint greets each process that doesn't. A new node
//! learns the sender's address only from the link, so the link opens first. Until the sender responds, the
//! endpoint drops its messages, and Raft sends them again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{MutexGuard, PoisonError},
};

use actix_web::http::header::HeaderMap;
use futures_util::{StreamExt, stream::FuturesUnordered};
use raft_actor::{
    message::{Envelope, Message},
    types::NodeId,
};

use super::Endpoint;
use crate::peer::handshake::{HandshakeError, Process, RELEASE_HEADER};

/// Beyond this number, the endpoint forgets a process, and greets it again for its next link.
const PROCESSES_MAX: usize = 256;

/// A process announces its address from the settings, and one from the log of each group.
const ADDRESSES_MAX: usize = 8;

/// A sender that does not name its release.
pub(super) type Unnamed = (NodeId, Process);

/// The links of a process share this, because only one of them carries its announcements.
#[derive(Default)]
pub(super) struct Greeted {
    is_older: Option<bool>,
    announced: BTreeSet<String>,
}

impl Endpoint {
    /// Returns the sender of a new link, if its messages must pass [`Endpoint::screen`].
    pub(super) fn unnamed(
        &self,
        node: NodeId,
        headers: &HeaderMap,
    ) -> Result<Option<Unnamed>, HandshakeError> {
        if headers.contains_key(RELEASE_HEADER) {
            return Ok(None);
        }
        // Release 0.1.6 always identifies its process.
        let sender: Unnamed = (node, Process::read(headers).ok_or(HandshakeError::OlderRelease { node })?);
        match self.greeted().get(&sender).and_then(|it| it.is_older) {
            Some(true) => Err(HandshakeError::OlderRelease { node }),
            _ => Ok(Some(sender)),
        }
    }

    /// Returns whether the sender has proved to run release 0.1.6. If not, empties the batch, except for the
    /// addresses with which the node finds the sender.
    pub(super) async fn screen(
        &self,
        sender: Unnamed,
        batch: &mut Vec<Envelope>,
    ) -> Result<bool, HandshakeError> {
        let (mut is_older, announced) = self.note_addresses(sender, batch);
        if is_older.is_none() {
            is_older = self.greet(sender.0, announced).await;
            let mut greeted = self.greeted();
            let known: &mut Option<bool> = &mut greeted.entry(sender).or_default().is_older;
            *known = known.or(is_older);
        }
        match is_older {
            Some(true) => return Err(HandshakeError::OlderRelease { node: sender.0 }),
            Some(false) => {}
            None => batch.retain(|envelope| matches!(envelope.message, Message::AnnounceAddress(_))),
        }
        Ok(is_older.is_some())
    }

    fn note_addresses(&self, sender: Unnamed, batch: &[Envelope]) -> (Option<bool>, BTreeSet<String>) {
        let mut greeted = self.greeted();
        if greeted.len() >= PROCESSES_MAX {
            greeted.pop_first();
        }
        let known: &mut Greeted = greeted.entry(sender).or_default();
        for envelope in batch {
            if let Message::AnnounceAddress(announced) = &envelope.message
                && known.announced.len() < ADDRESSES_MAX
            {
                known.announced.insert(announced.address.clone());
            }
        }
        (known.is_older, known.announced.clone())
    }

    /// Also tries the addresses that the node uses, because its settings can name another route to the peer.
    async fn greet(&self, peer: NodeId, mut addresses: BTreeSet<String>) -> Option<bool> {
        let statuses = self.inbox.evidence().await.groups.into_values();
        addresses.extend(statuses.filter_map(|mut status| status.addresses.remove(&peer)));
        let transport = self.transport_for_requests();
        let mut responses =
            FuturesUnordered::from_iter(addresses.iter().map(|it| transport.is_older(peer, it)));
        while let Some(response) = responses.next().await {
            if let Ok(is_older) = response {
                return Some(is_older);
            }
        }
        None
    }

    fn greeted(&self) -> MutexGuard<'_, BTreeMap<Unnamed, Greeted>> {
        self.greeted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
