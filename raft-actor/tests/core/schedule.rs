//! Tests random schedules. Messages are lost, duplicated and reordered, nodes crash in the middle of a
//! write, networks are partitioned, and logs are compacted. [`BareCores`] checks all invariants after every
//! step. This module drives it, and counts what happened.

use std::time::Duration;

use fastrand::Rng;
use raft_actor::{
    config::Config,
    core::{Effect, Input, Raft},
    membership::{Membership, MembershipChange},
    message::ReadId,
    types::{ClusterTime, LogIndex, NodeId, Role, Term},
};
use raft_actor_testkit::seeds;
use raft_test_tools::bare_cores::{BareCores, CoreNode, Event};

use super::{ONE, THREE, TWO, change, elect, hold, propose, start, voters};

/// Counts what happened in random runs, by name.
type Counts = std::collections::BTreeMap<&'static str, u64>;

fn config(random: &mut Rng) -> Config {
    let mut config = Config::default();
    config.append_entries_max = random.u64(1..8);
    config.inflight_max = random.u64(1..5);
    config.log_cache_bytes_max = random.u64(0..400);
    config.promotion_lag_max = random.u64(0..10);
    config.snapshot_entries = random.u64(2..20);
    config.snapshot_chunk_bytes = random.u64(1..100);
    config.trailing_entries = random.u64(0..6);
    config.lease_reads = random.bool();
    config
}

struct Run {
    cores: BareCores,
    random: Rng,
    /// The number of nodes, including those that are not members.
    size: u64,
    /// Whether the membership changes.
    changes: bool,
    /// Whether to give members priorities, and make some of them witnesses.
    has_priorities: bool,
    sequence: u64,
    counts: Counts,
}

impl Run {
    fn any(&mut self) -> NodeId {
        NodeId(self.random.u64(1..=self.size))
    }

    fn node(&self, id: NodeId) -> &CoreNode {
        &self.cores.nodes()[&id]
    }

    fn leader(&self) -> Option<&Raft> {
        self.cores.leader()
    }

    /// Returns the leader, or sometimes a random node.
    fn leader_or_any(&mut self) -> NodeId {
        let leader = self.leader().map(Raft::id);
        leader.filter(|_| self.random.u32(0..5) > 0).unwrap_or_else(|| self.any())
    }

    fn input(&mut self, id: NodeId, input: Input) {
        hold(self.cores.input(id, input));
    }

    fn step(&mut self) {
        let id = self.any();
        match self.random.u32(0..100) {
            0..40 => self.deliver(),
            40..62 => drop(hold(self.cores.flush(id))),
            // Storing a node's own snapshot can take longer than storing one that it receives meanwhile.
            62..68 if self.random.u32(0..8) == 0 => drop(hold(self.cores.store_received(id))),
            62..68 => drop(hold(self.cores.store(id))),
            68..79 => self.tick(),
            80 if self.changes => self.change(),
            // With membership changes, there must be fewer faults. Otherwise no node catches up before the
            // next fault.
            90..94 if self.changes && self.random.u32(0..4) > 0 => self.cores.heal(),
            79..81 => self.read(),
            81..90 => self.write(),
            90 => self.crash(id),
            91..93 => self.restart(id),
            93 => {
                let other = self.any();
                if other != id {
                    self.cores.cut(id, other);
                    self.count("partitions", 1);
                }
            }
            94 => self.cores.heal(),
            95 => self.input(id, Input::StartElection),
            96 => {
                let peer = self.any();
                self.input(id, Input::PeerDisconnected { peer });
                if self.random.bool() {
                    self.input(id, Input::PeerExited { peer });
                }
            }
            97 => {
                if let Some(leader) = self.leader().map(Raft::id) {
                    self.count("transfers", 1);
                    self.input(leader, Input::Transfer { to: None });
                }
            }
            98 if self.changes => self.change(),
            // The state machine begins to wait for a time, or no longer waits.
            98 => {
                let now = self.cores.raft(id).map_or(ClusterTime(0), Raft::cluster_time);
                let delay = Duration::from_millis(self.random.u64(0..5000));
                let at = self.random.bool().then(|| now.after(delay));
                self.input(id, Input::Deadline { at });
            }
            _ => self.read(),
        }
        self.count_events();
    }

