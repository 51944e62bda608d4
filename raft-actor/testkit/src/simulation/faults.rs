//! The kinds of faults, their frequency, and the plan of a run: a list of faults with their times.

use std::{
    collections::BTreeMap,
    fmt::{self, Write},
    time::Duration,
};

use super::{Chance, single::misbehaviour::BadMessages, storage::DiskFault};
use raft_actor::types::NodeId;

/// Defines [`FaultKind`], the array of all kinds, and the name of each kind, from one list.
macro_rules! fault_kinds {
    ($($(#[$documentation:meta])* $kind:ident => $name:literal,)*) => {
        /// Kinds of faults. Some are not faults, but changes that an operator makes, such as a new member.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FaultKind {
            $($(#[$documentation])* $kind,)*
        }

        impl FaultKind {
            /// All kinds.
            pub const ALL: [FaultKind; [$($name),*].len()] = [$(FaultKind::$kind),*];

            /// Returns the name of its count in [`Coverage`](super::Coverage).
            pub fn name(self) -> &'static str {
                match self {
                    $(FaultKind::$kind => $name,)*
                }
            }
        }
    };
}

fault_kinds! {
    /// A machine loses power and restarts with the data that its disk has kept. Sometimes it loses power
    /// again during the restart.
    Crash => "fault: crash",
    /// Several machines lose power at once, sometimes all of them.
    CrashMany => "fault: several crashes",
    /// A node is shut down cleanly and started again.
    Restart => "fault: clean restart",
    /// A process is suspended for a while (SIGSTOP). Connections to it hang in the middle of a batch.
    Pause => "fault: pause",
    /// The network is split into two parts.
    Partition => "fault: partition",
    /// Two nodes cannot reach each other, but both can reach the other nodes. Sometimes only one direction is
    /// broken, or one node is cut off from all others.
    PartialPartition => "fault: partial partition",
    /// All links delay, lose, duplicate and reorder messages.
    UnreliableNetwork => "fault: unreliable network",
    /// Connections break repeatedly, often after they have delivered the messages.
    TornLinks => "fault: broken connections",
    /// One link is slow.
    SlowLink => "fault: slow link",
    /// A disk is slow.
    SlowDisk => "fault: slow disk",
    /// A disk does not respond for a while.
    StalledDisk => "fault: stalled disk",
    /// A state machine is slow, or hangs for up to eight seconds, in commands, reads, snapshots and restores.
    SlowMachine => "fault: slow state machine",
    /// A disk fails to write or flush (EIO), once or permanently, or it is full (ENOSPC). The node may stop.
    /// It is restarted when the disk works again. See also [`Faults::with_full_disks`].
    BrokenDisk => "fault: broken or full disk",
    /// Bits on a disk flip while its node is down. If the node then refuses to start, it is repaired from its
    /// peers, or replaced.
    BitFlip => "fault: flipped bits",
    /// A disk is lost completely. Its node is removed, and a new one is added.
    LostDisk => "fault: lost disk",
    /// The database of a state machine is lost, or replaced by an older copy. The node keeps its log. Occurs
    /// only with [`Simulation::with_databases`](super::Simulation::with_databases).
    LostDatabase => "fault: lost database",
    /// A disk is replaced by an old copy of itself, as if it had lost flushed data. Off by default: until the
    /// cluster has noticed the loss, other faults can cause the loss of acknowledged writes.
    OldCopy => "fault: old copy of a disk",
    /// A member sends malformed and absurd messages to other nodes. Off by default.
    Misbehaviour => "fault: misbehaving member",
    /// A machine's clock runs fast or slow, or jumps ahead.
    Clock => "fault: clock",
    /// Leadership is transferred, or a node starts an election.
    Transfer => "work: leadership transfer",
    /// A node takes a snapshot.
    Snapshot => "work: snapshot",
    /// A node is restarted with the new release, or for a while with the previous one. Occurs only if the
    /// workload has a [previous release](super::Workload::previous_machine).
    Upgrade => "work: upgrade",
    /// A node joins or leaves, loses its vote for a while, or gets another priority.
    Members => "work: membership change",
}

/// Which faults occur, and how often. Default: about one every two seconds, of all kinds except
/// [`FaultKind::OldCopy`] and [`FaultKind::Misbehaviour`].
#[derive(Clone, Debug)]
pub struct Faults {
    every: Duration,
    weights: BTreeMap<FaultKind, u64>,
    full_disks: u64,
}

impl Default for Faults {
    fn default() -> Faults {
        let weight = |kind| match kind {
            FaultKind::Crash | FaultKind::Members => 4,
            FaultKind::LostDisk | FaultKind::BitFlip | FaultKind::CrashMany => 1,
            FaultKind::OldCopy | FaultKind::Misbehaviour => 0,
            _ => 2,
        };
        let weights = FaultKind::ALL.into_iter().map(|kind| (kind, weight(kind))).collect();
        Faults { every: Duration::from_secs(2), weights, full_disks: 0 }
    }
}

impl Faults {
    /// No faults.
    pub fn none() -> Faults {
        Faults { every: Duration::from_secs(2), weights: BTreeMap::new(), full_disks: 0 }
    }

    /// Sets the approximate average time between two faults. The minimum is one millisecond.
    pub fn every(mut self, every: Duration) -> Faults {
        self.every = every.max(Duration::from_millis(1));
        self
    }

    /// Sets how often this kind of fault occurs, relative to the weights of the other kinds. A weight of 0
    /// turns it off.
    pub fn with(mut self, kind: FaultKind, weight: u64) -> Faults {
        self.weights.insert(kind, weight);
        self
    }

    /// Sets how often the disks of all nodes are full at once, as [`Faults::with`] does for a kind. No node
    /// may stop, and the cluster must continue by itself. Other faults go on in the meantime. These faults
    /// have the kind [`FaultKind::BrokenDisk`]. Default: 0.
    pub fn with_full_disks(mut self, weight: u64) -> Faults {
        self.full_disks = weight;
        self
    }

    /// Draws the plan for a run of this duration. `is_possible` says which kinds can occur in this run.
    pub(super) fn plan(
        &self,
        chance: &mut Chance,
        duration: Duration,
        is_possible: impl Fn(FaultKind) -> bool,
    ) -> Vec<PlannedFault> {
        // `None` stands for full disks, because a new kind would break exhaustive matches.
        let bag: Vec<Option<FaultKind>> = self
            .weights
            .iter()
            .filter(|(kind, _)| is_possible(**kind))
            .flat_map(|(kind, weight)| std::iter::repeat_n(Some(*kind), *weight as usize))
            .chain(std::iter::repeat_n(None, self.full_disks as usize))
            .collect();
        let mut plan = Vec::new();
        if bag.is_empty() {
            return plan;
        }
        let mut at = chance.between(Duration::ZERO, self.every);
        while at < duration {
            let (kind, fault) = match *chance.pick(&bag) {
                Some(kind) => (kind, Fault::draw(kind, chance)),
                None => (
                    FaultKind::BrokenDisk,
                    Fault::FullDisks { chance: chance.number(), lasts: chance.millis(100, 10_000) },
                ),
            };
            let (number, description) = (plan.len(), describe(&fault, &Selections::new()));
            plan.push(PlannedFault { number, at, kind, fault, description });
            // Most faults come alone, but sometimes several come at almost the same time.
            let gap = if chance.once_in(5) { self.every / 20 } else { self.every * 2 };
            at += chance.between(Duration::ZERO, gap) + Duration::from_micros(1);
        }
        plan
    }
}

/// A fault in the plan of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// The position of the fault in the plan.
    pub number: usize,
    /// When it begins, in virtual time since the start.
    pub at: Duration,
    /// The kind of fault.
    pub kind: FaultKind,
    pub(super) fault: Fault,
    /// A description. In a [`Failure`](super::Failure), it contains the ids of the affected nodes.
    pub(super) description: String,
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} at {:.3} s: {}", self.number, self.at.as_secs_f64(), self.description)
    }
}

