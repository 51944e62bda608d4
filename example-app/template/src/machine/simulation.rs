//! Runs the store through crashes, partitions and disk faults, in virtual time.

use raft_actor_testkit::{Chance, Operation, Workload, seeds};
use raft_service::store::{self, Standalone};

use super::{App, SEATS, tickets_sold};
use crate::api::{Command, UserCommand};

// ANCHOR: workload
struct Customers;

impl Workload for Customers {
    type Machine = Standalone<App>;
    type Query = ();
    type Answer = u64;

    fn machine(&self) -> Standalone<App> {
        Standalone::new()
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<UserCommand, ()> {
        // All clients compete for the same seats, and spend four operations on each.
        let seat = format!("A{}", number / 4);
        let command = match chance.below(3) {
            0 => Command::Hold { seat, seconds: chance.below(3) },
            1 => Command::Confirm { seat },
            _ => return Operation::Read(()),
        };
        Operation::Write(UserCommand { user: format!("user{client}"), command })
    }

    fn read(store: &Standalone<App>, (): &()) -> u64 {
        let tables = store.view();
        let sold = tables.scan(SEATS).rows().unwrap().filter_map(|row| row.unwrap().1.ticket).count() as u64;
        assert_eq!(sold, tickets_sold(&tables).unwrap(), "a ticket has lost its seat");
        sold
    }
}

#[test]
fn no_seat_is_sold_twice() {
    store::simulation(Customers).check(1..=seeds(3));
}
// ANCHOR_END: workload