    fn count(&mut self, name: &'static str, more: usize) {
        *self.counts.entry(name).or_default() += more as u64;
    }

    fn count_events(&mut self) {
        for (_, event) in std::mem::take(&mut self.cores.events) {
            match event {
                Event::Did(Effect::ReadReady { ids, .. }) => self.count("reads", ids.len()),
                Event::Purged(_) => self.count("purges", 1),
                Event::Restored(_) => self.count("restored", 1),
                _ => {}
            }
        }
    }

    /// Requests a membership change from the leader: up to three steps at once, most of them sensible.
    fn change(&mut self) {
        let Some(raft) = self.leader() else { return };
        let (leader, membership, last) = (raft.id(), raft.membership().clone(), raft.membership_log_id());
        let mut change = MembershipChange::new();
        for _ in 0..[1, 1, 1, 2, 3][self.random.usize(0..5)] {
            let node = self.any();
            change = match (membership.voters().contains(&node), self.random.u32(0..4)) {
                _ if !membership.contains(node) && self.has_priorities && self.random.bool() => {
                    change.add_witness(node, format!("node-{node}"))
                }
                (_, 3) if self.has_priorities => change.set_priority(node, self.random.u8(1..4)),
                _ if !membership.contains(node) => change.add_learner(node, format!("node-{node}")),
                (false, 0) | (true, 1) => change.remove(node),
                (true, 2) => change.demote(node),
                (_, 3) => change.set_address(node, self.random.u32(0..9).to_string()),
                _ => change.promote(node),
            };
        }
        self.sequence += 1;
        self.count("changes", 1);
        let target = membership.apply(&change);
        self.input(leader, Input::ChangeMembership { id: self.sequence, change });
        let raft = self.cores.raft(leader).expect("the node runs");
        if raft.membership_log_id() != last {
            let is_joint = raft.membership().is_joint();
            self.count("changes_begun", 1);
            self.count("joint", usize::from(is_joint));
            let is_removed = target.is_ok_and(|target| !target.voters().contains(&leader));
            self.count("leaders_removed", usize::from(is_removed));
        }
    }

    fn deliver(&mut self) {
        let waiting = self.cores.wire.len();
        if waiting == 0 {
            return;
        }
        // Usually in order, sometimes not.
        let place = if self.random.u32(0..4) == 0 { self.random.usize(0..waiting) } else { 0 };
        match self.random.u32(0..20) {
            0 => {
                self.cores.wire.remove(place);
                self.count("lost", 1);
            }
            1 => {
                let twin = self.cores.wire[place].clone();
                self.cores.wire.push(twin);
                self.count("doubled", 1);
                hold(self.cores.deliver(place));
            }
            _ => hold(self.cores.deliver(place)),
        }
    }

    fn tick(&mut self) {
        if self.random.bool() {
            self.cores.now = self.cores.now.after(Duration::from_millis(self.random.u64(1..20)));
        }
        if let Some((due, id)) = self.cores.next_deadline() {
            self.cores.now = self.cores.now.max(due);
            self.cores.reseed(id, self.random.u64(..));
            self.input(id, Input::Tick);
        }
    }

    /// Proposes one to three commands in one batch, usually to the leader. Other nodes reject them.
    fn write(&mut self) {
        let id = self.leader_or_any();
        let inputs = (0..self.random.u32(1..4)).map(|_| {
            self.sequence += 1;
            Input::Propose { commands: vec![self.sequence.to_string().into()] }
        });
        let inputs = inputs.collect();
        hold(self.cores.inputs(id, inputs));
    }

