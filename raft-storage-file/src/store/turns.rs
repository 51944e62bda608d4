//! Lets reads of many rows take turns, so that they leave CPU time for commands and short reads.
//!
//! The oldest read goes first. If all shared the time, each of them could miss its deadline.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// A read needs no turn for this many rows. Each KiB counts as one more row.
const FREE_ROWS: u64 = 1 << 10;

/// Beyond this, a read lets those with fewer rows go first.
const LARGE_ROWS: u64 = 1 << 15;

/// Each read that waits has a thread.
const AHEAD_MAX: usize = 100;

static HALF_OF_CORES: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)));

/// Whether the read is large, and the number of its ticket.
type Rank = (bool, u64);

pub(super) struct Turns {
    line: Mutex<BTreeMap<Rank, Arc<Condvar>>>,
    /// How many reads at the front of the line may run.
    at_once: usize,
    tickets: AtomicU64,
}

impl Default for Turns {
    fn default() -> Turns {
        Turns { line: Mutex::default(), at_once: *HALF_OF_CORES, tickets: 0.into() }
    }
}

impl Turns {
    pub(super) fn ticket(self: &Arc<Turns>, wait_max: Duration) -> Ticket {
        Ticket { turns: self.clone(), number: self.tickets.fetch_add(1, Relaxed), rows: 0.into(), wait_max }
    }

    fn line(&self) -> MutexGuard<'_, BTreeMap<Rank, Arc<Condvar>>> {
        self.line.lock()
    }

    fn remove(&self, line: &mut BTreeMap<Rank, Arc<Condvar>>, rank: Rank) {
        if let Some(removed) = line.remove(&rank) {
            line.values().take(self.at_once).chain([&removed]).for_each(|call| _ = call.notify_all());
        }
    }
}

/// The place of one read.
pub(super) struct Ticket {
    turns: Arc<Turns>,
    number: u64,
    rows: AtomicU64,
    wait_max: Duration,
}

impl Ticket {
    pub(super) fn count(&self, rows: usize, bytes: usize) {
        self.rows.fetch_add((rows + (bytes >> 10)) as u64, Relaxed);
    }

    pub(super) fn needs_turn(&self) -> bool {
        self.rows.load(Relaxed) > FREE_ROWS
    }

    /// Blocks until the read may fetch more rows, or has left. Returns false if it must be refused.
    pub(super) fn wait(&self) -> bool {
        let (rows, turns): (u64, &Turns) = (self.rows.load(Relaxed), &self.turns);
        if rows <= FREE_ROWS {
            return true;
        }
        let (rank, mut line): (Rank, _) = ((rows > LARGE_ROWS, self.number), turns.line());
        if rank.0 {
            turns.remove(&mut line, (false, self.number));
        }
        if !line.contains_key(&rank) && line.range(..rank).count() >= turns.at_once + AHEAD_MAX {
            return false;
        }
        let call: Arc<Condvar> = line.entry(rank).or_default().clone();
        let is_waiting = |line: &mut BTreeMap<Rank, Arc<Condvar>>| {
            line.contains_key(&rank) && line.range(..rank).nth(turns.at_once - 1).is_some()
        };
        call.wait_while_for(&mut line, is_waiting, self.wait_max);
        // The turn can come together with the timeout.
        !is_waiting(&mut line)
    }

    /// Passes the turn on.
    pub(super) fn leave(&self) {
        if self.needs_turn() {
            let mut line = self.turns.line();
            self.turns.remove(&mut line, (false, self.number));
            self.turns.remove(&mut line, (true, self.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_rows(turns: &Arc<Turns>, rows: u64, wait_max: Duration) -> Ticket {
        let ticket = turns.ticket(wait_max);
        ticket.count(rows as usize, 0);
        ticket
    }

    #[test]
    fn the_oldest_read_goes_first_unless_it_is_large() {
        let turns = Arc::new(Turns { at_once: 1, ..Turns::default() });
        let [large, later, medium, short] = [LARGE_ROWS + 1, LARGE_ROWS + 1, FREE_ROWS + 1, FREE_ROWS]
            .map(|it| after_rows(&turns, it, Duration::ZERO));
        assert_eq!([large.wait(), later.wait(), short.wait()], [true, false, true]);
        assert_eq!([medium.wait(), large.wait()], [true, false]);
        medium.count(0, 64 << 20);
        assert_eq!([medium.wait(), large.wait()], [false, true]);
        large.leave();
        assert_eq!([later.wait(), medium.wait()], [true, false]);
    }

    #[test]
    fn a_wait_ends_when_the_read_before_it_or_the_read_itself_leaves() {
        for leaving in 0..2 {
            let turns = Arc::new(Turns { at_once: 1, ..Turns::default() });
            let tickets = [(); 2].map(|()| after_rows(&turns, LARGE_ROWS, Duration::from_secs(3600)));
            assert!(tickets[0].wait());
            thread::scope(|scope| {
                let second = scope.spawn(|| tickets[1].wait());
                while turns.line().len() < 2 {
                    thread::yield_now();
                }
                tickets[leaving].leave();
                assert!(second.join().unwrap());
            });
        }
    }

    #[test]
    fn a_long_line_refuses_only_the_reads_that_would_stand_at_its_end() {
        let turns = Arc::new(Turns { at_once: 1, ..Turns::default() });
        (0..=AHEAD_MAX).for_each(|_| _ = after_rows(&turns, LARGE_ROWS + 1, Duration::ZERO).wait());
        assert!(!after_rows(&turns, LARGE_ROWS + 1, Duration::from_secs(3600)).wait());
        assert!(after_rows(&turns, LARGE_ROWS, Duration::ZERO).wait());
    }
}
