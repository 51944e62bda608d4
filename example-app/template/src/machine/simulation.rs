//! Runs the state machine through crashes, partitions and disk faults, in virtual time.

use raft_actor_testkit::{
    Chance, Operation, Simulation, Workload, seeds,
    simulation::{Call, Outcome},
};
use raft_service::{Queries, SerdeMachine};

use super::{Answer, Command, Query, State, UserCommand, UserQuery};

/// Each ticket has a seat of its own.
fn check_invariant(state: &State) -> Result<(), String> {
    let sold = state.seats.values().filter(|held| held.ticket.is_some()).count();
    if state.tickets != sold as u64 {
        return Err(format!("a ticket has lost its seat: {} issued, {sold} with a seat", state.tickets));
    }
    Ok(())
}

struct Customers;

impl Workload for Customers {
    type Machine = SerdeMachine<State>;
    type Query = UserQuery;
    type Answer = Result<Answer, String>;

    fn machine(&self) -> SerdeMachine<State> {
        SerdeMachine::new(State::default())
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<UserCommand, UserQuery> {
        // All clients compete for the same seats, and spend four operations on each.
        let (user, seat) = (format!("user{client}"), format!("A{}", number / 4));
        let command = match chance.below(3) {
            0 => Command::Hold { seat, seconds: chance.below(3) },
            1 => Command::Confirm { seat },
            _ => return Operation::Read(UserQuery { user, query: Query::Seat { seat } }),
        };
        Operation::Write(UserCommand { user, command })
    }

    fn read(state: &SerdeMachine<State>, query: &UserQuery) -> Result<Answer, String> {
        check_invariant(state)?;
        Ok(state.answer(query.clone()))
    }

    fn check(&self, calls: &[Call<Self>]) -> Result<(), String> {
        calls.iter().try_for_each(|call| match &call.outcome {
            Outcome::Read(Err(violation)) => Err(violation.clone()),
            _ => Ok(()),
        })
    }
}

#[test]
fn no_seat_is_sold_twice() {
    Simulation::new(Customers).check(1..=seeds(3));
}