    fn read(&mut self) {
        let node = self.leader_or_any();
        self.sequence += 1;
        let id = ReadId(self.sequence);
        let by_lease = self.sequence.is_multiple_of(2);
        self.input(node, if by_lease { Input::LeaseRead { id } } else { Input::Read { id } });
    }

    /// Sometimes removes a part of a stopped node's log from its disk. Only one node may lack entries at a
    /// time: without a majority of complete logs, the cluster could never elect a leader again.
    fn damage(&mut self, id: NodeId) {
        let fenced = self.cores.nodes().values().any(|node| node.disk.hard_state.fence.is_some());
        let log = self.node(id).disk.log();
        let (purged, last) = (log.purged.index, log.last().index);
        if !self.changes && self.size >= 3 && !fenced && last > purged && self.random.u32(0..4) > 0 {
            self.cores.damage(id, LogIndex(self.random.u64(purged.0 + 1..=last.0)));
            self.count("damaged", 1);
        }
    }

    /// Crashes a node, sometimes in the middle of a write. Then only a part of the write is on the disk.
    fn crash(&mut self, id: NodeId) {
        if self.cores.raft(id).is_none() {
            return;
        }
        self.count("crashes", 1);
        let waiting = self.node(id).unflushed.len();
        if waiting > 0 && self.random.bool() {
            self.count("torn", 1);
            let entries = if self.random.bool() { 0 } else { self.random.usize(0..4) };
            hold(self.cores.crash_while_writing(id, self.random.usize(1..=waiting), entries));
        } else {
            self.cores.crash(id);
        }
    }

    fn restart(&mut self, id: NodeId) {
        if self.cores.raft(id).is_none() {
            self.damage(id);
            hold(self.cores.restart(id));
        }
    }

    /// Lets time pass, and sends every node its ticks when they are due.
    fn pass(&mut self, duration: Duration) {
        let end = self.cores.now.after(duration);
        while let Some((due, id)) = self.cores.next_deadline().filter(|(due, _)| *due <= end) {
            self.cores.now = self.cores.now.max(due);
            self.cores.reseed(id, self.random.u64(..));
            self.input(id, Input::Tick);
            hold(self.cores.settle());
        }
        self.cores.now = end;
        self.count_events();
    }

    /// Ends all faults, and checks that the cluster commits new entries and that every node receives all of
    /// them.
    fn recover(&mut self) {
        self.cores.heal();
        for id in (1..=self.size).map(NodeId) {
            self.restart(id);
            self.input(id, Input::Deadline { at: None });
        }
        hold(self.cores.settle());
        // Slow disks made the nodes choose long election timeouts. Wait until these have passed.
        self.pass(Duration::from_secs(20));
        let leader = self.leader().expect("a healed cluster has a leader").id();
        let before = self.cores.invariants().committed().len();
        self.input(leader, Input::Propose { commands: vec!["last".into()] });
        hold(self.cores.settle());
        self.pass(Duration::from_millis(500));
        let committed = self.cores.invariants().committed().len();
        assert_eq!(committed, before + 1, "the last command is committed");
        let membership = self.cores.raft(leader).expect("the node runs").membership().clone();
        assert!(!membership.is_witness(leader), "a witness leads only for a short time");
        assert!(!membership.is_joint(), "every change is completed");
        for id in membership.nodes() {
            let node = self.node(id);
            let applied = node.machine.log().last().index.0 as usize;
            assert_eq!(applied, committed, "node {id} applies all committed entries");
            let raft = node.raft.as_ref().expect("the node runs");
            assert_eq!(*raft.membership(), membership, "node {id}");
        }
    }
}

