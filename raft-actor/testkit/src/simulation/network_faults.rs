//! Carries out the faults of the network.

use std::time::Duration;

use super::faults::{Fault, Target};
use crate::network::Network;
use raft_actor::{
    runtime::{Runtime, sleep},
    types::NodeId,
};

pub(super) struct NetworkFaults<'a> {
    pub(super) network: &'a Network,
    pub(super) runtime: &'a dyn Runtime,
}

impl NetworkFaults<'_> {
    /// Sets the network to normal: no lost, duplicated or reordered messages, no broken connections, and
    /// short delays.
    pub(super) fn reset(&self) {
        self.network.loss(0.0);
        self.network.duplicate(0.0);
        self.network.reorder(0.0);
        self.network.tear(0.0);
        self.network.delay(Duration::from_micros(100)..=Duration::from_millis(2));
    }

    /// Carries out a fault and ends it. `pick` selects one of the nodes `ids`.
    pub(super) async fn inject(
        &self,
        fault: Fault,
        ids: Vec<NodeId>,
        pick: impl Fn(Target) -> Option<NodeId>,
    ) -> Option<()> {
        match fault {
            Fault::Partition { sides, lasts } => {
                let is_left = |id: NodeId| sides >> (id.0 % 64) & 1 == 1;
                let pairs = ids.iter().flat_map(|one| ids.iter().map(|other| (*one, *other)));
                let cut: Vec<_> = pairs.filter(|(one, other)| is_left(*one) != is_left(*other)).collect();
                self.cut_for(&cut, lasts).await?;
            }
            Fault::Cut { one, other, both, everyone, lasts } => {
                let (one, other) = (pick(one)?, pick(other)?);
                let others = if everyone { ids } else { vec![other] };
                let mut cut: Vec<_> = others.iter().map(|other| (one, *other)).collect();
                if both {
                    cut.extend(others.iter().map(|other| (*other, one)));
                }
                cut.retain(|(one, other)| one != other);
                self.cut_for(&cut, lasts).await?;
            }
            Fault::UnreliableNetwork { loss, duplicate, reorder, delay, lasts } => {
                self.network.loss(loss as f64 / 100.0);
                self.network.duplicate(duplicate as f64 / 100.0);
                self.network.reorder(reorder as f64 / 100.0);
                self.network.delay(Duration::ZERO..=delay);
                sleep(self.runtime, lasts).await;
                self.reset();
            }
            Fault::TornLinks { percent, lasts } => {
                self.network.tear(percent as f64 / 100.0);
                sleep(self.runtime, lasts).await;
                self.network.tear(0.0);
            }
            Fault::SlowLink { one, other, by, lasts } => {
                let (one, other) = (pick(one)?, pick(other)?);
                self.network.slow(one, other, by);
                sleep(self.runtime, lasts).await;
                self.network.slow(one, other, Duration::ZERO);
            }
            _ => {}
        }
        Some(())
    }

    pub(super) async fn cut_for(&self, cut: &[(NodeId, NodeId)], lasts: Duration) -> Option<()> {
        if cut.is_empty() {
            return None;
        }
        cut.iter().for_each(|(from, to)| self.network.cut(*from, *to));
        sleep(self.runtime, lasts).await;
        cut.iter().for_each(|(from, to)| self.network.repair(*from, *to));
        Some(())
    }
}
