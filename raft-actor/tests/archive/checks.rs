//! Compares the claims of the nodes, replays and the advice of `init` with what has really happened.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use raft_actor::{
    LogIndex, NodeId,
    backup::{BackupReader, Header},
    entry::SnapshotMeta,
    internal::{
        backups::{Archive, Check, Chosen, Name, Origin, Overview, Playback, Refusal, Target},
        offline::write_backup,
    },
};

use super::{
    ledger::{APPLIED, Applied},
    share::{OUTAGE, Share},
    site::{LedgerSite, NODES},
};

/// What a run has drawn in the present history.
#[derive(Default)]
pub(super) struct Drawn {
    pub(super) genesis: u64,
    /// The number of writes that have begun in earlier histories.
    pub(super) first_write: usize,
    /// The times at which marks can be missing.
    pub(super) unmarked: Vec<RangeInclusive<u64>>,
    /// The times that a wrong clock has shown, or should have shown.
    pub(super) misdated: Vec<RangeInclusive<u64>>,
    /// By how much a clock may be wrong, unless a replay can notice that.
    pub(super) skew_ms: u64,
    /// How often each result has occurred.
    pub(super) counts: BTreeMap<&'static str, u64>,
}

/// Returns the backups of a history, ordered by index.
pub(super) fn backups_of(share: &Share, genesis: u64) -> Vec<Name> {
    let is_own = |bytes: &[u8]| {
        BackupReader::new(bytes).is_ok_and(|it| it.header().snapshot.membership.genesis() == genesis)
    };
    let files = share.contents().files.clone();
    let mut names =
        Vec::from_iter(files.iter().filter_map(|(name, bytes)| Name::parse(name).filter(|_| is_own(bytes))));
    names.sort_by_key(|name| (index_of(name), *name));
    names
}

/// Returns the last entry in a file.
pub(super) fn index_of(name: &impl ToString) -> u64 {
    name.to_string().split("-index").nth(1).unwrap().split('-').next().unwrap().parse().unwrap()
}

/// Fails unless a replay that succeeds applies exactly the committed commands after its backup.
pub(super) async fn replay(
    site: &LedgerSite,
    share: &Share,
    from: Option<Name>,
    target: Target,
) -> Result<Playback, Refusal> {
    let mut archive =
        Archive::open(share.files(), from.map(Origin::Scheduled), false, site.now() / 1000).await?;
    let (last, _) = archive.choose(target).await?;
    let check: Check = Arc::new(|_, _| Ok(()));
    let mut playback = archive.begin(site.replayer(), last, &check).await?;
    playback.replayer.check_results();
    let (first, mut replayed) = (playback.replayer.contained().last.index, Applied::new());
    while let Some(entries) = archive.next_entries(&mut playback).await? {
        let committed = APPLIED.replace(replayed);
        let result = playback.replayer.apply(&entries, 0, &mut drop);
        replayed = APPLIED.replace(committed);
        assert_eq!(result.map_err(|it| it.reason), Ok(()));
    }
    assert_eq!(playback.replayer.contained().last.index, last);
    let committed = APPLIED
        .with_borrow(|all| all.range(first.0..=last.0).map(|(at, it)| (*at, *it)).collect::<Applied>());
    assert!(replayed.iter().eq(committed.range(first.0 + 1..)), "from {first} to {last}");
    Ok(playback)
}

fn last_of(playback: &Playback) -> u64 {
    playback.replayer.contained().last.index.0
}