/// A random number. When the fault begins, it selects one of the nodes that are running.
pub(super) type Target = u64;

/// A fault with all its random parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Crash {
        target: Target,
        torn: u64,
        down: Duration,
        again_after: Option<Duration>,
    },
    CrashMany {
        count: u64,
        torn: u64,
        down: Duration,
    },
    Restart {
        target: Target,
        down: Duration,
    },
    Pause {
        target: Target,
        lasts: Duration,
    },
    /// The bits in `sides` determine the side of each node.
    Partition {
        sides: u64,
        lasts: Duration,
    },
    /// Messages from `one` to `other` are lost. If `both` is true, messages in the other direction are lost,
    /// too. If `everyone` is true, `one` is cut off from all other nodes.
    Cut {
        one: Target,
        other: Target,
        both: bool,
        everyone: bool,
        lasts: Duration,
    },
    UnreliableNetwork {
        loss: u64,
        duplicate: u64,
        reorder: u64,
        delay: Duration,
        lasts: Duration,
    },
    /// This percentage of all sends breaks the connection.
    TornLinks {
        percent: u64,
        lasts: Duration,
    },
    SlowLink {
        one: Target,
        other: Target,
        by: Duration,
        lasts: Duration,
    },
    SlowDisk {
        target: Target,
        by: Duration,
        lasts: Duration,
    },
    StalledDisk {
        target: Target,
        lasts: Duration,
    },
    SlowMachine {
        target: Target,
        by: Duration,
        lasts: Duration,
    },
    BrokenDisk {
        target: Target,
        kind: DiskFault,
        chance: u64,
        lasts: Duration,
    },
    FullDisks {
        chance: u64,
        lasts: Duration,
    },
    BitFlip {
        target: Target,
        chance: u64,
    },
    LostDisk {
        target: Target,
        same_id: bool,
    },
    /// If `age` is `None`, the new database is empty. Otherwise, it is a copy that is this old.
    LostDatabase {
        target: Target,
        age: Option<Duration>,
        down: Duration,
    },
    /// If `back_for` is set, the node runs the previous release for this long.
    Upgrade {
        target: Target,
        down: Duration,
        back_for: Option<Duration>,
    },
    /// The disk is copied when the fault begins. When the time `after` has passed, the copy replaces the
    /// disk.
    OldCopy {
        target: Target,
        after: Duration,
        down: Duration,
    },
    /// If `is_silent` is true, the node's correct messages are lost during this time.
    Misbehaviour {
        target: Target,
        messages: BadMessages,
        is_silent: bool,
        lasts: Duration,
    },
    Clock {
        target: Target,
        rate_percent: u64,
        jump: Duration,
        lasts: Duration,
    },
    Transfer {
        target: Target,
        to: Option<Target>,
    },
    StartElection {
        target: Target,
    },
    Snapshot {
        target: Target,
    },
    Join,
    Leave {
        target: Target,
    },
    /// Replaces a voter with a new node in a single change.
    Exchange {
        target: Target,
    },
    Demote {
        target: Target,
        lasts: Duration,
    },
    Priority {
        target: Target,
        priority: u8,
    },
}

