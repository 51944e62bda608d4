//! What a sharded node adds to its [`Groups`]: a mailbox for requests, and the layout for the health model.

use std::{any::Any, collections::BTreeSet, sync::Arc};

use tokio::sync::mpsc;

use crate::{
    groups::Groups,
    message::Envelope,
    node::running_groups::Extension,
    runtime::Watch,
    status::{Evidence, ShardLayout},
    types::GroupId,
};

const SHARD_MESSAGES_MAX: usize = 1 << 16;

pub(super) struct ShardExtension {
    /// Receives the requests for shards and their replies. If it is full, they are dropped and time out.
    mailbox: mpsc::Sender<Envelope>,
    pub(super) layout: Watch<Arc<ShardLayout>>,
}

impl ShardExtension {
    /// Adds the extension to `groups`. Also returns the other end of its mailbox.
    pub(super) fn attach(groups: &Groups) -> (Arc<ShardExtension>, mpsc::Receiver<Envelope>) {
        let (mailbox, messages) = mpsc::channel(SHARD_MESSAGES_MAX);
        let extension = Arc::new(ShardExtension { mailbox, layout: Watch::default() });
        groups.set_extension(extension.clone());
        (extension, messages)
    }
}

impl Extension for ShardExtension {
    fn deliver(&self, envelope: Envelope) -> bool {
        self.mailbox.try_send(envelope).is_ok()
    }

    fn evidence(&self) -> Evidence {
        Evidence { layout: Some(Arc::unwrap_or_clone(self.layout.get())), ..Evidence::default() }
    }
}

impl Groups {
    /// Returns the data groups of a sharded cluster, including those on other nodes. The set is empty until
    /// this node has the shard map. Returns `None` if the application is not sharded.
    pub fn data_groups(&self) -> Option<BTreeSet<GroupId>> {
        let extension: Arc<dyn Any> = self.extension()?;
        Some(extension.downcast_ref::<ShardExtension>()?.layout.get().members.keys().copied().collect())
    }
}
