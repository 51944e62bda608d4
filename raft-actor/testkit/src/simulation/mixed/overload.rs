//! More writes than the cluster can apply, and long reads, beside the other faults.

use std::time::Duration;

use futures_util::future::{join, join_all};

use super::{cluster::Cluster, counters::KEYS, ingredients::Ingredient, slowness::slow};
use crate::simulation::Chance;
use raft_actor::Consistency;

pub(super) const OVERLOADED: &str = "writes refused for overload";
const LONG_READS: &str = "long reads of a store";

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
        // Some outlast their deadline. In any other state, the commands wait for a read.
        let has_store: bool = self.recipe.store.is_some();
        let read = async |(number, time, choice): (u32, Duration, u64)| {
            self.sleep(interval * number).await;
            let servers = self.servers();
            let server = servers.get((choice >> 8) as usize % servers.len().max(1))?;
            let is_served = self.read_for(time, server, choice as u8 % KEYS, Consistency::Linearizable).await;
            (is_served && has_store).then(|| self.monitor.note(LONG_READS))
        };
        let writes = join_all((0..count).map(|number| write((number, chance.number()))));
        let millis_max: u64 = if has_store { 8000 } else { 300 };
        let draw = |_| (chance.below(count.into()) as u32, chance.millis(1, millis_max), chance.number());
        join(writes, join_all((0..10).map(draw).map(read))).await;
        Some(())
    }
}
