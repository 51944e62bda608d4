//! What may change between two releases of a state machine. The pages about migrations and the simulator
//! show this code.

use raft_service::SerdeMachine;

use super::state_machine::{Bank, Command};

// ANCHOR: pins
#[test]
fn old_commands_stay_readable() {
    let samples = [Command::Deposit("anna".into(), 10), Command::Withdraw("anna".into(), 10)];
    raft_actor_testkit::pins::check::<SerdeMachine<Bank>>("tests/commands.txt", samples);
}
// ANCHOR_END: pins

#[test]
fn a_changed_command_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("commands.txt");
    let check = |samples: &[&Command]| {
        let check = || raft_actor_testkit::pins::check::<Bank>(&file, samples.iter().copied().cloned());
        let panic = std::panic::catch_unwind(check).err()?;
        panic.downcast_ref::<String>().cloned()
    };
    let [first, second] = [Command::Deposit("anna".into(), 10), Command::Withdraw("anna".into(), 10)];
    assert!(check(&[&first]).unwrap().contains("has new samples; commit it"));
    assert_eq!(check(&[&first]), None);
    assert!(check(&[&second]).unwrap().contains("the format of a command has changed"));
    assert!(check(&[]).unwrap().contains("a sample is missing"));
    assert!(check(&[&first, &second]).unwrap().contains("has new samples"));
    assert_eq!(check(&[&first, &second]), None);
}

use raft_service::{Position, StateMachine};

/// Adds numbers. Since version 2, the sum stops at 100.
#[derive(Default)]
struct Sum(u64);

impl StateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn version(&self) -> u32 {
        2
    }

    fn apply(&mut self, at: Position, number: u64) -> u64 {
        let limit = if at.version >= 2 { 100 } else { u64::MAX };
        self.0 = self.0.saturating_add(number).min(limit);
        self.0
    }
}

#[test]
fn the_sum_has_a_limit_since_version_2() {
    let mut sum = Sum::default();
    let at = |version| Position::default().with_version(version);
    assert_eq!([sum.apply(at(1), 99), sum.apply(at(1), 9), sum.apply(at(2), 9)], [99, 108, 100]);
}

mod previous {
    use raft_actor::{Position, StateMachine};

    #[derive(Default)]
    pub(super) struct Sum(pub(super) u64);

    impl StateMachine for Sum {
        type Command = u64;
        type Output = u64;

        fn apply(&mut self, _: Position, number: u64) -> u64 {
            self.0 = self.0.saturating_add(number);
            self.0
        }
    }
}

// ANCHOR: upgrade
use raft_actor_testkit::{Chance, Operation, Release, Simulation, Workload};

struct Clients;

impl Workload for Clients {
    type Machine = Release<previous::Sum, Sum>;
    type Query = ();
    type Answer = u64;

    fn previous_machine(&self) -> Option<Self::Machine> {
        Some(Release::Previous(previous::Sum::default()))
    }

    fn machine(&self) -> Self::Machine {
        Release::Current(Sum::default())
    }

    fn next(&self, _: u64, _: u64, chance: &mut Chance) -> Operation<u64, ()> {
        if chance.once_in(2) { Operation::Read(()) } else { Operation::Write(chance.below(10)) }
    }

    fn read(machine: &Self::Machine, _: &()) -> u64 {
        match machine {
            Release::Previous(sum) => sum.0,
            Release::Current(sum) => sum.0,
        }
    }
}

#[test]
fn both_releases_get_the_same_sum() {
    Simulation::new(Clients).check(1..=3);
}
// ANCHOR_END: upgrade
