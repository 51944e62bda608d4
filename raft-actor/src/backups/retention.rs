//! How long the members want backups to stay. A backup expires only if it has expired for all of them, so a
//! mistake in the settings of one node deletes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;

use super::name::Name;
use crate::{
    environment::{
        runtime::{Runtime, timeout},
        transport::Transport,
    },
    model::{
        status::{Evidence, Status},
        types::NodeId,
    },
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings `backup_interval` and `backup_keep` of a node.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    pub(super) interval_seconds: u64,
    pub(super) keep: u64,
}

impl Retention {
    /// Returns `None` for a node that saves no backups.
    fn of(evidence: &Evidence) -> Option<Retention> {
        let seconds: u64 = evidence.settings.get("backup_interval")?.strip_suffix('s')?.parse().ok()?;
        let keep: u64 = evidence.settings.get("backup_keep")?.parse().ok()?;
        Some(Retention { interval_seconds: seconds.max(1), keep })
    }

    /// Returns how many of the backups stay. It counts intervals instead of files, so nodes that save at the
    /// same time don't shorten the history.
    pub(super) fn count_kept(self, newest_first: &[Name]) -> usize {
        let mut intervals: BTreeSet<u64> = BTreeSet::new();
        let is_kept = |name: &&Name| {
            intervals.insert(name.seconds / self.interval_seconds);
            intervals.len() as u64 <= self.keep
        };
        newest_first.iter().take_while(is_kept).count()
    }
}

/// The last known retention of each other member.
#[derive(Default)]
pub(super) struct Others {
    pub(super) known: BTreeMap<NodeId, Retention>,
    has_asked: bool,
}

impl Others {
    /// Returns `false` if the node should delete nothing yet, because no member has responded to its first
    /// request. Later requests can't block deletions, because some transports never reach the admin routes.
    pub(super) async fn ask(
        &mut self,
        own: &Status,
        transport: &dyn Transport,
        runtime: &dyn Runtime,
    ) -> bool {
        let mut peers: BTreeMap<NodeId, String> = own.membership.addresses();
        peers.remove(&own.id);
        self.known.retain(|node, _| peers.contains_key(node));
        let ask = |(node, address): (NodeId, String)| async move {
            let address: &String = own.addresses.get(&node).unwrap_or(&address);
            Some((node, timeout(runtime, RESPONSE_TIMEOUT, transport.evidence(node, address)).await?.ok()?))
        };
        let requests = Vec::from_iter(peers.clone().into_iter().map(ask));
        let responses = Vec::from_iter(join_all(requests).await.into_iter().flatten());
        for (node, evidence) in &responses {
            self.known.remove(node);
            self.known.extend(Retention::of(evidence).map(|retention| (*node, retention)));
        }
        std::mem::replace(&mut self.has_asked, true) || peers.is_empty() || !responses.is_empty()
    }
}
