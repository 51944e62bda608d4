//! Reports the alarms of the store to the health model.

use raft_actor::{
    Consistency, Node, Sessions,
    status::{Alarm, Impact},
};

use crate::store::{AlarmKind, Store};

/// Returns the active alarms of this node's store, for `Admin::with_alarms`.
pub async fn alarms(node: Node<Sessions<Store>>) -> Vec<Alarm> {
    let read = |store: &Sessions<Store>| store.machine().alarms(AlarmKind::None);
    // If even a local read fails, the status of the node has the reason.
    node.read_with(Consistency::Local, read).await.unwrap_or_default().into_iter().map(describe).collect()
}

fn describe((member, kind): (i64, AlarmKind)) -> Alarm {
    let (impact, name, problem) = match kind {
        // The node must stay ready, because clients free the space.
        AlarmKind::NoSpace => (
            Impact::NoWrites,
            "store_full",
            "The store is full. Delete keys, and run `example-app compact REVISION`",
        ),
        _ => (
            Impact::NoService,
            "store_corrupt",
            "The store is marked as corrupt. Compare `/v3/maintenance/hashkv` on all nodes, and replace \
             those that differ",
        ),
    };
    let request = format!(r#"{{"action":"DEACTIVATE","memberID":"{member}","alarm":"{}"}}"#, kind.name());
    Alarm::new(
        impact,
        name,
        format!("{problem}. Then run `curl ADDRESS/v3/maintenance/alarm -d '{request}'` as an operator."),
    )
}
