//! Runs the state machine through crashes, partitions and disk faults, in virtual time.

use raft_actor_testkit::{Chance, Operation, Simulation, Workload, seeds};
use raft_service::{Queries, SerdeMachine};

use super::{Answer, Command, Query, State};
use crate::user::{UserCommand, UserQuery};

fn assert_invariant(state: &State) {
    let sold = state.seats.values().filter(|held| held.ticket.is_some()).count();
    assert_eq!(state.tickets, sold as u64, "each ticket has a seat of its own");
}

struct Customers;

impl Workload for Customers {
    type Machine = SerdeMachine<State>;
    type Query = UserQuery<Query>;
    type Answer = Answer;

    fn machine(&self) -> SerdeMachine<State> {
        SerdeMachine::new(State::default())
    }

    fn next(
        &self,
        client: u64,
        number: u64,
        chance: &mut Chance,
    ) -> Operation<UserCommand<Command>, UserQuery<Query>> {
        // All clients compete for the same seats, and spend four operations on each.
        let (user, seat) = (format!("user{client}"), format!("A{}", number / 4));
        let command = match chance.below(3) {
            0 => Command::Hold { seat, seconds: chance.below(3) },
            1 => Command::Confirm { seat },
            _ => return Operation::Read(UserQuery { user, query: Query::Seat { seat } }),
        };
        Operation::Write(UserCommand { user, command })
    }

    fn read(state: &SerdeMachine<State>, query: &UserQuery<Query>) -> Answer {
        assert_invariant(state);
        state.answer(query.clone())
    }
}

#[test]
fn no_seat_is_sold_twice() {
    Simulation::new(Customers).check(1..=seeds(3));
}
