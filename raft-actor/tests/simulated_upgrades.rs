//! The simulator accepts an upgrade that adds a field to the state, and rejects one that loses data.

use std::marker::PhantomData;

use raft_actor::{Position, SerdeMachine, StateMachine};
use raft_actor_testkit::{Chance, Operation, Release, Simulation, Workload};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// No output and no answer depends on `extra`, so only the snapshots reveal a loss.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct State<E> {
    sum: u64,
    extra: E,
}

trait Extra: Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn count(&mut self) {}
}

impl<E: Extra> StateMachine for State<E> {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, amount: u64) -> u64 {
        self.extra.count();
        self.sum += amount;
        self.sum
    }
}

/// Defines a struct whose field `writes` counts the commands.
macro_rules! counting {
    ($name:ident { $($fields:tt)* }) => {
        #[derive(Default, PartialEq, Serialize, Deserialize)]
        struct $name { $($fields)* }

        impl Extra for $name {
            fn count(&mut self) {
                self.writes += 1;
            }
        }
    };
}

counting!(Old { writes: u64 });
counting!(Added { writes: u64, note: Option<String> });
counting!(Required { writes: u64, limit: u64 });
counting!(Forgetful {
    #[serde(deserialize_with = "zero")]
    writes: u64
});

fn zero<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    u64::deserialize(deserializer).map(|_| 0)
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Removed {}

impl Extra for Removed {}

struct Upgrade<E>(PhantomData<E>);

impl<E: Extra> Workload for Upgrade<E> {
    type Machine = Release<SerdeMachine<State<Old>>, SerdeMachine<State<E>>>;
    type Query = ();
    type Answer = ();

    fn previous_machine(&self) -> Option<Self::Machine> {
        Some(Release::Previous(SerdeMachine::default()))
    }

    fn machine(&self) -> Self::Machine {
        Release::Current(SerdeMachine::default())
    }

    fn next(&self, _: u64, _: u64, chance: &mut Chance) -> Operation<u64, ()> {
        Operation::Write(chance.below(10))
    }

    fn read(_: &Self::Machine, (): &()) {}
}

fn failure<E: Extra>() -> String {
    Simulation::new(Upgrade::<E>(PhantomData)).run(1).expect_err("the upgrade is wrong").violation.what
}

#[test]
fn an_added_optional_field_passes() {
    Simulation::new(Upgrade::<Added>(PhantomData)).check([1]);
}

#[test]
fn a_removed_field_with_data_and_an_added_field_without_a_default_fail() {
    for (what, field) in [(failure::<Removed>(), "writes"), (failure::<Required>(), "limit")] {
        assert!(what.contains(field), "{what}");
    }
}

#[test]
fn the_previous_release_does_not_vouch_for_a_snapshot_of_the_current_one() {
    let mut machine = Upgrade::<Forgetful>(PhantomData).machine();
    machine.apply(Position::default(), 1);
    let error = machine.snapshot().unwrap()(&mut Vec::new()).unwrap_err().to_string();
    assert!(error.contains("the value would come back as another one"), "{error}");
}
