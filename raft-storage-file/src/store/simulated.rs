//! Runs a store on the disks of simulated nodes.

use std::sync::Arc;

use raft_actor::{
    BatchStateMachine, NodeId, StartError, StateMachineError,
    internal::{
        Backend, SharedMonitor,
        execution::Executor,
        host::{HostError, NeedsLeader, StateRepairs},
    },
    state_machine::{RecordChange, Records},
};
use raft_actor_testkit::{
    simulation::{Disk, Simulation, Workload},
    stored::{OwnDatabase, SimulatedStore, StoredMachine},
};

use super::{Standalone, Store, StoreMachine, opening::Place};
use crate::testing::{simulated_disk::SimulatedDisk, simulation::SimulatedStorage};

/// Returns a simulation in which each node keeps its log and its store in files on a simulated disk. Needs
/// the feature `simulator` of `raft-service`.
///
/// The machine of the workload is a [`Standalone`], or a [`Release`](raft_actor_testkit::Release) of two.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// # store::tables! { const MAP: Table<u64, u64> = Table::new("map"); }
/// # struct Map;
/// # impl Store for Map {
/// #     type Command = (u64, u64); type Output = (); const TABLES: &[&dyn AnyTable] = TABLES;
/// #     fn apply(tables: &mut Transaction, _: Position, (key, value): (u64, u64)) -> StoreResult<()> {
/// #         tables.insert(MAP, &key, &value)
/// #     }
/// #     fn is_refusal(_: &()) -> bool { false }
/// # }
/// use raft_actor_testkit::{Chance, Operation, Workload};
///
/// struct Clients;
///
/// impl Workload for Clients {
///     type Machine = Standalone<Map>;
///     type Query = u64;
///     type Answer = Option<u64>;
///
///     fn machine(&self) -> Standalone<Map> {
///         Standalone::new()
///     }
///
///     fn next(&self, _client: u64, number: u64, chance: &mut Chance) -> Operation<(u64, u64), u64> {
///         let key = chance.below(10);
///         if chance.once_in(3) { Operation::Read(key) } else { Operation::Write((key, number)) }
///     }
///
///     fn read(store: &Standalone<Map>, key: &u64) -> Option<u64> {
///         store.view().get(MAP, key).unwrap()
///     }
/// }
///
/// store::simulation(Clients).check(1..=1);
/// ```
pub fn simulation<W: Workload<Machine: StoredMachine>>(workload: W) -> Simulation<W> {
    Simulation::new(workload).disks(|seed| Arc::new(SimulatedStorage::new(seed))).with_own_databases()
}

impl Place {
    pub(super) fn simulated(disk: Arc<SimulatedDisk>, node: NodeId, self_repair: bool) -> Place {
        Place {
            disk,
            is_exposed: false,
            data: "/node".into(),
            node,
            self_repair,
            sees_all_entries: true,
            is_offline: false,
        }
    }

    pub(super) fn standalone(disk: Arc<SimulatedDisk>, node: NodeId) -> Place {
        Place { sees_all_entries: false, ..Place::simulated(disk, node, false) }
    }
}

fn files_of(disk: &dyn Disk) -> Result<Arc<SimulatedDisk>, StartError> {
    let files = disk.files().and_then(|files| files.downcast().ok());
    files
        .ok_or_else(|| StartError::Load("the disks have no files for a store; use `SimulatedStorage`".into()))
}

impl<S: Store> StoreMachine<S> {
    #[doc(hidden)]
    pub fn on_simulated_disk(node: NodeId, disk: &dyn Disk) -> Result<StoreMachine<S>, StartError> {
        StoreMachine::open(&Place::simulated(files_of(disk)?, node, false), None).map_err(StartError::Load)
    }
}

impl<S: Store> StoredMachine for Standalone<S> {
    fn database(&mut self) -> &mut dyn OwnDatabase {
        self
    }
}

impl<S: Store> OwnDatabase for Standalone<S> {
    fn open(&mut self, node: NodeId, disk: &dyn Disk) -> Result<(), StartError> {
        let place = Place::standalone(files_of(disk)?, node);
        self.machine = StoreMachine::open(&place, None).map_err(StartError::Load)?;
        Ok(())
    }

    fn monitor(&self) -> Option<SharedMonitor> {
        self.machine.monitor()
    }

    fn executor(&mut self) -> Option<&mut dyn Executor> {
        self.machine.executor()
    }

    fn records(&mut self) -> Result<Option<Records>, StateMachineError> {
        self.machine.load_records()
    }

    fn commit(&mut self, mut changes: Vec<RecordChange>) -> Result<(), StateMachineError> {
        self.machine.write(|_| Ok(std::mem::take(&mut changes)))
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        self.machine.sync()
    }

    fn rewrite(&mut self) -> Result<(), StateMachineError> {
        self.machine.rewrite()
    }

    fn prepare_restore(&mut self, records: Records) {
        self.records = records;
    }
}

impl<S: Store> SimulatedStore for StoreMachine<S> {
    fn open(
        node: NodeId,
        disk: &dyn Disk,
        self_repair: bool,
        repairs: StateRepairs<'_>,
    ) -> Result<Self, HostError> {
        let opened = StoreMachine::open(&Place::simulated(files_of(disk)?, node, self_repair), repairs);
        opened.map_err(|error| if error.is::<NeedsLeader>() { error } else { StartError::Load(error).into() })
    }
}
