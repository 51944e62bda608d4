//! Queries of a client, which another node answers if the first one can't.

use std::any::Any;

use super::{Attempts, Client, ClientConfig, Cluster, Shared};
use crate::{
    codec::guard::reason_of,
    environment::runtime::{Runtime, timeout},
    model::error::{ReadError, wording::QUERY_FAILED},
    node::Consistency,
    state::state_machine::{BatchStateMachine, Queries},
};

impl<S: BatchStateMachine> Client<S> {
    /// Sends a query, and returns its answer. The answer takes into account every write that succeeded before
    /// (a linearizable read).
    ///
    /// # Errors
    ///
    /// The last error, if no node could answer before the deadline. [`ReadError::Rejected`] is returned
    /// immediately.
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, ReadError>
    where
        S: Queries,
        S::Query: Clone,
    {
        self.query_with(Consistency::Linearizable, query).await
    }

    /// Does the same as [`Client::query`] with weaker rules, which makes the query cheaper.
    ///
    /// # Errors
    ///
    /// The same as [`Client::query`].
    pub async fn query_with(&self, consistency: Consistency, query: S::Query) -> Result<S::Answer, ReadError>
    where
        S: Queries,
        S::Query: Clone,
    {
        let Shared { config, runtime, cluster, .. } = &*self.0;
        cluster.query(runtime, config, consistency, query).await
    }
}

impl<S: Queries<Query: Clone>> Cluster<S> {
    /// Repeats a query until a node answers it. A query needs no session.
    pub(crate) async fn query(
        &self,
        runtime: &dyn Runtime,
        config: &ClientConfig,
        consistency: Consistency,
        query: S::Query,
    ) -> Result<S::Answer, ReadError> {
        let mut attempts = Attempts::new(runtime, config);
        let mut last = ReadError::TimedOut;
        while let Some((tried, connection, time)) = attempts.next(self) {
            let answer = timeout(runtime, time, connection.query(consistency, query.clone())).await;
            if answer.is_none() {
                connection.note_timeout();
            }
            last = match answer.unwrap_or(Err(ReadError::TimedOut)) {
                Ok(answer) => {
                    self.follow_leader(connection);
                    return Ok(answer);
                }
                Err(rejected @ ReadError::Rejected { .. }) => return Err(rejected),
                Err(error) => error,
            };
            let leader = if let ReadError::NotLeader { leader } = last { leader } else { None };
            self.prefer_another(tried, leader);
            attempts.pause().await;
        }
        Err(last)
    }
}

/// Returns the error for a panic in [`Queries::answer`]. Other nodes would panic too, so clients do not
/// retry.
pub(crate) fn failed_query(reason: String) -> ReadError {
    ReadError::Rejected { reason: format!("{QUERY_FAILED} {reason}") }
}

/// A store unwinds with a [`ReadError`] if it can answer only later.
pub(super) fn unanswered(panic: Box<dyn Any + Send>) -> ReadError {
    panic.downcast().map_or_else(|panic| failed_query(reason_of(Err(panic))), |error| *error)
}

/// Returns the error for an answer beyond an [`Allowance`](crate::state_machine::Allowance).
pub(crate) fn answer_too_large() -> ReadError {
    ReadError::Rejected { reason: "the results of this request are too large".to_owned() }
}
