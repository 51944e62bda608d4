//! Tests what the status says about a backlog of deadlines and a slow `fire`.

use std::{cell::RefCell, io, sync::Arc, time::Duration};

use raft_actor::{
    ClusterTime, Config, Position, Queries, Sharded, SnapshotView, StateMachine, StateMachineError,
    status::{Health, Status},
};
use raft_actor_testkit::{Cluster, SimNode};
use serde::{Deserialize, Serialize};

use crate::support::simulate;

// The simulator runs all nodes on the thread of the test.
thread_local! {
    /// The machines whose clocks advance while any replica works.
    pub(crate) static MACHINES: RefCell<Vec<SimNode>> = RefCell::default();
}

fn work(milliseconds: u64) {
    let jump = Duration::from_millis(milliseconds);
    MACHINES.with_borrow(|all| all.iter().for_each(|machine| machine.set_clock(100, jump)));
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Timer {
    deadline: Option<ClusterTime>,
    /// If this is set, `fire` takes this many milliseconds, and leaves the deadline due.
    stuck_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    DueNow,
    DueLongAgo,
    Stick { fire_ms: u64 },
    Work { milliseconds: u64 },
}

impl StateMachine for Timer {
    type Command = Command;
    type Output = ();

    fn apply(&mut self, at: Position, command: Command) {
        (self.deadline, self.stuck_ms) = match command {
            Command::DueNow => (Some(at.time), None),
            Command::DueLongAgo => (Some(ClusterTime(0)), None),
            Command::Stick { fire_ms } => (Some(at.time), Some(fire_ms)),
            Command::Work { milliseconds } => return work(milliseconds),
        };
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.deadline
    }

    fn fire(&mut self, _: Position) {
        match self.stuck_ms {
            Some(milliseconds) => work(milliseconds),
            None => self.deadline = None,
        }
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let copy = *self;
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &copy)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        *self = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

impl Queries for Timer {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

impl Sharded for Timer {
    fn command_key(_: &Command) -> Option<impl AsRef<[u8]>> {
        Some("timer")
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("timer")
    }
}

/// Checks one form of state. `run` writes a command, waits for some milliseconds, and returns the statuses.
pub(crate) async fn check_backlogs(run: impl AsyncFn(Command, u64) -> Vec<Status>) {
    let shown_after = async |command, times, milliseconds| {
        let mut all = Vec::new();
        for _ in 0..times {
            all = run(command, milliseconds).await;
        }
        (all.iter().any(|it| it.has_overdue_deadlines), all.iter().any(|it| it.is_fire_slow))
    };
    let (stick, work) = (|fire_ms| Command::Stick { fire_ms }, |milliseconds| Command::Work { milliseconds });
    assert_eq!(shown_after(Command::DueNow, 60, 300).await, (false, false), "each is due for a moment");
    assert_eq!(shown_after(work(0), 1, 2000).await, (false, false));
    assert_eq!(shown_after(Command::DueLongAgo, 1, 100).await, (false, false));

    assert_eq!(shown_after(stick(2), 1, 8000).await, (false, false));
    assert_eq!(shown_after(work(0), 1, 4000).await, (true, false));
    assert_eq!(shown_after(work(0), 600, 0).await, (true, false), "many quick calls");
    assert_eq!(shown_after(work(50), 40, 100).await, (true, false), "only the commands are slow");
    assert_eq!(shown_after(Command::DueNow, 1, 100).await, (false, false));

    assert_eq!(shown_after(stick(60), 1, 30_000).await, (true, false), "6 % of the time");
    assert_eq!(shown_after(work(0), 40, 100).await, (true, true));
    assert_eq!(shown_after(Command::DueNow, 1, 11_000).await, (false, false));
}

#[test]
fn the_status_shows_a_backlog_and_a_slow_fire_while_they_last() {
    simulate(1, async |simulator| {
        let machine = simulator.node("all");
        MACHINES.set(vec![machine.clone()]);
        let cluster = Cluster::start(Arc::new(machine), 1, Config::default(), Timer::default).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        check_backlogs(async |command, milliseconds| {
            node.write(command).await.unwrap();
            cluster.sleep(Duration::from_millis(milliseconds)).await;
            let status = node.status().await;
            assert!(Health::of(&[(node.id(), status.clone().into())].into()).is_healthy());
            vec![status]
        })
        .await;
        MACHINES.take();
        cluster.shutdown().await;
    });
}