impl Drawn {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// What a node claims, a replay of its destination can do.
    pub(super) async fn check_claims(&mut self, site: &LedgerSite) {
        for (node, backups) in &site.servers() {
            let (claim, share) = (backups.archive().unwrap(), site.shares[node].copy());
            let Some(start) = claim.start_seconds else {
                self.count("no claim");
                continue;
            };
            let from =
                *backups_of(&share, self.genesis).last().unwrap_or_else(|| panic!("{node}: {claim:?}"));
            let target = Target::Until(claim.last_entry.0.max(index_of(&from)) + 1);
            let result = replay(site, &share, Some(from), target).await;
            result.unwrap_or_else(|refusal| panic!("node {node} claims {claim:?}, but: {refusal:?}"));
            let Some(end) = claim.end_seconds.filter(|end| *end >= start) else { continue };
            let between = (0..4).map(|_| start * 1000 + site.draw((end - start) * 1000 + 1));
            for time in Vec::from_iter(between.chain([start * 1000, end * 1000])) {
                self.check_time(site, &share, from, time).await;
            }
            self.check_outage(site, &share, from, target).await;
        }
    }

    async fn check_time(&mut self, site: &LedgerSite, share: &Share, from: Name, time: u64) {
        let covers = |windows: &[RangeInclusive<u64>]| windows.iter().any(|it| it.contains(&time));
        let last = match replay(site, share, Some(from), Target::Time(time)).await {
            Ok(playback) => last_of(&playback),
            Err(it) if it.reason.starts_with("no file here has the times") && covers(&self.unmarked) => {
                return self.count("a time without marks");
            }
            Err(it) if it.reason.contains("clock") && covers(&self.misdated) => {
                return self.count("a time with a wrong clock");
            }
            Err(refusal) => {
                let files = Vec::from_iter(share.contents().files.keys().cloned());
                panic!("{time} is refused without a cause: {refusal:?}, from {from}, with {files:#?}")
            }
        };
        let places =
            APPLIED.with_borrow(|all| BTreeMap::from_iter(all.iter().map(|(at, it)| (it.0 as usize, *at))));
        for (id, (began, acknowledged)) in
            site.clients.writes.lock().unwrap().iter().enumerate().skip(self.first_write)
        {
            let is_included = places.get(&id).is_some_and(|index| *index <= last);
            assert!(!is_included || *began <= time + self.skew_ms, "{time} has a write from {began}");
            let is_old = acknowledged.is_some_and(|it| it + 3000 + self.skew_ms <= time);
            assert!(is_included || !is_old, "{time} lacks a write that was acknowledged at {acknowledged:?}");
        }
        self.count("a time");
    }

    /// A failed call or a revoked key gives neither a gap, nor damage, nor another advice of `init`.
    async fn check_outage(&mut self, site: &LedgerSite, share: &Share, from: Name, target: Target) {
        let (intact, failing) = (share.copy(), share.copy());
        replay(site, &intact, Some(from), target).await.unwrap();
        let call = Some(1 + site.draw(intact.contents().calls));
        match site.draw(2) {
            0 => failing.contents().failing_call = call,
            _ => failing.contents().denied_from = call,
        }
        if let Err(Refusal { reason, ways }) = replay(site, &failing, Some(from), target).await {
            assert!(reason.contains(OUTAGE) && ways.iter().all(|it| it.target.is_none()), "{reason}");
            self.count("an outage");
        }
        let (intact, failing, now) = (share.copy(), share.copy(), site.now() / 1000);
        let advice = Overview::read(&intact.files(), true, now).await.unwrap().check_consent(None, None);
        failing.contents().failing_call = Some(1 + site.draw(intact.contents().calls));
        if let Ok(overview) = Overview::read(&failing.files(), true, now).await {
            assert_eq!(overview.check_consent(None, None), advice);
        }
    }

    /// A node that has stopped cleanly has archived all that it has applied. Together, all have every write.
    pub(super) async fn check_stop(&mut self, site: &LedgerSite, nodes: &[u64], applied: &[u64]) {
        let mut end = 0;
        for (node, applied) in nodes.iter().zip(applied) {
            let share = site.shares[node].copy();
            let from = backups_of(&share, self.genesis).pop();
            let last = last_of(&replay(site, &share, from, Target::End).await.unwrap());
            assert!(last >= *applied, "node {node} has applied {applied}, but archived {last}");
            end = end.max(last);
        }
        let writes = site.clients.writes.lock().unwrap().clone();
        let missing =
            APPLIED.with_borrow(|all| all.range(end + 1..).any(|(_, it)| writes[it.0 as usize].1.is_some()));
        assert!(!missing || nodes.len() < NODES.len(), "an acknowledged write follows entry {end}");
        self.count("a stop");
    }

