//! Locks that expire, and a task that only the leader runs.

use std::{
    error::Error,
    sync::{Arc, Mutex, PoisonError},
};

use raft_actor::{Batch, BatchStateMachine, Config, Node, StateMachineError, Term, runtime::SharedRuntime};
use raft_actor_testkit::{Cluster, SimRuntime};

// ANCHOR: machine
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raft_service::{ClusterTime, Position, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Locks {
    /// The token of each lock's holder, and when the lock expires.
    held: BTreeMap<String, (u64, ClusterTime)>,
    deadlines: BTreeSet<(ClusterTime, String)>,
}

/// Acquires a lock. The holder can renew it with its token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Acquire {
    name: String,
    token: Option<u64>,
    ttl: Duration,
}

impl StateMachine for Locks {
    type Command = Acquire;
    type Output = Option<u64>;

    /// Returns the holder's token, or `None` if another client holds the lock.
    fn apply(&mut self, at: Position, Acquire { name, token, ttl }: Acquire) -> Option<u64> {
        let valid = self.held.get(&name).filter(|(_, expires)| *expires > at.time);
        if valid.map(|(holder, _)| *holder) != token {
            return None;
        }
        let (token, expires) = (token.unwrap_or(at.id.index.0), at.time.after(ttl));
        if let Some((_, old)) = self.held.insert(name.clone(), (token, expires)) {
            self.deadlines.remove(&(old, name.clone()));
        }
        self.deadlines.insert((expires, name));
        Some(token)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.deadlines.first().map(|(expires, _)| *expires)
    }

    fn fire(&mut self, at: Position) {
        let not_due = (at.time.after(Duration::from_millis(1)), String::new());
        for (_, name) in self.deadlines.extract_if(..not_due, |_| true).take(1000) {
            self.held.remove(&name);
        }
    }
}
// ANCHOR_END: machine

/// The same locks, applied in batches.
#[derive(Default)]
struct LocksInBatches(Locks);

impl BatchStateMachine for LocksInBatches {
    type Command = Acquire;
    type Output = Option<u64>;

    fn apply_batch(&mut self, batch: &mut Batch<'_, LocksInBatches>) -> Result<(), StateMachineError> {
        // ANCHOR: batch
        while let Some((at, command)) = batch.next_entry()? {
            self.0.fire(at);
            if let Some(command) = command {
                batch.reply(self.0.apply(at, command));
            }
        }
        // ANCHOR_END: batch
        Ok(())
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        StateMachine::next_deadline(&self.0)
    }
}

fn acquire(token: Option<u64>) -> Acquire {
    Acquire { name: "printer".to_owned(), token, ttl: Duration::from_secs(10) }
}

/// An external system that shows the number of locks.
#[derive(Clone, Default)]
struct Dashboard(Arc<Mutex<(Term, usize)>>);

impl Dashboard {
    async fn show(&self, fence: Term, locks: usize) {
        let mut shown = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if fence >= shown.0 {
            *shown = (fence, locks);
        }
    }

    fn locks(&self) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).1
    }
}

fn keep_current(raft: &Node<Locks>, dashboard: Dashboard) {
    // ANCHOR: task
    raft.while_leading("dashboard", move |leading| {
        let dashboard = dashboard.clone();
        async move {
            loop {
                if let Ok(count) = leading.read(|locks| locks.held.len()).await {
                    dashboard.show(leading.fence(), count).await;
                }
                leading.sleep(Duration::from_secs(1)).await;
            }
        }
    });
    // ANCHOR_END: task
}

#[test]
fn a_lock_expires_unless_its_holder_renews_it() -> Result<(), Box<dyn Error>> {
    let simulator = SimRuntime::new(1);
    let runtime: SharedRuntime = Arc::new(simulator.node("all"));
    simulator.run_until(async {
        let cluster = Cluster::start(runtime, 3, Config::default(), Locks::default).await?;
        let dashboard = Dashboard::default();
        cluster.nodes().values().for_each(|node| keep_current(node, dashboard.clone()));
        let leader = cluster.node(cluster.leader().await);

        let token = leader.write(acquire(None)).await?;
        assert!(token.is_some());
        cluster.sleep(Duration::from_secs(8)).await;
        assert_eq!(leader.write(acquire(token)).await?, token);
        cluster.sleep(Duration::from_secs(8)).await;
        assert_eq!(leader.write(acquire(None)).await?, None, "the lock was renewed");
        assert_eq!(dashboard.locks(), 1);

        cluster.sleep(Duration::from_secs(4)).await;
        assert_eq!(dashboard.locks(), 0);
        assert_eq!(leader.write(acquire(token)).await?, None, "the holder can't renew an expired lock");
        assert!(leader.write(acquire(None)).await? > token, "each holder gets a higher token");
        cluster.shutdown().await;
        Ok(())
    })
}

#[test]
fn a_lock_in_a_backlog_is_free_and_its_deadline_ends_no_successor() {
    let at = |seconds: u64| Position::default().with_time(ClusterTime(seconds * 1000));
    let mut locks = Locks::default();
    for number in 0..1000 {
        locks.apply(at(0), Acquire { name: number.to_string(), ..acquire(None) });
    }
    let token = locks.apply(at(0), acquire(None));
    locks.fire(at(10));
    assert_eq!(Vec::from_iter(locks.held.keys()), ["printer"]);
    assert_eq!(locks.apply(at(10), acquire(token)), None, "the holder can't renew an expired lock");
    assert!(locks.apply(at(10), acquire(None)).is_some());
    locks.fire(at(19));
    assert_eq!(locks.apply(at(19), acquire(None)), None);
}

#[test]
fn a_lock_in_a_batch_state_machine_expires() -> Result<(), Box<dyn Error>> {
    let simulator = SimRuntime::new(1);
    let runtime: SharedRuntime = Arc::new(simulator.node("all"));
    simulator.run_until(async {
        let cluster = Cluster::start(runtime, 3, Config::default(), LocksInBatches::default).await?;
        let leader = cluster.node(cluster.leader().await);
        assert!(leader.write(acquire(None)).await?.is_some());
        assert_eq!(leader.write(acquire(None)).await?, None);
        cluster.sleep(Duration::from_secs(12)).await;
        assert_eq!(leader.read(|locks| locks.0.held.len()).await?, 0);
        cluster.shutdown().await;
        Ok(())
    })
}
