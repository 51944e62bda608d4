//! Finds the [HTTP addresses](super::http_addresses) of the peers while another transport carries Raft's
//! messages.
//!
//! Every second, a node greets each member with its own HTTP address, and receives those that the member has
//! heard. So the old nodes find a new one without a restart. An address counts only after the right node has
//! responded there. A transport may wrap ours, so the first link over HTTP ends the search.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, future::join_all};
use parking_lot::Mutex;
use raft_actor::{internal::says_not_a_member, node::AnyNode, transport::TransportError, types::NodeId};
use raft_actor_protocol::Address;
use tokio::{
    sync::{Notify, mpsc},
    time::timeout,
};

use super::{
    handshake::{GREETING_HEADER, REQUEST_PATH},
    http_addresses::{HttpSettings, Member},
    transport::HttpTransport,
};

const GREET_EVERY: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The HTTP addresses that the peers have announced or passed on.
#[derive(Default)]
pub(crate) struct Discovery {
    heard: Mutex<BTreeMap<NodeId, String>>,
    has_news: Notify,
}

impl Discovery {
    /// Responds to the greeting of the authenticated node `from`.
    pub(super) fn respond(&self, from: NodeId, address: String) -> mpsc::Receiver<String> {
        let (sender, response) = mpsc::channel(1);
        self.hear(from, address);
        // The channel has room.
        let _ = sender.try_send(serde_json::json!(*self.heard.lock()).to_string());
        response
    }

    pub(crate) async fn run(
        self: Arc<Self>,
        settings: HttpSettings,
        http: HttpTransport,
        node: Arc<dyn AnyNode>,
        has_http_link: impl Fn() -> bool,
    ) {
        let mut members: BTreeSet<Member> = BTreeSet::new();
        while !node.has_stopped() && !has_http_link() {
            let status = node.status().await;
            if status.has_http_transport {
                return;
            }
            let mut current = BTreeSet::from_iter(status.membership.addresses());
            current.extend(status.addresses);
            current.extend(
                settings.members.clone().into_iter().filter(|_| !status.membership.contains(status.id)),
            );
            http.http_addresses
                .lock()
                .retain(|member, _| current.contains(member) || !members.contains(member));
            members = current;
            let own =
                members.iter().filter(|it| it.0 == status.id).find_map(|it| settings.own_address(&it.1));
            let peers = members.iter().filter(|it| it.0 != status.id);
            if let Some(own) = own {
                join_all(Vec::from_iter(peers.map(|peer| self.find(peer, &own, &settings, &http)))).await;
            } else if !settings.members.contains_key(&status.id) {
                // This node would join with its HTTP address. So it finds nobody, and its errors say why.
                http.http_addresses.lock().extend(peers.map(|peer| (peer.clone(), None)));
            }
            let _ = timeout(GREET_EVERY, self.has_news.notified()).await;
        }
        http.http_addresses.lock().retain(|member, _| !has_http_link() || !members.contains(member));
    }

    async fn find(&self, member: &Member, own: &str, settings: &HttpSettings, http: &HttpTransport) {
        // Another transport may never respond to HTTP, so the likeliest address goes first.
        let mut candidates =
            Vec::from_iter(http.http_addresses.lock().entry(member.clone()).or_default().clone());
        candidates.extend(self.heard.lock().get(&member.0).cloned());
        candidates.extend(settings.candidates(member));
        candidates.push(member.1.clone());
        let mut tried = BTreeSet::new();
        for address in candidates.into_iter().filter(|it| tried.insert(it.clone())) {
            if self.greet(member.0, &address, (settings.node, own), http).await {
                return drop(http.http_addresses.lock().insert(member.clone(), Some(address)));
            }
        }
    }

    /// Returns whether `peer` serves HTTP at `address`.
    async fn greet(&self, peer: NodeId, address: &str, own: (NodeId, &str), http: &HttpTransport) -> bool {
        let headers = [(GREETING_HEADER, own.1)];
        let mut socket = match http.open(peer, address, REQUEST_PATH, &headers, RESPONSE_BYTES_MAX).await {
            Ok((socket, _)) => socket,
            Err(TransportError::Refused { reason, .. }) => return says_not_a_member(&reason, own.0),
            Err(_) => return false,
        };
        if let Ok(Some(Ok(response))) = timeout(RESPONSE_TIMEOUT, socket.next()).await {
            let passed_on: BTreeMap<NodeId, String> =
                serde_json::from_slice(&response.into_data()).unwrap_or_default();
            for (node, address) in passed_on {
                // A node that has moved announces that itself, once it can reach this one.
                if !self.heard.lock().contains_key(&node) {
                    self.hear(node, address);
                }
            }
        }
        true
    }

    fn hear(&self, node: NodeId, address: String) {
        if Address::parse(&address).is_ok()
            && self.heard.lock().insert(node, address.clone()) != Some(address)
        {
            self.has_news.notify_one();
        }
    }
}
