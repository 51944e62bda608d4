//! Carries out the faults of the network.

use std::time::Duration;

use super::{Engine, Process};
use crate::simulation::faults::Fault;
use raft_actor::types::NodeId;

impl<P: Process> Engine<P> {
    /// Sets the network to normal: no lost, duplicated or reordered messages, no broken connections, and
    /// short delays.
    pub(in crate::simulation) fn reset_network(&self) {
        self.network.loss(0.0);
        self.network.duplicate(0.0);
        self.network.reorder(0.0);
        self.network.tear(0.0);
        self.network.delay(Duration::from_micros(100)..=Duration::from_millis(2));
    }

    pub(super) async fn inject_network_fault(&self, fault: Fault) -> Option<()> {
        let ids: Vec<NodeId> = self.ids().into_keys().collect();
        match fault {
            Fault::Partition { sides, lasts } => {
                let is_left = |id: NodeId| sides >> (id.0 % 64) & 1 == 1;
                let pairs = ids.iter().flat_map(|one| ids.iter().map(|other| (*one, *other)));
                let cut: Vec<_> = pairs.filter(|(one, other)| is_left(*one) != is_left(*other)).collect();
                self.cut_for(&cut, lasts).await?;
            }
            Fault::Cut { one, other, both, everyone, lasts } => {
                let (one, other) = (self.pick_id(one)?, self.pick_id(other)?);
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
                self.sleep(lasts).await;
                self.reset_network();
            }
            Fault::TornLinks { percent, lasts } => {
                self.network.tear(percent as f64 / 100.0);
                self.sleep(lasts).await;
                self.network.tear(0.0);
            }
            Fault::SlowLink { one, other, by, lasts } => {
                let (one, other) = (self.pick_id(one)?, self.pick_id(other)?);
                self.network.slow(one, other, by);
                self.sleep(lasts).await;
                self.network.slow(one, other, Duration::ZERO);
            }
            _ => return None,
        }
        Some(())
    }

    pub(in crate::simulation) async fn cut_for(
        &self,
        cut: &[(NodeId, NodeId)],
        lasts: Duration,
    ) -> Option<()> {
        if cut.is_empty() {
            return None;
        }
        let cut = Vec::from_iter(cut.iter().map(|(from, to)| (self.host_of(*from), self.host_of(*to))));
        cut.iter().for_each(|(from, to)| self.network.cut(*from, *to));
        self.sleep(lasts).await;
        cut.iter().for_each(|(from, to)| self.network.repair(*from, *to));
        Some(())
    }
}
