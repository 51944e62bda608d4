//! The history of simulated clusters. Each sentence is compared with the steps of the cores.

mod truth;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raft_actor::{
    Config, NodeId,
    events::{EventKind, Events},
    membership::MembershipChange,
    runtime::{Runtime, SharedRuntime, timeout},
};
use raft_actor_protocol::{events::ChangeEvent, internal::story::Story};
use raft_actor_testkit::{Cluster, Network, SimNode, SimRuntime, seeds};

use self::truth::{SKEW_MAX, Truth, milliseconds};
use crate::support::Queue;

const FAULTS: usize = 12;

/// The events of a node from one start on.
struct Run {
    node: NodeId,
    stream: Events,
    events: Vec<ChangeEvent>,
}

struct Site {
    runtime: SharedRuntime,
    cluster: Cluster<Queue>,
    machines: Vec<SimNode>,
    /// By how many milliseconds the wall clock of each machine is ahead.
    skews: Vec<u64>,
    runs: Vec<Run>,
}

impl Site {
    fn pick(&self, count: usize) -> usize {
        (self.runtime.random() % count as u64) as usize
    }

    async fn start(&mut self, at: usize) {
        let node = NodeId(at as u64 + 1);
        self.cluster.start_node(node, Arc::new(self.machines[at].clone())).await.unwrap();
        self.runs.push(Run { node, stream: self.cluster.node(node).events(100_000), events: Vec::new() });
    }

    async fn wait(&mut self, at_most_ms: usize) {
        self.cluster.sleep(Duration::from_millis(50 + self.pick(at_most_ms) as u64)).await;
        for Run { node, stream, events } in &mut self.runs {
            while let Some(event) = stream.try_next() {
                let time: u64 = milliseconds(event.time) + self.skews[node.0 as usize - 1];
                events.push(ChangeEvent {
                    sequence: event.sequence,
                    time,
                    node: *node,
                    change: event.change,
                });
            }
        }
    }

    /// Crashes, pauses or cuts off up to three nodes for a while, or makes a planned change.
    async fn disturb(&mut self) {
        let (size, kind) = (self.machines.len(), self.pick(6));
        let victims: BTreeSet<usize> = (0..=self.pick(3)).map(|_| self.pick(size)).collect();
        let id = |at: usize| NodeId(at as u64 + 1);
        for &at in &victims {
            let others = (0..size).filter(|other| !victims.contains(other)).map(id);
            match kind {
                0 => {
                    self.machines[at].crash();
                    self.cluster.forget_node(id(at));
                }
                1 => self.machines[at].pause(),
                2 => others.for_each(|other| self.cluster.network().partition(id(at), other)),
                3 => others.for_each(|other| self.cluster.network().cut(id(at), other)),
                _ => self.operate(id(at)).await,
            }
            self.wait(500).await;
        }
        self.wait(7000).await;
        self.cluster.network().heal();
        for at in victims {
            self.machines[at].resume();
            if kind == 0 {
                self.start(at).await;
            }
        }
        self.wait(3000).await;
    }

    /// A change may be refused, or time out.
    async fn operate(&self, target: NodeId) {
        let (change, stranger) = (MembershipChange::new(), STRANGER);
        let operation = async {
            let leader = self.cluster.node(self.cluster.leader().await);
            let _ = leader.write(2).await;
            let change: MembershipChange = match self.pick(7) {
                0 | 1 => return drop(leader.transfer_leadership(Some(target)).await),
                2 => return drop(self.cluster.node(target).snapshot().await),
                3 => change.demote(target),
                4 => change.promote(target),
                5 => change.add_learner(stranger, Network::address(stranger)),
                _ => change.remove(stranger),
            };
            let _ = leader.change_membership(change).await;
        };
        let _ = timeout(&*self.runtime, Duration::from_secs(3), operation).await;
    }