/// Returns voters with priorities above 0. Usually one of them is a witness.
fn voters_with_priorities(size: u64, random: &mut Rng) -> Membership {
    let priority = |all: Membership, node| {
        all.with_priority(NodeId(node), random.u8(1..4)).expect("a member can lead with this priority")
    };
    let members = (1..=size).fold(voters(size), priority);
    let witness = NodeId(random.u64(1..=size));
    members.clone().with_witness(witness).unwrap_or(members)
}

/// Runs one schedule. If `joining` is greater than 0, this many additional nodes can join, and the
/// membership changes. If `has_priorities` is true, members have priorities, and some are witnesses.
fn run_one(seed: u64, steps: usize, joining: u64, has_priorities: bool) -> Counts {
    let mut random = Rng::with_seed(seed);
    let size = [1, 2, 3, 3, 3, 4, 5, 5][random.usize(0..8)];
    let config = config(&mut random);
    let members = if has_priorities { voters_with_priorities(size, &mut random) } else { voters(size) };
    let configs = members.nodes().map(|id| (id, config.clone())).collect();
    let mut cores = hold(BareCores::new(&members, configs, Default::default()));
    cores.tail_max = random.usize(0..6);
    for id in (size + 1..=size + joining).map(NodeId) {
        hold(cores.join(id, config.clone(), id.0));
    }
    let (sequence, counts) = Default::default();
    let changes = joining > 0;
    let mut run = Run { cores, random, size: size + joining, changes, has_priorities, sequence, counts };
    for _ in 0..steps {
        run.step();
    }
    run.recover();
    let running = || run.cores.nodes().values().filter_map(|node| node.raft.as_ref());
    assert_eq!(running().filter(|raft| raft.role() == Role::Leader).count(), 1, "seed {seed}");
    let terms = running().map(|raft| raft.term().0).max().unwrap_or_default();
    run.count("elections", terms as usize);
    run.count("commits", run.cores.invariants().committed().len());
    run.counts
}

/// Runs one schedule per seed, and checks that enough has happened. `expected` contains minimum counts per
/// seed, in percent. See [`run_one`] for the other arguments.
fn run(seeds: u64, steps: usize, joining: u64, has_priorities: bool, expected: &[(&str, u64)]) {
    let mut total = Counts::new();
    for seed in 0..seeds {
        for (name, count) in run_one(seed, steps, joining, has_priorities) {
            *total.entry(name).or_default() += count;
        }
    }
    println!("{seeds} seeds of {steps} steps: {total:?}");
    for (name, percent) in expected {
        let count = total.get(name).copied().unwrap_or_default();
        assert!(count * 100 >= seeds * percent, "enough {name} occur: {count} in {total:?}");
    }
}

const FAULTS: &[(&str, u64)] = &[
    ("commits", 1000),
    ("elections", 150),
    ("crashes", 200),
    ("partitions", 150),
    ("lost", 200),
    ("doubled", 200),
];

#[test]
fn no_random_schedule_breaks_an_invariant() {
    run(seeds(16), 700, 0, false, &[FAULTS, &[("damaged", 10), ("transfers", 60), ("reads", 100)]].concat());
}

#[test]
fn no_random_schedule_breaks_an_invariant_while_the_members_change() {
    run(seeds(6), 2000, 2, false, &[FAULTS, &[("changes_begun", 90), ("joint", 15)]].concat());
}

#[test]
fn no_random_schedule_breaks_an_invariant_if_members_have_priorities_or_are_witnesses() {
    run(seeds(8), 700, 0, true, FAULTS);
    run(seeds(3), 2000, 2, true, FAULTS);
}

