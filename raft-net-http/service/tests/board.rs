//! A state machine with a feed, and a cluster that a busy machine does not disturb.

use std::{collections::BTreeMap, time::Duration};

use raft_service::{Feed, FeedView, Position, Queries, Service, Settings, StateMachine, testing::Cluster};
use serde::{Deserialize, Serialize};

use crate::{sharded::until, support::patient};

pub(crate) const CAPACITY: usize = 10;

pub(crate) const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(3200);

/// Keeps the latest events, and the number of each text. It ignores a known text, so a test can retry.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Board(Feed<String>, pub(crate) BTreeMap<String, u64>);

impl Default for Board {
    fn default() -> Board {
        Board(Feed::new(CAPACITY), BTreeMap::new())
    }
}

impl StateMachine for Board {
    type Command = String;
    /// The number of the event.
    type Output = u64;

    fn apply(&mut self, at: Position, text: String) -> u64 {
        *self.1.entry(text.clone()).or_insert_with(|| self.0.push(at, text))
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.0.view())
    }
}

impl Queries for Board {
    type Query = String;
    type Answer = bool;

    fn answer(&self, text: String) -> bool {
        assert!(!text.is_empty(), "the text is empty");
        self.1.contains_key(&text)
    }
}

/// Sets long election timeouts. [`elect`] saves the wait for the first one.
pub(crate) fn calm(mut settings: Settings) -> Settings {
    settings.raft.election_timeout_min = Duration::from_secs(3);
    settings.raft.election_timeout_max = ELECTION_TIMEOUT_MAX;
    patient(settings)
}

/// Starts elections until a write succeeds, and returns the leader.
pub(crate) async fn elect(cluster: &Cluster<Service<Board>>) -> u64 {
    until(async || {
        let raft = cluster.node(1);
        if raft.node().status().await.leader.is_none() {
            raft.node().start_election();
            return false;
        }
        raft.write("first".to_owned()).await.is_ok()
    })
    .await;
    cluster.leader().await
}
