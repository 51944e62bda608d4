//! Writes with idempotency keys, and their retries.

use bytes::Bytes;

use super::{
    cluster::Cluster,
    outboxes::{Event, MARK},
    server::Server,
};
use crate::simulation::{Chance, EXACTLY_ONCE, coverage};
use raft_actor::{
    WriteError,
    error::SessionError,
    internal::{KeyRefusal, KeyedRequest},
};

const REPEATED: &str = "retries that got the first output";
const RESOLVED: &str = "unknown outcomes resolved by a key";
const REUSED: &str = "keys refused for another request";

/// A write that may have been applied. Its position among those of its counter is its idempotency key.
#[derive(Clone)]
pub(super) struct KeyedWrite {
    began: u64,
    padding: Bytes,
    count: Option<i64>,
}

impl Cluster<'_> {
    fn request(&self, counter: u8, position: usize, fingerprint: u64) -> KeyedRequest {
        let mut key = ((position as u128) << 8 | u128::from(counter)).to_be_bytes();
        // A store reads a chunk from disk for each key with the same first bytes, so only a few share them.
        key[0] = if self.recipe.store.is_some() { position as u8 } else { 0 };
        KeyedRequest { key, user: Some([counter; 8]), fingerprint }
    }

    pub(super) async fn write_with_new_key(&self, server: &Server, counter: u8, padding: usize) -> bool {
        let (began, padding) = (self.runtime.now().0, Bytes::from([MARK, &vec![1; padding]].concat()));
        let position = {
            let calls = &mut self.history.borrow_mut()[counter as usize];
            // A retry can apply even a rejected write.
            calls.writes_max += 1;
            calls.keyed.push(KeyedWrite { began, padding, count: None });
            calls.keyed.len() - 1
        };
        self.send_keyed(server, counter, position).await
    }

    /// Repeats an earlier write, usually a recent one. Sometimes sends another request with its key instead.
    pub(super) async fn retry(&self, server: &Server, counter: u8, chance: &mut Chance) -> bool {
        let writes = self.history.borrow()[counter as usize].keyed.clone();
        let reach = *chance.pick(&[2, 5, writes.len() as u64 + 1]);
        let back = chance.below(reach) as usize;
        let Some(position) = writes.len().checked_sub(back + 1) else { return false };
        if writes[position].count.is_none() || !chance.once_in(4) {
            return self.send_keyed(server, counter, position).await;
        }
        // The next counter is usually in another shard.
        let other = ((counter + 1) % super::counters::KEYS, Bytes::new());
        match server.write_keyed(self.request(counter, position, 1 << 32 | 1 << 16), other).await {
            Ok(Err(KeyRefusal { error: SessionError::KeyReused, .. })) => self.monitor.note(REUSED),
            Ok(output) => self.monitor.fail(EXACTLY_ONCE, format!("a reused key gets {output:?}")),
            Err(_) => {}
        }
        false
    }

    async fn send_keyed(&self, server: &Server, counter: u8, position: usize) -> bool {
        let KeyedWrite { began, padding, .. } =
            self.history.borrow()[counter as usize].keyed[position].clone();
        let is_retry = self.runtime.now().0 > began;
        let result = server.write_keyed(self.request(counter, position, 0), (counter, padding)).await;
        let calls = &mut self.history.borrow_mut()[counter as usize];
        match (&result, calls.keyed[position].count) {
            (Ok(Ok(count)), None) => {
                calls.keyed[position].count = Some(*count);
                calls.responses.push((began, self.runtime.now().0, *count, true));
                self.monitor.note(if is_retry { RESOLVED } else { coverage::ACKNOWLEDGED });
            }
            (Ok(Ok(count)), Some(first)) if *count == first => self.monitor.note(REPEATED),
            (Ok(output), first) => self
                .monitor
                .fail(EXACTLY_ONCE, format!("a write of key {counter} gets {first:?}, and then {output:?}")),
            (Err(WriteError::Unknown), _) => self.monitor.note(coverage::UNKNOWN),
            (Err(_), _) => self.monitor.note(coverage::REJECTED),
        }
        result.is_ok()
    }

    pub(super) fn acknowledged_events(&self) -> Vec<Event> {
        let history = self.history.borrow();
        let all =
            (0..).zip(history.iter()).flat_map(|(id, it)| it.keyed.iter().map(move |it| (id, it.count)));
        all.filter_map(|(counter, count)| Some((counter, count?))).collect()
    }
}