    /// Returns what a page may get from a node: the last run or all, with a part missing or dropped.
    fn damaged(&self, run: &Run) -> Vec<ChangeEvent> {
        let mut events: Vec<ChangeEvent> = run.events.clone();
        let from: usize = self.pick(events.len() + 1);
        match self.pick(5) {
            0 => events.clear(),
            1 => events.truncate(from),
            2 => _ = events.drain(..from),
            3 if from < events.len() => {
                let count: usize = 1 + self.pick(events.len() - from);
                events[from].change = EventKind::Dropped { count: count as u64 };
                events.drain(from + 1..from + count);
            }
            _ => {}
        }
        events
    }

    fn check(&self, truth: &Truth) {
        let all: Vec<ChangeEvent> = self.runs.iter().flat_map(|run| run.events.clone()).collect();
        let whole: Story = story(&all);
        truth.check(&whole.sentences(), &all);
        truth.check_nothing_is_omitted(&whole.sentences());

        let mut shuffled: Vec<ChangeEvent> = [&all[..], &all[self.pick(all.len())..]].concat();
        (1..shuffled.len()).for_each(|at| shuffled.swap(at, self.pick(at + 1)));
        let other: Story = story(&shuffled);
        assert_eq!((other.sentences(), other.gaps()), (whole.sentences(), whole.gaps()), "two windows");

        let is_last = |at: usize| self.runs[at + 1..].iter().all(|it| it.node != self.runs[at].node);
        let (kept, forgotten): (Vec<_>, Vec<_>) = self.runs.iter().enumerate().partition(|it| is_last(it.0));
        let reloaded: Story = story(&Vec::from_iter(kept.iter().flat_map(|(_, run)| run.events.clone())));
        truth.check(&reloaded.sentences(), &all);
        // The stranger never runs, so its removal takes no events away.
        let has_gaps: bool = reloaded.gaps().keys().any(|node| *node != STRANGER);
        assert!(reloaded.sentences() == whole.sentences() || has_gaps, "a reload");
        assert!(!has_gaps || !forgotten.is_empty(), "nothing is missing");
        let is_removed: bool = whole.sentences().iter().any(|it| it.text.contains("9 was removed"));
        assert!(!is_removed || whole.gaps().contains_key(&STRANGER), "a removed node is a gap");

        for _ in 0..4 {
            let events: Vec<ChangeEvent> = kept.iter().flat_map(|(_, run)| self.damaged(run)).collect();
            truth.check(&story(&events).sentences(), &all);
        }
    }
}

const STRANGER: NodeId = NodeId(9);

fn story(events: &[ChangeEvent]) -> Story {
    let mut story = Story::default();
    events.iter().for_each(|event| _ = story.add(event.clone()));
    story
}

#[test]
fn each_sentence_is_true_whichever_events_arrive_in_whichever_order() {
    let mut kinds: BTreeSet<&str> = BTreeSet::new();
    for seed in 0..seeds(24) {
        println!("seed {seed}");
        let (simulator, size, truth) = (SimRuntime::new(seed), 3 + seed % 2 * 2, Truth::default());
        let runtime: SharedRuntime = Arc::new(simulator.node("network"));
        let mut cluster = Cluster::new(runtime.clone(), size, Config::default(), Queue::default);
        let observer: Truth = truth.clone();
        cluster.observe(move |node| observer.of(node));
        let machines: Vec<SimNode> = (1..=size).map(|node| simulator.node(&format!("node {node}"))).collect();
        let skews: Vec<u64> = (0..size).map(|_| simulator.random() % SKEW_MAX).collect();
        let mut site = Site { runtime, cluster, machines, skews, runs: Vec::new() };
        simulator.run_until(async {
            for at in 0..size as usize {
                site.start(at).await;
            }
            site.cluster.leader().await;
            for _ in 0..FAULTS {
                site.disturb().await;
                site.check(&truth);
            }
        });
        kinds.extend(truth.checked_kinds());
    }
    kinds.remove("single event");
    assert_eq!(kinds.len(), truth::KINDS, "each kind of sentence occurs: {kinds:?}");
}
