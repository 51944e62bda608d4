//! A node that crashes during its first start.

use raft_actor::{Term, entry::LogWrite, storage::LogStorage, types::HardState};
use raft_actor_testkit::MemoryLog;

use crate::support::{Sum, simulate_on_one_machine, single_node};

#[test]
fn a_node_that_has_stored_its_first_term_but_not_its_members_forms_its_cluster() {
    simulate_on_one_machine(1, async |runtime| {
        let mut log = MemoryLog::new();
        let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
        log.write(&[LogWrite { hard_state, ..LogWrite::default() }]).await.unwrap();
        let node = single_node(&runtime, Sum::default()).storage(log).start().await.unwrap();
        assert_eq!(node.write(1).await, Ok(1));
    });
}
