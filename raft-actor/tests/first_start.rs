//! A node that crashes during its first start.

use raft_actor::{Node, NodeId, Term, entry::LogWrite, storage::LogStorage, types::HardState};
use raft_actor_testkit::{MemoryLog, Network};

use crate::support::{Sum, simulate_on_one_machine};

#[test]
fn a_node_that_has_stored_its_first_term_but_not_its_members_forms_its_cluster() {
    simulate_on_one_machine(1, async |runtime| {
        let (id, network, mut log) = (NodeId(1), Network::new(runtime.clone(), 1), MemoryLog::new());
        let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
        log.write(&[LogWrite { hard_state, ..LogWrite::default() }]).await.unwrap();
        let builder = Node::builder(id, Sum::default()).members([(id, Network::address(id))]).storage(log);
        let node = builder.transport(network.transport(id)).runtime(runtime).start().await.unwrap();
        assert_eq!(node.write(1).await, Ok(1));
    });
}