/// A leader changes three of five members at once, and crashes after it has received `messages` messages. If
/// `are_lost` is true, its own messages in flight are lost too. Returns whether the change took effect, and
/// whether the leader had already reported that.
fn crash_during_change(messages: usize, are_lost: bool) -> (bool, bool) {
    let mut cores = start(&voters(3), &Config::default());
    elect(&mut cores, ONE);
    let (four, five) = (NodeId(4), NodeId(5));
    for node in [four, five] {
        hold(cores.join(node, Config::default(), node.0));
        change(&mut cores, ONE, node.0, MembershipChange::new().add_learner(node, format!("node-{node}")));
        hold(cores.settle());
    }
    hold(cores.pass(Duration::from_millis(100)));
    cores.events.clear();
    change(&mut cores, ONE, 1, MembershipChange::new().promote(four).promote(five).remove(ONE).remove(THREE));
    for _ in 0..messages {
        for node in (1..=5).map(NodeId) {
            hold(cores.flush(node));
        }
        if !cores.wire.is_empty() {
            hold(cores.deliver(0));
        }
    }
    let is_reported = |(_, event): &(_, Event)| matches!(event, Event::Did(Effect::MembershipChanged { .. }));
    let was_reported = cores.events.iter().any(is_reported);
    cores.crash(ONE);
    cores.wire.retain(|mail| !are_lost || mail.from != ONE);
    hold(cores.pass(Duration::from_secs(3)));
    hold(cores.restart(ONE));
    hold(cores.pass(Duration::from_secs(1)));
    let membership = cores.leader().expect("there is a leader").membership().clone();
    let is_new = membership.voters() == [TWO, four, five].into();
    assert!(!membership.is_joint(), "after {messages} messages: the next leader completes the change");
    assert!(is_new || membership.voters() == [ONE, TWO, THREE].into(), "after {messages} messages");
    assert!(is_new || !was_reported, "after {messages} messages: a reported change is not lost");
    (is_new, was_reported)
}

#[test]
fn the_next_leader_completes_or_forgets_a_change_whenever_the_leader_crashes() {
    let outcomes = (0..60).map(|messages| crash_during_change(messages, messages % 2 == 0));
    let outcomes: std::collections::BTreeSet<(bool, bool)> = outcomes.collect();
    assert_eq!(outcomes, [(false, false), (true, false), (true, true)].into());
}

#[test]
fn a_follower_with_an_old_copy_of_its_disk_catches_up() {
    let mut fenced = 0;
    let seeds = seeds(20);
    for seed in 0..seeds {
        let mut random = Rng::with_seed(seed);
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (random.u64(5..40), random.u64(0..30));
        let mut cores = start(&voters([3, 5][random.usize(0..2)]), &config);
        elect(&mut cores, ONE);
        let write = |cores: &mut BareCores, count: u64| {
            let leader = cores.leader().expect("there is a leader").id();
            (0..count).for_each(|_| propose(cores, leader, "x"));
            hold(cores.settle());
        };
        write(&mut cores, random.u64(0..30));
        let copy = cores.nodes()[&THREE].disk.clone();
        write(&mut cores, random.u64(1..30));
        hold(cores.pass(Duration::from_millis(random.u64(0..500))));
        cores.crash(THREE);
        write(&mut cores, random.u64(0..10));
        cores.put_back(THREE, copy);
        hold(cores.restart(THREE));
        cores.events.clear();
        hold(cores.pass(Duration::from_secs(5)));
        write(&mut cores, 1);
        hold(cores.pass(Duration::from_millis(500)));
        let last = cores.leader().expect("there is a leader").last_log_id();
        let follower = cores.raft(THREE).expect("the node runs");
        assert_eq!((follower.last_log_id(), follower.fence()), (last, None), "seed {seed}");
        assert!(
            follower.term() <= Term(4),
            "seed {seed}: one election is enough, but the term is {}",
            follower.term()
        );
        let is_lost = |(_, event): &(_, Event)| matches!(event, Event::Did(Effect::EntriesLost { .. }));
        fenced += u64::from(cores.events.iter().any(is_lost));
    }
    // In the other runs, the node immediately receives a snapshot that covers all entries it had lost.
    assert!(fenced * 10 >= seeds * 9, "most nodes notice that they have lost entries: {fenced} of {seeds}");
}
