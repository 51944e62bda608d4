//! More writes than the cluster can apply, beside the other faults.

use std::time::Duration;

use futures_util::future::join_all;

use super::{cluster::Cluster, counters::KEYS, ingredients::Ingredient, slowness::slow};
use crate::simulation::Chance;

pub(super) const OVERLOADED: &str = "writes refused for overload";

impl Cluster<'_> {
    /// Offers three to ten times the capacity of one group, through all nodes.
    pub(super) async fn overload(&self, chance: &mut Chance) -> Option<()> {
        let (cost, factor) = (chance.millis(20, 80), 3 + chance.below(8) as u32);
        let interval: Duration = cost / factor;
        let count: u32 = chance.millis(2000, 5000).div_duration_f64(interval) as u32;
        let text: String = format!("{count} commands of {cost:?}, one every {interval:?}");
        let _fault = self.journal.begin(Ingredient::Overload, &self.runtime, text);
        let write = async |(number, choice): (u32, u64)| {
            self.sleep(interval * number).await;
            let servers = self.servers();
            let server = servers.get((choice >> 8) as usize % servers.len().max(1))?;
            Some(self.write_padded(server, choice as u8 % KEYS, slow(cost)).await)
        };
        join_all((0..count).map(|number| write((number, chance.number())))).await;
        Some(())
    }
}
