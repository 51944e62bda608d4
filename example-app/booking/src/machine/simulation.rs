//! Runs the store through crashes, partitions and disk faults, in virtual time.

use raft_actor_testkit::{Chance, Operation, Workload, seeds};
use raft_service::store::{self, Standalone, StoreResult, View};

use super::{BOOKINGS, Booking, Command, NewBooking, Rooms, bookings_of};

/// No two bookings overlap.
pub(super) fn check_invariant(tables: &View) -> StoreResult<()> {
    let all: Vec<Booking> =
        tables.scan(BOOKINGS).rows()?.map(|row| Ok(row?.1.booking)).collect::<StoreResult<_>>()?;
    for (index, a) in all.iter().enumerate() {
        for b in &all[..index] {
            assert!(a.room != b.room || a.to <= b.from || b.to <= a.from, "{a:?} overlaps {b:?}");
        }
    }
    Ok(())
}

struct Customers;

impl Workload for Customers {
    type Machine = Standalone<Rooms>;
    type Query = String;
    type Answer = Option<Vec<Booking>>;

    fn machine(&self) -> Standalone<Rooms> {
        Standalone::new()
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<Command, String> {
        // A workload sees no outputs, so it guesses the ids.
        let (customer, id) = (format!("user{}", client % 2), 1 + chance.below(number + 1));
        let (room, from) = (format!("room{}", chance.below(3)), chance.below(40));
        let wanted =
            NewBooking { room, from, to: from + 1 + chance.below(4), hold_seconds: 1 + chance.below(5) };
        Operation::Write(match chance.below(4) {
            0 => Command::Hold { customer, wanted },
            1 => Command::Pay { customer, id },
            2 => Command::Cancel { customer, id },
            _ => return Operation::Read(customer),
        })
    }

    fn read(store: &Standalone<Rooms>, customer: &String) -> Option<Vec<Booking>> {
        check_invariant(&store.view()).unwrap();
        // The index is not ready until its version is in force.
        bookings_of(&store.view(), customer, None, 100).ok().map(|page| page.items)
    }
}

#[test]
fn no_room_is_booked_twice() {
    store::simulation(Customers).check(1..=seeds(3));
}
