//! Compares the log with a plain list, after random writes of changing leaders.

use proptest::{collection::vec, prelude::*};
use raft_actor::{
    config::Config,
    entry::{Entry, Payload},
    types::{LogId, LogIndex, NodeId},
};
use raft_actor_testkit::seeds;
use raft_test_tools::bare_cores::{BareCores, Disk, LogWork};

use super::{ONE, append, entry, from, hold, start_alone, voters};

/// Checks everything that the core knows about its log.
fn check(cores: &BareCores) {
    let node = &cores.nodes()[&ONE];
    let raft = node.raft.as_ref().expect("the node runs");
    let entries = &node.written.entries;
    for index in 1..=entries.len() + 1 {
        let expected = entries.get(index - 1).map(|entry| entry.id.term);
        assert_eq!(raft.term_at(LogIndex(index as u64)), expected);
    }
    // An entry on disk counts as flushed unless a pending write removes it.
    let same = node.disk.entries.iter().zip(entries).take_while(|(one, other)| one == other).count();
    let kept = node.unflushed.iter().filter_map(|work| match work {
        LogWork::Write(write) => write.truncate_from.map(|from| from.0 as usize - 1),
        LogWork::Purge(_) => None,
    });
    assert_eq!(raft.flushed_index().0 as usize, kept.chain([same]).min().unwrap_or_default());
    let newest = entries.iter().rev().find_map(|entry| match &entry.payload {
        Payload::Membership(membership) => Some((entry.id, (**membership).clone())),
        _ => None,
    });
    let expected = newest.unwrap_or((LogId::ZERO, voters(3)));
    assert_eq!((raft.membership_log_id(), raft.membership().clone()), expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(seeds(80) as u32))]

    #[test]
    fn the_log_is_the_same_as_a_plain_list(
        // How many entries stay if the leader changes, how many it appends, whether the first one contains a
        // membership, and how many writes are flushed.
        steps in vec((proptest::option::of(0_usize..12), 0_u64..5, any::<bool>(), 0_usize..3), 1..40),
    ) {
        let mut cores = start_alone(Config::default(), Disk::default());
        let mut term = 1;
        for (new_leader_keeps, count, has_membership, flushes) in steps {
            let entries = &cores.nodes()[&ONE].written.entries;
            // Only a new leader overwrites entries. The current one continues at the end of the log.
            term += u64::from(new_leader_keeps.is_some());
            let kept = new_leader_keeps.map_or(entries.len(), |kept| kept.min(entries.len()));
            let prev = kept.checked_sub(1).map_or(LogId::ZERO, |last| entries[last].id);
            let mut new: Vec<Entry> = (1..=count).map(|next| entry(term, prev.index.0 + next)).collect();
            if let Some(first) = new.first_mut().filter(|_| has_membership) {
                first.payload = Payload::Membership(Box::new(voters(first.id.index.0 % 5 + 1)));
            }
            hold(cores.input(ONE, from(NodeId(term % 2 + 2), append(term, prev, new, 0))));
            for _ in 0..flushes {
                hold(cores.flush(ONE));
            }
            check(&cores);
        }
        while hold(cores.flush(ONE)) {}
        check(&cores);
    }
}