impl Fault {
    /// Chooses the parameters of a fault.
    pub(super) fn draw(kind: FaultKind, chance: &mut Chance) -> Fault {
        let target = chance.number();
        match kind {
            FaultKind::Crash => {
                let again_after = chance.once_in(4).then(|| chance.millis(0, 30));
                Fault::Crash { target, torn: chance.number(), down: chance.millis(0, 3000), again_after }
            }
            FaultKind::CrashMany => {
                let count = if chance.once_in(3) { u64::MAX } else { 2 };
                Fault::CrashMany { count, torn: target, down: chance.millis(0, 2000) }
            }
            FaultKind::Restart => Fault::Restart { target, down: chance.millis(0, 1000) },
            FaultKind::Pause => Fault::Pause { target, lasts: chance.millis(10, 4000) },
            FaultKind::SlowDisk => {
                Fault::SlowDisk { target, by: chance.millis(1, 200), lasts: chance.millis(100, 8000) }
            }
            FaultKind::StalledDisk => Fault::StalledDisk { target, lasts: chance.millis(100, 4000) },
            FaultKind::SlowMachine => {
                Fault::SlowMachine { target, by: chance.millis(1, 8000), lasts: chance.millis(100, 8000) }
            }
            FaultKind::BrokenDisk => {
                let kind = *chance.pick(&[DiskFault::Failing, DiskFault::Full, DiskFault::FlushFailsOnce]);
                // The node notices a full disk only when it needs to extend or create a file, which can take
                // a while.
                let most = if kind == DiskFault::Full { 20_000 } else { 3000 };
                let lasts = chance.millis(100, most);
                Fault::BrokenDisk { target, kind, chance: chance.number(), lasts }
            }
            FaultKind::BitFlip => Fault::BitFlip { target, chance: chance.number() },
            FaultKind::TornLinks => {
                Fault::TornLinks { percent: 1 + chance.below(40), lasts: chance.millis(50, 5000) }
            }
            FaultKind::LostDisk => Fault::LostDisk { target, same_id: chance.once_in(3) },
            FaultKind::LostDatabase => {
                let age = chance.once_in(2).then(|| chance.millis(100, 5000));
                Fault::LostDatabase { target, age, down: chance.millis(0, 1000) }
            }
            FaultKind::Upgrade => {
                let back_for = chance.once_in(3).then(|| chance.millis(100, 5000));
                Fault::Upgrade { target, down: chance.millis(0, 1000), back_for }
            }
            FaultKind::OldCopy => {
                Fault::OldCopy { target, after: chance.millis(100, 5000), down: chance.millis(0, 1000) }
            }
            FaultKind::Misbehaviour => Fault::Misbehaviour {
                target,
                messages: *chance.pick(&BadMessages::ALL),
                is_silent: chance.once_in(2),
                lasts: chance.millis(100, 5000),
            },
            FaultKind::Snapshot => Fault::Snapshot { target },
            FaultKind::Transfer => match chance.below(3) {
                0 => Fault::StartElection { target },
                1 => Fault::Transfer { target, to: None },
                _ => Fault::Transfer { target, to: Some(chance.number()) },
            },
            FaultKind::Members => match chance.below(7) {
                0 | 1 => Fault::Join,
                2 | 3 => Fault::Leave { target },
                5 => Fault::Exchange { target },
                // Never set priority 0: a node with this priority cannot lead, but it may be the only node
                // that has all committed entries.
                4 => Fault::Priority { target, priority: 1 + chance.below(3) as u8 },
                _ => Fault::Demote { target, lasts: chance.millis(0, 2000) },
            },
            FaultKind::Clock => Fault::draw_clock(target, chance),
            FaultKind::Partition
            | FaultKind::PartialPartition
            | FaultKind::UnreliableNetwork
            | FaultKind::SlowLink => Fault::draw_network(kind, target, chance),
        }
    }

