//! The part of a simulation that its user writes: a state machine, and the operations of its clients. Random
//! choices come from [`Chance`].

use std::{fmt, time::Duration};

use raft_actor::{state_machine::StateMachine, types::Time};

/// A command of a workload.
pub type Command<W> = <<W as Workload>::Machine as StateMachine>::Command;

/// The output of a workload's state machine for a command.
pub type Output<W> = <<W as Workload>::Machine as StateMachine>::Output;

/// A state machine, and clients that write to it and read from it.
///
/// The simulation itself checks every answer. After the run, it applies the committed commands in order to a
/// state machine of its own. The output of each write must be the same there, and the answer of each read
/// must match the state at an index that linearizability allows. So a workload only defines the operations.
/// [`Workload::check`] can check additional rules.
///
/// # Contract
///
/// * The results of all methods depend only on their arguments. Random numbers come only from `chance`.
/// * `read` does not change the state.
pub trait Workload: Send + Sync + 'static {
    /// The state machine of the application.
    type Machine: StateMachine<Command: Clone + fmt::Debug, Output: fmt::Debug + PartialEq>;

    /// A read-only query.
    type Query: Clone + fmt::Debug + Send + Sync + 'static;

    /// The answer to a query.
    type Answer: fmt::Debug + PartialEq + Send + 'static;

    /// Creates the state machine in its initial state.
    fn machine(&self) -> Self::Machine;

    /// Creates the state machine of the previous release, to test an upgrade. All nodes begin with this
    /// release, and are upgraded during the run. Its [`StateMachine::version`] must not exceed that of
    /// [`Workload::machine`]. The versions can be equal, for example if the new release only adds a field.
    /// Default: there is no previous release.
    fn previous_machine(&self) -> Option<Self::Machine> {
        None
    }

    /// Returns the operation with this number of this client. Both numbers start at 0.
    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<Command<Self>, Self::Query>;

    /// Answers a query.
    fn read(machine: &Self::Machine, query: &Self::Query) -> Self::Answer;

    /// Checks additional rules on the calls of all clients. The simulation calls it once, after the run, with
    /// the calls in the order in which they ended. The default implementation accepts everything.
    ///
    /// # Errors
    ///
    /// Returns a sentence that describes the violation.
    fn check(&self, calls: &[Call<Self>]) -> Result<(), String> {
        let _ = calls;
        Ok(())
    }
}

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation<C, Q> {
    /// Submits a command.
    Write(C),
    /// Reads the state.
    Read(Q),
}

/// The outcome of an operation.
#[derive(Debug)]
pub enum Outcome<O, A> {
    /// The write was applied, with this output.
    Written(O),
    /// The read returned this answer.
    Read(A),
    /// The write may have been applied already, may be applied later, or may never be applied.
    Unknown,
    /// The write was not applied and never will be, or the read failed.
    Failed,
}

/// An operation of a client, with its times and its outcome.
pub struct Call<W: Workload + ?Sized> {
    /// The number of the client.
    pub client: u64,
    /// When the call began, in the simulation's time (not that of a machine's clock).
    pub began: Time,
    /// When the client received the answer or gave up.
    pub ended: Time,
    /// The requested operation.
    pub operation: Operation<Command<W>, W::Query>,
    /// Its outcome.
    pub outcome: Outcome<Output<W>, W::Answer>,
}

impl<W: Workload + ?Sized> fmt::Debug for Call<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Call { client, began, ended, operation, outcome } = self;
        write!(f, "client {client}, {} to {} ns: {operation:?} returned {outcome:?}", began.0, ended.0)
    }
}

/// A stream of random numbers. All streams of a run come from its seed, and drawing from one does not affect
/// the others.
#[derive(Clone, Debug)]
#[doc(alias = "rng")]
pub struct Chance(fastrand::Rng);

impl Chance {
    /// Creates the stream with this name and number for a seed.
    pub(super) fn stream(seed: u64, name: &str, number: u64) -> Chance {
        Chance(fastrand::Rng::with_seed(stream_seed(seed, name, number)))
    }

    /// Returns any number.
    pub fn number(&mut self) -> u64 {
        self.0.u64(..)
    }

    /// Returns a number from 0 to `end - 1`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        if end == 0 { 0 } else { self.0.u64(..end) }
    }

    /// Returns true with a probability of 1 in `times`.
    pub fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    /// Returns a random element of `all`, which must not be empty.
    pub fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len() as u64) as usize]
    }

    /// Returns a duration from `least` to `most`.
    pub fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let span = most.saturating_sub(least).as_nanos();
        least + Duration::from_nanos(self.below(u64::try_from(span).unwrap_or(u64::MAX).saturating_add(1)))
    }

    /// Returns a duration from `least` to `most` milliseconds.
    pub(super) fn millis(&mut self, least: u64, most: u64) -> Duration {
        self.between(Duration::from_millis(least), Duration::from_millis(most))
    }
}

/// Returns the seed of the stream with this name and number.
pub(super) fn stream_seed(seed: u64, name: &str, number: u64) -> u64 {
    let bytes = name.bytes().map(u64::from).chain([number]);
    let mixed = bytes.fold(seed ^ 0x9e37_79b9_7f4a_7c15, |state, byte| {
        let state = (state ^ byte).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        state ^ (state >> 29)
    });
    mixed.wrapping_mul(0x94d0_49bb_1331_11eb)
}
