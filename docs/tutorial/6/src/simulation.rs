use std::time::Duration;

use raft_actor_testkit::{Chance, Operation, Simulation, Workload};
use raft_service::SerdeMachine;

use super::{Command, Queue};

struct Clients;

impl Workload for Clients {
    type Machine = SerdeMachine<Queue>;
    type Query = ();
    type Answer = usize;

    fn machine(&self) -> SerdeMachine<Queue> {
        SerdeMachine::new(Queue::default())
    }

    fn next(&self, _client: u64, number: u64, chance: &mut Chance) -> Operation<Command, ()> {
        match chance.below(5) {
            0 => Operation::Read(()),
            1 => Operation::Write(Command::Take(Duration::from_secs(chance.below(5)))),
            2 => Operation::Write(Command::AddUrgent(format!("urgent task {number}"))),
            _ => Operation::Write(Command::Add(format!("task {number}"))),
        }
    }

    fn read(queue: &SerdeMachine<Queue>, _query: &()) -> usize {
        queue.jobs.len()
    }
}

#[test]
fn the_queue_survives_every_fault() {
    Simulation::new(Clients).check(1..=3);
}