    fn draw_clock(target: Target, chance: &mut Chance) -> Fault {
        let (rate_percent, jump) = match chance.below(3) {
            0 => (100, chance.millis(1, 20_000)),
            1 => (100 + chance.below(400), Duration::ZERO),
            _ => (100 - chance.below(80), Duration::ZERO),
        };
        Fault::Clock { target, rate_percent, jump, lasts: chance.millis(500, 10_000) }
    }

    fn draw_network(kind: FaultKind, target: Target, chance: &mut Chance) -> Fault {
        let lasts = chance.millis(50, 5000);
        let other = chance.number();
        match kind {
            FaultKind::Partition => Fault::Partition { sides: target, lasts },
            FaultKind::PartialPartition => {
                let (both, everyone) = (chance.once_in(2), chance.once_in(4));
                Fault::Cut { one: target, other, both, everyone, lasts }
            }
            FaultKind::SlowLink => Fault::SlowLink { one: target, other, by: chance.millis(10, 1500), lasts },
            _ => Fault::UnreliableNetwork {
                loss: chance.below(25),
                duplicate: chance.below(25),
                reorder: chance.below(25),
                delay: chance.millis(0, 120),
                lasts,
            },
        }
    }
}

/// The node that each random number has selected.
pub(super) type Selections = BTreeMap<Target, NodeId>;

/// Describes a fault in a few words. If the fault has not selected a node, the text says "a node".
pub(super) fn describe(fault: &Fault, selections: &Selections) -> String {
    let name =
        |target: &Target| selections.get(target).map_or("a node".to_owned(), |id| format!("node {id}"));
    let node = |target: &Target, what: &str| format!("{} {what}", name(target));
    match fault {
        Fault::Crash { target, down, again_after, .. } => {
            let mut text = node(target, &format!("loses power for {}", time(*down)));
            if let Some(after) = again_after {
                let _ = write!(text, ", and again {} after the restart", time(*after));
            }
            text
        }
        Fault::LostDatabase { target, age: None, .. } => node(target, "loses its database"),
        Fault::LostDatabase { target, age: Some(age), .. } => {
            node(target, &format!("gets a copy of its database that is {} old", time(*age)))
        }
        Fault::Upgrade { target, back_for: None, .. } => node(target, "is upgraded"),
        Fault::Upgrade { target, back_for: Some(lasts), .. } => {
            node(target, &format!("runs the previous release for {}, and then the new one", time(*lasts)))
        }
        Fault::CrashMany { count, torn, down } => {
            let all: Vec<String> = crashed_together(*count, *torn)
                .filter_map(|target| selections.get(&target))
                .map(|id| format!("node {id}"))
                .collect();
            let all = if all.is_empty() { "several nodes".to_owned() } else { all.join(", ") };
            format!("{all} lose power for {}", time(*down))
        }
        Fault::Restart { target, down } => {
            node(target, &format!("is shut down, and starts again {} later", time(*down)))
        }
        Fault::Pause { target, lasts } => node(target, &format!("is paused for {}", time(*lasts))),
        Fault::SlowDisk { .. }
        | Fault::StalledDisk { .. }
        | Fault::SlowMachine { .. }
        | Fault::BrokenDisk { .. }
        | Fault::BitFlip { .. }
        | Fault::LostDisk { .. }
        | Fault::OldCopy { .. } => describe_disk_fault(fault, &node),
        Fault::Misbehaviour { target, messages, is_silent, lasts } => {
            let only = if *is_silent { "only " } else { "" };
            node(target, &format!("sends {only}{} for {}", messages.name(), time(*lasts)))
        }
        Fault::Clock { target, rate_percent, jump, lasts } => {
            let (jump, lasts) = (time(*jump), time(*lasts));
            node(
                target,
                &format!("has a clock that runs at {rate_percent} % speed and {jump} ahead, for {lasts}"),
            )
        }
        Fault::Transfer { target, to } => {
            let to = to.as_ref().map_or("any node".to_owned(), name);
            node(target, &format!("receives a request to transfer leadership to {to}"))
        }
        Fault::StartElection { target } => node(target, "starts an election"),
        Fault::Snapshot { target } => node(target, "takes a snapshot"),
        Fault::FullDisks { lasts, .. } => format!("all disks are full for {}", time(*lasts)),
        Fault::Join => "a node joins".to_owned(),
        Fault::Leave { target } => node(target, "leaves"),
        Fault::Exchange { target } => node(target, "is replaced by a new node in one change"),
        Fault::Demote { target, lasts } => node(target, &format!("loses its vote for {}", time(*lasts))),
        Fault::Priority { target, priority } => node(target, &format!("gets priority {priority}")),
        Fault::Partition { .. }
        | Fault::Cut { .. }
        | Fault::UnreliableNetwork { .. }
        | Fault::TornLinks { .. }
        | Fault::SlowLink { .. } => describe_network_fault(fault, &name),
    }
}

