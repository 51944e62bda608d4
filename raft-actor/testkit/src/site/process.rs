//! One application with or without shards, for the scenarios that hold in both forms.

use std::{collections::BTreeMap, sync::Arc};

use super::Site;
use raft_actor::{
    ClusterId, Consistency, GroupId, Groups, Node, ReadError, Sharded, ShardedNode, StartError, WriteError,
    internal::host::Host, node::AnyNode, shards::shard_of_query,
};

pub enum Process<M: Sharded> {
    Plain(Node<M>),
    Sharded(Groups, ShardedNode<M>),
}

impl<M: Sharded> Site<Process<M>> {
    /// Starts and keeps a process. With `shards`, a new cluster has that many, each in its own data group.
    pub async fn start_process(&self, number: u64, shards: Option<u32>) -> Result<(), StartError> {
        let process = match shards {
            None => Process::Plain(self.try_start(number, M::default(), |builder| builder).await?),
            Some(count) => {
                let node = self.start_shards(number, |it| it.initial_groups(count).shards(count)).await?;
                Process::Sharded(self.host(number).groups().expect("shards have groups").clone(), node)
            }
        };
        self.keep(number, process);
        Ok(())
    }
}

impl<M: Sharded> Process<M> {
    pub fn host(&self) -> Host {
        match self {
            Process::Plain(node) => node.into(),
            Process::Sharded(groups, _) => groups.into(),
        }
    }

    pub fn replicas(&self) -> BTreeMap<GroupId, Arc<dyn AnyNode>> {
        self.host().nodes()
    }

    pub async fn write(self, command: M::Command) -> Result<M::Output, WriteError> {
        match self {
            Process::Plain(node) => node.write(command).await,
            Process::Sharded(_, node) => node.write(command).await,
        }
    }

    pub async fn query(self, level: Consistency, query: M::Query) -> Result<M::Answer, ReadError> {
        match self {
            Process::Plain(node) => node.read_with(level, move |state| state.answer(query)).await,
            Process::Sharded(_, node) => {
                let shard = shard_of_query::<M>(&query, node.shard_count().await?)?;
                node.query_in(shard, level, query).await
            }
        }
    }

    /// Returns the file of a linearizable backup. Panics if the cluster can't take one.
    pub async fn backup(self) -> Vec<u8> {
        let (cluster, level) = (ClusterId(1), Consistency::Linearizable);
        let mut file = Vec::new();
        match self {
            Process::Plain(node) => {
                let backup = node.backup(level).await.expect("the cluster has a leader");
                backup.write_to(cluster, &mut file).expect("the snapshot is readable");
            }
            Process::Sharded(_, node) => {
                let mut backup = node.backup(cluster, level).await.expect("the node has the map");
                while let Some(piece) = backup.next_piece().await.expect("each group has a leader") {
                    file.extend(piece);
                }
            }
        }
        file
    }
}

impl<M: Sharded> Clone for Process<M> {
    fn clone(&self) -> Process<M> {
        match self {
            Process::Plain(node) => Process::Plain(node.clone()),
            Process::Sharded(groups, node) => Process::Sharded(groups.clone(), node.clone()),
        }
    }
}
