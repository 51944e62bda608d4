//! How a simulation runs a state machine that keeps its database on the simulated disk. This is public only
//! for the store of `raft-service`.

use raft_actor::{
    BatchStateMachine, NodeId, StartError, StateMachine, StateMachineError,
    internal::{
        SharedMonitor,
        execution::Executor,
        host::{HostError, StateRepairs},
    },
    state_machine::{RecordChange, Records},
};

use crate::{release::Release, simulation::Disk};

/// The state machine of a workload. It begins with a database of its own, which serves as the reference.
pub trait StoredMachine: StateMachine {
    fn database(&mut self) -> &mut dyn OwnDatabase;
}

/// What [`StateMachine`] lacks of a [`BatchStateMachine`] with a database.
pub trait OwnDatabase {
    /// Switches to the database on the disk of a node.
    fn open(&mut self, node: NodeId, disk: &dyn Disk) -> Result<(), StartError>;
    fn monitor(&self) -> Option<SharedMonitor>;
    fn executor(&mut self) -> Option<&mut dyn Executor>;

    fn records(&mut self) -> Result<Option<Records>, StateMachineError>;
    /// Ends a batch.
    fn commit(&mut self, changes: Vec<RecordChange>) -> Result<(), StateMachineError>;
    fn sync(&mut self) -> Result<(), StateMachineError>;
    fn rewrite(&mut self) -> Result<(), StateMachineError>;
    /// Sets the records that the next restore stores.
    fn prepare_restore(&mut self, records: Records);
}

impl<Previous: StoredMachine, Current: StoredMachine> StoredMachine for Release<Previous, Current> {
    fn database(&mut self) -> &mut dyn OwnDatabase {
        match self {
            Release::Previous(machine) => machine.database(),
            Release::Current(machine) => machine.database(),
        }
    }
}

/// A state machine that a simulated host runs as it is.
pub trait SimulatedStore: BatchStateMachine {
    /// Opens the database on the disk of a node, as `HostBuilder::start_node` expects.
    fn open(
        node: NodeId,
        disk: &dyn Disk,
        self_repair: bool,
        repairs: StateRepairs<'_>,
    ) -> Result<Self, HostError>;
}