fn describe_disk_fault(fault: &Fault, node: &dyn Fn(&Target, &str) -> String) -> String {
    match fault {
        Fault::SlowDisk { target, by, lasts } => {
            node(target, &format!("has a disk that is up to {} slower, for {}", time(*by), time(*lasts)))
        }
        Fault::StalledDisk { target, lasts } => {
            node(target, &format!("has a disk that does not respond for {}", time(*lasts)))
        }
        Fault::SlowMachine { target, by, lasts } => {
            let (by, lasts) = (time(*by), time(*lasts));
            node(target, &format!("has a state machine that takes up to {by} for a batch, for {lasts}"))
        }
        Fault::BrokenDisk { target, kind, lasts, .. } => {
            let kind = match kind {
                DiskFault::Full => "is full",
                DiskFault::FlushFailsOnce => "fails to flush once",
                _ => "fails",
            };
            node(target, &format!("has a disk that {kind}, until it is repaired after {}", time(*lasts)))
        }
        Fault::BitFlip { target, .. } => node(target, "has flipped bits on its disk after a shutdown"),
        Fault::LostDisk { target, same_id } => {
            let id = if *same_id { "the same id" } else { "another id" };
            node(target, &format!("loses its disk, and heals or is replaced by a node with {id}"))
        }
        Fault::OldCopy { target, after, .. } => {
            node(target, &format!("restarts with a copy of its disk that is {} old", time(*after)))
        }
        _ => format!("{fault:?}"),
    }
}

fn describe_network_fault(fault: &Fault, name: &dyn Fn(&Target) -> String) -> String {
    match fault {
        Fault::Partition { lasts, .. } => format!("the network is split for {}", time(*lasts)),
        Fault::Cut { one, other, both, everyone, lasts } => {
            let other = if *everyone { "all other nodes".to_owned() } else { name(other) };
            let how = if *both { "cannot exchange messages with" } else { "cannot send messages to" };
            format!("{} {how} {other} for {}", name(one), time(*lasts))
        }
        Fault::UnreliableNetwork { loss, duplicate, reorder, delay, lasts } => format!(
            "{loss} % of all messages are lost, {duplicate} % duplicated and {reorder} % reordered, and all \
             are up to {} late, for {}",
            time(*delay),
            time(*lasts)
        ),
        Fault::TornLinks { percent, lasts } => {
            format!("{percent} % of all sends break their connection, for {}", time(*lasts))
        }
        Fault::SlowLink { one, other, by, lasts } => {
            let (by, lasts) = (time(*by), time(*lasts));
            format!("messages from {} to {} take {by} longer, for {lasts}", name(one), name(other))
        }
        _ => format!("{fault:?}"),
    }
}

/// Returns the numbers that select the nodes for a power failure of `count` machines, at most 64.
pub(super) fn crashed_together(count: u64, torn: u64) -> impl Iterator<Item = Target> {
    (0..count.min(64)).map(move |number| torn.rotate_left(number as u32))
}

fn time(duration: Duration) -> String {
    format!("{:.3} s", duration.as_secs_f64())
}
