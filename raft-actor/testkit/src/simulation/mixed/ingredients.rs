//! The features and faults that a seed can draw, and the pairs of them that have met.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use tempfile::NamedTempFile;

use super::server::StartStore;
use crate::simulation::{Chance, engine::Setup, storage::NewDisk};
use raft_actor::{Config, NodeId};

/// Defines [`Ingredient`] and its lists. The number is the percentage of the seeds that draw it.
macro_rules! ingredients {
    ($($list:ident { $($(#[$documentation:meta])* $name:ident: $percent:literal,)* })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Ingredient {
            $($($(#[$documentation])* $name,)*)*
        }

        $(pub(super) const $list: &[(Ingredient, u64)] = &[$((Ingredient::$name, $percent)),*];)*
    };
}

ingredients! {
    FEATURES {
        SelfRepair: 80,
        Spares: 50,
        Turns: 50,
        Witness: 25,
        Priorities: 30,
        PriorityZero: 15,
        LeaseReads: 40,
        /// Every fifth seed has shards.
        Shards: 0,
        Databases: 30,
        /// The cluster starts from a backup, and all nodes keep that setting.
        Restore: 25,
        /// The initial members get `join` once the cluster has formed.
        Join: 50,
        Scrub: 50,
    }
    FAULTS {
        /// One node, several or all lose power.
        Crash: 60,
        BadNetwork: 50,
        /// A process, a disk or a clock is slow for a while.
        Delay: 40,
        Operator: 50,
        Backup: 50,
        /// One node, several or all start without their snapshots.
        MissingVolume: 35,
        LostDisk: 50,
        /// A node returns empty, on a disk that stays too small.
        SmallDisk: 30,
        DeadMachine: 30,
        /// A frozen machine continues after its successor has healed.
        Twin: 35,
        FullDisks: 40,
        /// A bit flips on one running node, on several or on all.
        BitFlip: 50,
        /// A bit flips, and the node restarts before it notices.
        DamageAtStart: 35,
        Divergence: 25,
    }
    STORE_FEATURES {
        /// The state is in the store. See [`FIRST_SEED_WITH_STORE`].
        Store: 0,
    }
    STORE_FAULTS {
        /// Bits flip in the database of a running node, which may restart before it notices.
        StoreDamage: 70,
    }
    PLANNED_CHANGES {
        /// One node, several or all stop cleanly, and start again. See [`FIRST_SEED_WITH_CHANGES`].
        CleanStop: 80,
        /// A node stops cleanly, and stays away.
        Retirement: 50,
    }
    FINAL_CHANGES {
        /// New machines replace all initial ones in turn.
        Rotation: 70,
        /// The cluster gains two voters, and loses them again.
        Resize: 50,
    }
    REQUESTS {
        /// Writes have idempotency keys, and fill two outboxes. See [`FIRST_SEED_WITH_KEYS`].
        Keys: 0,
        /// Each episode has more writes than the cluster can apply. See [`FIRST_SEED_WITH_OVERLOAD`].
        Overload: 0,
    }
    BUGS {
        /// `apply` panics on some commands. See [`FIRST_SEED_WITH_PANICS`].
        Panics: 0,
    }
    SETTINGS {
        /// `skip_panics` is off, unlike in a `Service`. So the leader does not apply first.
        BareNodes: 15,
    }
    SLOWNESS {
        /// One command takes almost `request_timeout`.
        SlowCommand: 25,
        /// A command that takes longer returns again and again.
        SlowTask: 15,
        /// The leader goes while a follower has much to apply.
        LongReplay: 25,
        /// Large entries and a snapshot cross links of a few Mbit/s.
        SlowLinks: 15,
    }
    ACTIONS {
        /// A running node reports a step of self-repair.
        RepairStep: 0,
        StartupRepair: 0,
        PlannedTransfer: 0,
    }
}

/// The seeds from this one on have panics in `apply`, and no flipped bits: after a panic, the files are the
/// only copy of a node's state.
pub const FIRST_SEED_WITH_PANICS: u64 = 1_000_000;

/// The seeds from this one on keep their state in a store, and every fourth of them has panics.
pub const FIRST_SEED_WITH_STORE: u64 = 2_000_000;

/// The seeds from this one on have spares and planned changes. Half of them have shards, a quarter a store,
/// and a seventh panics.
pub const FIRST_SEED_WITH_CHANGES: u64 = 3_000_000;

/// The seeds from this one on are like the previous ones, with idempotency keys and two outboxes.
pub const FIRST_SEED_WITH_KEYS: u64 = 4_000_000;

/// The seeds from this one on are like the previous ones, with overload. Every third has panics.
pub const FIRST_SEED_WITH_OVERLOAD: u64 = 5_000_000;

/// A sharded node supports none of these.
const WITHOUT_SHARDS: [Ingredient; 4] =
    [Ingredient::Witness, Ingredient::Priorities, Ingredient::PriorityZero, Ingredient::Databases];

/// What a seed has drawn. Like the template of a deployment, it is the same for all nodes.
#[derive(Clone)]
pub(super) struct Recipe {
    pub(super) seed: u64,
    drawn: BTreeSet<Ingredient>,
    pub(super) setup: Setup,
    pub(super) store: Option<StartStore>,
    pub(super) backup: Option<Arc<NamedTempFile>>,
}

impl Recipe {
    pub(super) fn draw(seed: u64, disks: NewDisk, store: Option<StartStore>) -> Recipe {
        let mut chance = Chance::stream(seed, "recipe", 0);
        let all = FEATURES.iter().chain(FAULTS);
        let mut drawn = BTreeSet::from_iter(all.filter(|it| chance.below(100) < it.1).map(|it| it.0));
        let has_changes = seed >= FIRST_SEED_WITH_CHANGES;
        if has_changes {
            let changes = PLANNED_CHANGES.iter().chain(FINAL_CHANGES).filter(|it| chance.below(100) < it.1);
            drawn.extend(changes.map(|it| it.0).chain([Ingredient::SelfRepair, Ingredient::Spares]));
        }
        let store = store.filter(|_| seed >= FIRST_SEED_WITH_STORE && (!has_changes || seed % 4 == 1));
        if store.is_some() {
            // A read can't change a store. Without the scrub, its damage would add up over the episodes.
            drawn.retain(|it| ![Ingredient::Divergence, Ingredient::Databases].contains(it));
            drawn.insert(Ingredient::Store);
            let faults = STORE_FAULTS.iter().filter(|it| chance.below(100) < it.1);
            drawn.extend(faults.flat_map(|it| [it.0, Ingredient::Scrub]));
        } else if seed.is_multiple_of(if has_changes { 2 } else { 5 }) {
            drawn.insert(Ingredient::Shards);
            drawn.retain(|it| !WITHOUT_SHARDS.contains(it));
        }
        let has_overload = seed >= FIRST_SEED_WITH_OVERLOAD;
        drawn.extend(has_overload.then_some(Ingredient::Overload));
        let has_panics = match has_changes {
            true => seed.is_multiple_of(if has_overload { 3 } else { 7 }),
            false => store.is_none() || seed.is_multiple_of(4),
        };
        if seed >= FIRST_SEED_WITH_PANICS && has_panics {
            drawn.insert(Ingredient::Panics);
            drawn.extend((seed % 3 != 1).then_some(Ingredient::CleanStop));
            drawn.retain(|it| ![Ingredient::BitFlip, Ingredient::DamageAtStart].contains(it));
        }
        if !drawn.contains(&Ingredient::SelfRepair) {
            drawn.retain(|it| ![Ingredient::Spares, Ingredient::Twin].contains(it));
        }
        drawn.extend((seed >= FIRST_SEED_WITH_KEYS).then_some(Ingredient::Keys));
        if !drawn.contains(&Ingredient::Panics) {
            let mut chance = Chance::stream(seed, "slowness", 0);
            let slowness = SLOWNESS.iter().filter(|_| !has_changes);
            drawn
                .extend(SETTINGS.iter().chain(slowness).filter(|it| chance.below(100) < it.1).map(|it| it.0));
        }
        let nodes = *chance.pick(&[3, 3, 3, 5]);
        let config = config(&drawn, nodes, &mut chance);
        let setup = Setup { nodes, config, disk_time: chance.millis(0, 4), disks, is_upgraded: true };
        Recipe { seed, drawn, setup, store, backup: None }
    }

    pub(super) fn for_one_node(&self) -> Recipe {
        let drawn = &self.drawn & &BTreeSet::from([Ingredient::Shards, Ingredient::Keys]);
        let setup = Setup { nodes: 1, config: Config::default(), ..self.setup.clone() };
        Recipe { drawn, setup, ..self.clone() }
    }

    pub(super) fn has(&self, ingredient: Ingredient) -> bool {
        self.drawn.contains(&ingredient)
    }

    pub(super) fn has_keys(&self) -> bool {
        self.has(Ingredient::Keys)
    }

    pub(super) fn among(&self, list: &[(Ingredient, u64)]) -> Vec<Ingredient> {
        list.iter().map(|it| it.0).filter(|it| self.has(*it)).collect()
    }

    pub(super) fn initial_members(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.setup.nodes).map(NodeId)
    }

    pub(super) fn is_witness(&self, id: NodeId) -> bool {
        self.has(Ingredient::Witness) && id == NodeId(3)
    }

    pub(super) fn priority(&self, id: NodeId) -> u8 {
        match id.0 {
            1 if self.has(Ingredient::Priorities) => 3,
            2 if self.has(Ingredient::PriorityZero) => 0,
            _ => 1,
        }
    }
}

fn config(drawn: &BTreeSet<Ingredient>, nodes: u64, chance: &mut Chance) -> Config {
    let mut config = Config::default();
    config.heartbeat_interval = Duration::from_millis(100);
    config.snapshot_entries = *chance.pick(&[15, 40, 100, 2000]);
    config.trailing_entries = *chance.pick(&[0, 5, 50]);
    config.log_cache_bytes_max = *chance.pick(&[0, 2000, 1 << 20]);
    config.promotion_lag_max = *chance.pick(&[10, 1000]);
    config.digest_interval = Duration::from_secs(3);
    config.self_repair = drawn.contains(&Ingredient::SelfRepair);
    config.skip_panics = Some(!drawn.contains(&Ingredient::BareNodes));
    config.lease_reads = drawn.contains(&Ingredient::LeaseReads);
    if drawn.contains(&Ingredient::Spares) {
        (config.voters, config.voter_timeout) = (nodes, chance.millis(2000, 10_000));
    }
    if drawn.contains(&Ingredient::Turns) {
        config.large_state_bytes = 1;
    }
    if drawn.contains(&Ingredient::Overload) {
        // In the simulator, a rebuild shows no progress, so a long one would look like a hang.
        config.snapshot_entries = config.snapshot_entries.min(40);
    }
    if !drawn.contains(&Ingredient::Scrub) {
        config.scrub_bytes_per_second = 0;
    }
    config
}

impl fmt::Display for Recipe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} voters with {:?}",
            self.setup.nodes,
            [FEATURES, SETTINGS, STORE_FEATURES, REQUESTS].map(|it| self.among(it)).concat()
        )
    }
}

/// For each pair of features, faults and automatic actions, the number of runs that had both at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairs(pub(super) BTreeMap<(Ingredient, Ingredient), u64>);

impl Pairs {
    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Pairs) {
        other.0.iter().for_each(|(pair, runs)| *self.0.entry(*pair).or_default() += runs);
    }

    /// Returns the name and the count of every pair, the rarest first.
    pub fn counts(&self) -> Vec<(String, u64)> {
        let all = || {
            [
                FEATURES,
                FAULTS,
                STORE_FEATURES,
                STORE_FAULTS,
                PLANNED_CHANGES,
                FINAL_CHANGES,
                REQUESTS,
                BUGS,
                ACTIONS,
            ]
            .into_iter()
            .flatten()
            .map(|it| it.0)
        };
        let pairs = all().flat_map(|one| all().filter(move |it| one < *it).map(move |other| (one, other)));
        let count = |pair| self.0.get(&pair).copied().unwrap_or(0);
        let mut counts = Vec::from_iter(pairs.map(|it| (format!("{:?} + {:?}", it.0, it.1), count(it))));
        counts.sort_by_key(|(_, runs)| *runs);
        counts
    }
}
