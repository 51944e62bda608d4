//! The clients, and the checks of their responses.

use std::{cell::RefCell, slice, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;

use super::{
    NO_HARM,
    cluster::Cluster,
    counters::{KEYS, Query},
    keys::KeyedWrite,
    overload::OVERLOADED,
    server::Server,
};
use crate::{
    linearizability::revisions_are_in_order,
    simulation::{Chance, EXACTLY_ONCE, LINEARIZABLE, coverage, engine::Process},
};
use raft_actor::{Consistency, WriteError, runtime::timeout};

const CLIENTS: u64 = 3;

/// The calls for each key. They continue across a restore.
pub(super) type History = RefCell<[Calls; KEYS as usize]>;

#[derive(Default)]
pub(super) struct Calls {
    /// The successful calls, for [`revisions_are_in_order`].
    pub(super) responses: Vec<(u64, u64, i64, bool)>,
    /// The number of writes that were not rejected.
    pub(super) writes_max: i64,
    pub(super) keyed: Vec<KeyedWrite>,
}

impl Cluster<'_> {
    /// Never returns.
    pub(super) async fn run_clients(&self, round: u64) {
        let client = async |number| {
            let mut chance = Chance::stream(self.seed, "client", round * CLIENTS + number);
            loop {
                self.sleep(chance.millis(1, 600)).await;
                let mut servers = self.servers();
                servers.extend(self.twin.borrow().clone());
                let Some(server) = servers.get(chance.below(servers.len() as u64) as usize) else { continue };
                let key = chance.below(KEYS.into()) as u8;
                match chance.below(5) {
                    0 => self.read(server, key, Consistency::Lease).await,
                    1 => self.read(server, key, Consistency::Linearizable).await,
                    2 if self.recipe.has_keys() => self.retry(server, key, &mut chance).await,
                    _ => self.write(server, key, *chance.pick(&[0, 0, 100, 100, 500, 5000])).await,
                };
            }
        };
        join_all((0..CLIENTS).map(client)).await;
    }

    pub(super) async fn write(&self, server: &Server, key: u8, padding: usize) -> bool {
        if self.recipe.has_keys() {
            return Box::pin(self.write_with_new_key(server, key, padding)).await;
        }
        self.write_padded(server, key, vec![1; padding].into()).await
    }

    pub(super) async fn write_padded(&self, server: &Server, key: u8, padding: Bytes) -> bool {
        let began = self.runtime.now().0;
        self.history.borrow_mut()[key as usize].writes_max += 1;
        let result = server.write((key, padding)).await;
        let calls = &mut self.history.borrow_mut()[key as usize];
        self.monitor.note(match result {
            Ok(revision) => {
                calls.responses.push((began, self.runtime.now().0, revision, true));
                coverage::ACKNOWLEDGED
            }
            Err(WriteError::Unknown) => coverage::UNKNOWN,
            Err(ref error) => {
                calls.writes_max -= 1;
                if *error == WriteError::Overloaded { OVERLOADED } else { coverage::REJECTED }
            }
        });
        result.is_ok()
    }

    pub(super) async fn read(&self, server: &Server, key: u8, level: Consistency) -> bool {
        self.read_for(Duration::ZERO, server, key, level).await
    }

    pub(super) async fn read_for(
        &self,
        time: Duration,
        server: &Server,
        key: u8,
        level: Consistency,
    ) -> bool {
        let began = self.runtime.now().0;
        let revision = server.read_for(time, level, Query { key, deviation: None }).await;
        let response = revision.map(|revision| (began, self.runtime.now().0, revision, false));
        self.history.borrow_mut()[key as usize].responses.extend(response);
        self.monitor.note(if revision.is_some() { coverage::READS } else { coverage::READS_FAILED });
        revision.is_some()
    }

    /// Checks that one of these nodes serves a read, and perhaps a write, of every key.
    pub(super) async fn serves(&self, servers: &[Server], writes: bool) -> Result<(), String> {
        let server =
            servers.get(self.runtime.random() as usize % servers.len().max(1)).ok_or("no node runs")?;
        let reader: Server = self.reader_for(server).await;
        let check = async |key| {
            if !self.read(&reader, key, Consistency::Linearizable).await {
                return Err(format!("reads fail on node {}", reader.id()));
            }
            let works = !writes || self.write(server, key, 0).await;
            works.then_some(()).ok_or_else(|| format!("writes fail on node {}", server.id()))
        };
        join_all((0..KEYS).map(check)).await.into_iter().collect()
    }

    /// A follower that differs from its leader refuses reads, so the leader must serve them.
    pub(super) async fn reader_for(&self, server: &Server) -> Server {
        let status = timeout(&*self.runtime, Duration::from_secs(1), server.main.status()).await;
        match status.and_then(|it| it.differs_from_leader.and(it.leader)) {
            Some(leader) if self.view().await.differ(server.main.group(), [server.id(), leader]) => {
                self.servers().into_iter().find(|it| it.id() == leader).unwrap_or_else(|| server.clone())
            }
            _ => server.clone(),
        }
    }

    /// Reads every key on every node, and checks all responses so far. A lost write lowers a revision.
    pub(super) async fn check_data(&self) {
        for server in &self.servers() {
            let check = async || self.serves(slice::from_ref(server), false).await;
            self.expect(NO_HARM, "after all repairs", check).await;
        }
        for (key, Calls { responses, writes_max, .. }) in self.history.borrow().iter().enumerate() {
            if let Err(what) = revisions_are_in_order(responses) {
                self.monitor.fail(LINEARIZABLE, format!("key {key}: {what}"));
            }
            if let Some((.., revision, _)) = responses.iter().find(|it| it.2 > *writes_max) {
                self.monitor.fail(EXACTLY_ONCE, format!("key {key} is {revision} after {writes_max} writes"));
            }
        }
        // The monitor reports a violation only when it polls again.
        self.sleep(super::cluster::POLL_INTERVAL).await;
    }
}
