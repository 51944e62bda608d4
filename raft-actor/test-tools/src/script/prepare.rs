//! Parses the setup of a cluster: members, settings and disks.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use super::notation::{Problem, read_log_id, read_members, read_node, read_number, read_payload};
use crate::bare_cores::{BareCores, Disk};
use raft_actor::{
    config::Config,
    core::Raft,
    entry::{Entry, LogState, SnapshotMeta},
    membership::Membership,
    types::{ClusterTime, HardState, LogId, LogIndex, NodeId, Term, Time},
};

/// The default election timeouts of nodes 1, 2, ... in milliseconds. Larger clusters start again with the
/// first value.
const TIMEOUTS: [u64; 5] = [320, 380, 440, 500, 560];

/// Finds a seed that gives a node an election timeout of this many whole milliseconds.
fn seed_for(node: NodeId, config: &Config, milliseconds: u64) -> Result<u64, Problem> {
    let base = Membership::new([(node, String::new())]).map_err(|error| error.to_string())?;
    let waits = |seed: u64| {
        let raft = Raft::new(node, config, seed, Time(0), LogState::default(), base.clone());
        raft.deadline().since(Time(0))
    };
    let found = (0..20_000).find(|seed| waits(*seed).as_millis() == u128::from(milliseconds));
    let (min, max) = (config.election_timeout_min, config.election_timeout_max);
    found.ok_or_else(|| {
        format!("{milliseconds} ms is not a possible election timeout; choose from {min:?} up to {max:?}")
    })
}

/// The settings of the cluster, which also apply to nodes that join later.
pub(super) struct Settings {
    config: Config,
    timeouts: Vec<u64>,
}

impl Settings {
    fn seed(&self, node: NodeId) -> Result<u64, Problem> {
        let place = (node.0.saturating_sub(1) as usize) % self.timeouts.len();
        seed_for(node, &self.config, self.timeouts[place])
    }

    /// Starts a new node that waits to be added.
    pub(super) fn join(&self, node: NodeId, cores: &mut BareCores) -> Result<(), Problem> {
        Ok(cores.join(node, self.config.clone(), self.seed(node)?)?)
    }
}

/// Parses the arguments of a command such as `cluster 3 timeouts=320,380,440 inflight_max=2`.
pub(super) fn cluster(words: &[&str]) -> Result<(BareCores, Membership, Settings), Problem> {
    let (members, settings) = words.split_first().ok_or("the number of nodes is missing: `cluster 3`")?;
    let base = read_members(members)?;
    let mut config = Config::default();
    config.self_repair = false;
    let mut timeouts = TIMEOUTS.to_vec();
    let mut alone = None;
    for setting in settings {
        let (key, value) = setting.split_once('=').ok_or_else(|| format!("`{setting}` is not key=value"))?;
        match key {
            "timeouts" => timeouts = value.split(',').map(read_number).collect::<Result<_, _>>()?,
            "alone" => alone = Some(read_node(value)?),
            "append_entries_max" => config.append_entries_max = read_number(value)?,
            "append_bytes_max" => config.append_bytes_max = read_number(value)?,
            "inflight_max" => config.inflight_max = read_number(value)?,
            "inflight_bytes_max" => config.inflight_bytes_max = read_number(value)?,
            "log_cache_bytes_max" => config.log_cache_bytes_max = read_number(value)?,
            "snapshot_entries" => config.snapshot_entries = read_number(value)?,
            "snapshot_chunk_bytes" => config.snapshot_chunk_bytes = read_number(value)?,
            "trailing_entries" => config.trailing_entries = read_number(value)?,
            "promotion_lag_max" => config.promotion_lag_max = read_number(value)?,
            "clock_drift_percent_max" => config.clock_drift_percent_max = read_number(value)?,
            "voters" => (config.self_repair, config.voters) = (true, read_number(value)?),
            "voter_timeout" => config.voter_timeout = duration(value)?,
            "lease_reads" => config.lease_reads = value == "true",
            _ => return Err(format!("unknown setting `{key}`")),
        }
    }
    config.validate().map_err(|error| error.to_string())?;
    let settings = Settings { config, timeouts };
    let mut configs = BTreeMap::new();
    let mut seeds = BTreeMap::new();
    for node in base.nodes().filter(|node| alone.is_none_or(|alone| alone == *node)) {
        seeds.insert(node, settings.seed(node)?);
        configs.insert(node, settings.config.clone());
    }
    let cores = BareCores::new(&base, configs, seeds)?;
    Ok((cores, base, settings))
}

/// Parses a snapshot such as `7@2:a,b,c,`: the last entry that it covers, and the state after this entry.
fn snapshot(node: NodeId, text: &str, base: &Membership) -> Result<(SnapshotMeta, Bytes), Problem> {
    let (last, state) = text.split_once(':').ok_or("write a snapshot as `snapshot=7@2:a,b,`")?;
    let last = read_log_id(last)?;
    let (membership, membership_log_id) = (Box::new(base.clone()), LogId::ZERO);
    let bytes = Bytes::from(state.to_owned());
    let size_bytes = bytes.len() as u64;
    let (id, time, without_state) = (last.index.0 * 100, ClusterTime(0), base.is_witness(node));
    Ok((SnapshotMeta { id, last, time, membership, membership_log_id, size_bytes, without_state }, bytes))
}

/// Parses a disk such as `term=2 vote=n3 purged=3@1 snapshot=5@1:a,b, log 1 1 2:text`. Every part is
/// optional.
pub(super) fn disk(node: NodeId, words: &[&str], base: &Membership) -> Result<Disk, Problem> {
    let mut disk = Disk::default();
    let log = words.iter().position(|word| *word == "log").unwrap_or(words.len());
    for word in &words[..log] {
        match word.split_once('=') {
            Some(("term", term)) => disk.hard_state.term = Term(read_number(term)?),
            Some(("vote", node)) => disk.hard_state.voted_for = Some(read_node(node)?),
            Some(("purged", id)) => disk.purged = read_log_id(id)?,
            Some(("snapshot", text)) => {
                let (snapshot, bytes) = snapshot(node, text, base)?;
                disk.snapshots.insert(snapshot.id, (snapshot, bytes));
            }
            _ => {
                return Err(format!(
                    "unknown argument `{word}`; use `term=`, `vote=`, `purged=`, `snapshot=` and `log`"
                ));
            }
        }
    }
    for (word, index) in words.iter().skip(log + 1).zip(disk.purged.index.0 + 1..) {
        let (term, said) = word.split_once(':').map_or((*word, None), |(term, said)| (term, Some(said)));
        let id = LogId::new(Term(read_number(term)?), LogIndex(index));
        disk.entries.push(Entry::new(id, read_payload(said)?));
    }
    let last = disk.log().last().term;
    let HardState { term, .. } = disk.hard_state;
    if last > term {
        return Err(format!("the log ends in term {last}, but the disk has term {term}; add `term={last}`"));
    }
    Ok(disk)
}

/// Parses a duration such as `300ms` or `2s`.
pub(super) fn duration(text: &str) -> Result<Duration, Problem> {
    if let Some(number) = text.strip_suffix("ms") {
        return read_number(number).map(Duration::from_millis);
    }
    match text.strip_suffix('s') {
        Some(number) => read_number(number).map(Duration::from_secs),
        None => Err(format!("`{text}` is not a duration; write 300ms or 2s")),
    }
}
