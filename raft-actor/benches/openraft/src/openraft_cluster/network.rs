//! A network of function calls: each request is a direct call of the receiving node.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock},
};

use openraft::{
    OptionalSend, RaftNetworkFactory,
    alias::{SnapshotOf, VoteOf},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, RaftNetworkV2},
    raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse},
};

use super::{Member, Types};

/// Finds a node by its id. All nodes are available after the last one has started.
#[derive(Clone)]
pub(super) struct LocalNetwork {
    members: Arc<OnceLock<BTreeMap<u64, Member>>>,
}

/// A connection to one node.
pub(super) struct LocalConnection {
    to: u64,
    network: LocalNetwork,
}

impl LocalNetwork {
    pub(super) fn new(members: Arc<OnceLock<BTreeMap<u64, Member>>>) -> LocalNetwork {
        LocalNetwork { members }
    }
}

impl RaftNetworkFactory<Types> for LocalNetwork {
    type Network = LocalConnection;

    async fn new_client(&mut self, target: u64, (): &()) -> LocalConnection {
        LocalConnection { to: target, network: self.clone() }
    }
}

impl LocalConnection {
    fn member(&self) -> Result<&Member, Unreachable<Types>> {
        let found = self.network.members.get().and_then(|members| members.get(&self.to));
        found.ok_or_else(|| Unreachable::new(&io::Error::other("this node has not started")))
    }
}

fn unreachable(error: impl std::error::Error + 'static) -> Unreachable<Types> {
    Unreachable::new(&error)
}

impl RaftNetworkV2<Types> for LocalConnection {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(self.member()?.append_entries(request).await.map_err(unreachable)?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.member()?.vote(request).await.map_err(unreachable)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Vec<u8>>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.member()?.install_full_snapshot(vote, snapshot).await.map_err(unreachable)?)
    }
}