    /// Acts as an operator after the loss of all machines. Returns the file for the next cluster.
    pub(super) async fn check_restore(
        &mut self,
        site: &LedgerSite,
        abandoned: &[Chosen],
    ) -> (Chosen, Vec<u8>) {
        let (mut all, mut ends) = (Overview::default(), Vec::new());
        for (node, share) in &site.shares {
            let (share, from) = (share.copy(), backups_of(share, self.genesis).pop());
            all.add(
                Some(NodeId(*node)),
                Overview::read(&share.files(), true, site.now() / 1000).await.unwrap(),
            );
            ends.push((replay(site, &share, from, Target::End).await.unwrap(), share, from));
        }
        let (end, share, from) = ends.into_iter().max_by_key(|it| last_of(&it.0)).unwrap();
        let (last, end) = (last_of(&end), save(site, end));
        let advice = all.check_consent(None, None).unwrap_err();
        let consent = advice.rsplit("--despite ").next().unwrap().trim_end_matches('`');
        let has_future = advice.contains("future date");
        assert!(!has_future || !self.misdated.is_empty(), "{advice}");
        assert_eq!(all.check_consent(Some(("end", &end.0)), None).is_ok(), !has_future, "{advice}");
        for old in abandoned {
            assert!(all.check_consent(Some(("old", old)), None).is_err(), "{advice}");
        }
        self.check_choice(site, &share).await;
        let first = index_of(&from.unwrap());
        let until = LogIndex(first + site.draw(last - first + 1));
        let undo = save(site, replay(site, &share, from, Target::Until(until.next().0)).await.unwrap());
        let command = APPLIED.with_borrow(|all| all.range(..=last).next_back().map(|(index, _)| *index));
        if let Some(command) = command.filter(|index| *index > until.0) {
            let refusal = all.check_consent(Some(("undo", &undo.0)), None).unwrap_err();
            // A backup with all commands needs no replay. It can be in the directory of another node.
            let mut backups = site.shares.values().flat_map(|share| backups_of(share, self.genesis));
            let names_backup =
                backups.any(|it| index_of(&it) >= command && refusal.contains(&format!("--restore {it}")));
            assert!(names_backup || refusal.contains("`replay share --from "), "{refusal}");
            self.count("an undo");
        }
        assert_eq!(all.check_consent(Some(("undo", &undo.0)), Some(consent)), Ok(()));
        if site.draw(2) == 0 { end } else { undo }
    }

    /// No replay takes another history for the only one, even if this one has lost its backups.
    async fn check_choice(&mut self, site: &LedgerSite, share: &Share) {
        let (share, own) = (share.copy(), backups_of(share, self.genesis));
        own.iter().for_each(|name| drop(share.contents().files.insert(name.to_string(), "".into())));
        let refusal = Archive::open(share.files(), None, false, site.now() / 1000).await.err();
        let Refusal { reason, ways } = refusal.expect("the replay has chosen an abandoned history");
        assert!(
            reason.contains("without a readable backup") && reason.contains(&own[0].to_string()),
            "{reason}"
        );
        self.count(if ways.is_empty() { "one history" } else { "several histories" });
    }
}

/// Does what `replay --out` does.
fn save(site: &LedgerSite, mut playback: Playback) -> (Chosen, Vec<u8>) {
    let snapshot = SnapshotMeta { id: site.runtime.random() | 1, ..playback.replayer.contained().clone() };
    let (header, mut file) =
        (Header { cluster_id: playback.cluster, node_id: NodeId(1), snapshot }, Vec::new());
    write_backup(&header, &mut file, playback.replayer.snapshot().unwrap().unwrap()).unwrap();
    (Chosen { cluster: header.cluster_id, snapshot: header.snapshot, is_sharded: false }, file)
}
