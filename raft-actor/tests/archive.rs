//! Scheduled backups and the log archive in simulated clusters, with random faults of the destination and of
//! the nodes.

mod checks;
mod ledger;
mod observed;
mod share;
mod site;

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed, time::Duration};

use raft_actor::{
    ClusterId, NodeId, SerdeMachine,
    backup::BackupReader,
    internal::backups::{Backups, Chosen, Name},
};
use raft_actor_testkit::seeds;

use self::{
    checks::{Drawn, backups_of, index_of},
    ledger::APPLIED,
    share::Contents,
    site::{ARCHIVE_INTERVAL, BACKUP_INTERVAL, LedgerSite, NODES},
};
use crate::support::{first_seed, simulate};

const SECOND: Duration = Duration::from_secs(1);

/// How far a wrong clock steps.
const STEP_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Quiet,
    Failures,
    Stall,
    Unmount,
    Replacement,
    LostFile,
    LostBackup,
    OldLoss,
    LeaderChange,
    Partition,
    Crash,
    LostDisk,
    StopOfAll,
    StopWithoutQuorum,
    StopWithoutShare,
    Upgrade,
    Skew,
    ClockStep,
    Restore,
}

const FAULTS: [Fault; 19] = {
    use Fault::*;
    [
        Quiet,
        Failures,
        Stall,
        Unmount,
        Replacement,
        LostFile,
        LostBackup,
        OldLoss,
        LeaderChange,
        Partition,
        Crash,
        LostDisk,
        StopOfAll,
        StopWithoutQuorum,
        StopWithoutShare,
        Upgrade,
        Skew,
        ClockStep,
        Restore,
    ]
};

struct Run {
    site: LedgerSite,
    is_shared: bool,
    drawn: Drawn,
    /// The restored backups so far.
    abandoned: Vec<Chosen>,
}

impl Run {
    fn on_shares(&self, change: impl Fn(&mut Contents)) {
        let count = if self.is_shared { 1 } else { NODES.len() };
        self.site.shares.values().take(count).for_each(|share| change(&mut share.contents()));
    }

    async fn wait_up_to(&self, seconds: u64) {
        self.site.wait(Duration::from_millis(self.site.draw(seconds * 1000))).await;
    }

    /// Waits until all nodes claim a range that ends now, without an alarm.
    async fn settle(&mut self) {
        let site = &self.site;
        let is_whole = |backups: &Backups| {
            let claim = backups.archive().unwrap();
            let is_recent =
                claim.end_seconds.is_some_and(|it| it + 2 * ARCHIVE_INTERVAL.as_secs() >= site.now() / 1000);
            claim.start_seconds.is_some()
                && is_recent
                && !backups.problems().iter().any(|it| it.kind.is_alarm())
        };
        let began = site.now();
        while !site.servers().values().all(is_whole) {
            let claims = Vec::from_iter(site.servers().values().map(|it| (it.archive(), it.problems())));
            assert!(site.now() - began < 3 * BACKUP_INTERVAL.as_millis() as u64, "no repair: {claims:#?}");
            site.wait(SECOND).await;
        }
        self.drawn.genesis = site.replica(1).membership().await.genesis();
    }

    async fn episode(&mut self, fault: Fault) {
        let (node, began) = (1 + self.site.draw(3), self.site.now());
        println!("{began}: {fault:?}, node {node}");
        self.site.clients.are_active.store(fault != Fault::Quiet && self.site.draw(4) > 0, Relaxed);
        self.wait_up_to(5).await;
        match fault {
            Fault::Quiet => self.wait_up_to(120).await,
            Fault::Failures | Fault::Stall | Fault::Unmount => self.disturb_share(fault).await,
            Fault::Replacement | Fault::LostFile | Fault::LostBackup | Fault::OldLoss => {
                self.lose_files(fault).await
            }
            Fault::StopOfAll | Fault::StopWithoutQuorum | Fault::StopWithoutShare | Fault::Upgrade => {
                self.stop(fault, node).await;
            }
            Fault::Skew | Fault::ClockStep => self.step_clock(fault, node).await,
            Fault::Restore => self.restore().await,
            _ => self.disturb_node(fault, node).await,
        }
        let keeps_marks = [Fault::Quiet, Fault::Failures, Fault::Stall, Fault::LostBackup, Fault::Skew];
        if !keeps_marks.contains(&fault) {
            self.drawn.unmarked.push(began - 5000..=self.site.now() + 5000);
        }
        self.site.wait(ARCHIVE_INTERVAL * 6).await;
        self.drawn.check_claims(&self.site).await;
        self.settle().await;
        self.drawn.check_claims(&self.site).await;
    }

    async fn disturb_share(&mut self, fault: Fault) {
        let hidden = Vec::from_iter(self.site.shares.values().map(|it| it.contents().files.clone()));
        let percent = if fault == Fault::Failures { [10, 50, 100][self.site.draw(3) as usize] } else { 0 };
        self.on_shares(|it| (it.failure_percent, it.is_stalled) = (percent, fault == Fault::Stall));
        self.on_shares(|it| it.files.retain(|_, _| fault != Fault::Unmount));
        self.wait_up_to(30).await;
        if fault == Fault::Unmount {
            self.site.shares.values().zip(hidden).for_each(|(share, files)| share.contents().files = files);
        } else {
            self.drawn.check_claims(&self.site).await;
        }
        self.on_shares(|it| (it.failure_percent, it.is_stalled) = (0, false));
    }

    async fn lose_files(&mut self, fault: Fault) {
        let count = if self.is_shared { 1 } else { NODES.len() };
        for share in self.site.shares.values().take(count) {
            let backups = backups_of(share, self.drawn.genesis);
            let (oldest, newest) = (index_of(&backups[0]), backups[backups.len() - 1]);
            let last = APPLIED.with_borrow(|all| all.keys().last().copied().unwrap_or(0));
            let (low, high) =
                if fault == Fault::OldLoss { (oldest, index_of(&newest)) } else { (index_of(&newest), last) };
            let lost = low + 1 + self.site.draw(high.saturating_sub(low).max(1));
            let first_in = |name: &str| name.split("-from").nth(1)?.split('-').next()?.parse::<u64>().ok();
            share.contents().files.retain(|name, _| match fault {
                Fault::Replacement => false,
                Fault::LostBackup => *name != newest.to_string(),
                _ => first_in(name).is_none_or(|first| !(first..=index_of(name)).contains(&lost)),
            });
        }
        self.site.wait(if fault == Fault::OldLoss { BACKUP_INTERVAL } else { ARCHIVE_INTERVAL * 6 }).await;
        self.drawn.check_claims(&self.site).await;
    }

    async fn disturb_node(&mut self, fault: Fault, node: u64) {
        match fault {
            Fault::LeaderChange => {
                for node in self.site.running() {
                    let _ = self.site.replica(node).transfer_leadership(None).await;
                }
            }
            Fault::Partition => NODES
                .iter()
                .filter(|it| **it != node)
                .for_each(|it| self.site.network.partition(NodeId(node), NodeId(*it))),
            Fault::Crash => self.site.crash(node),
            _ => self.site.lose_disk(node),
        }
        self.wait_up_to(20).await;
        self.site.network.heal();
        self.start_all().await;
    }

    async fn start_all(&mut self) {
        for node in NODES {
            if !self.site.running().contains(&node) {
                self.site.start(node).await;
            }
        }
    }

    async fn stop(&mut self, fault: Fault, node: u64) {
        if fault == Fault::Upgrade {
            self.site.build = 1 - self.site.build;
            for node in NODES {
                let applied = self.site.stop(&[node]).await;
                self.drawn.check_stop(&self.site, &[node], &applied).await;
                self.site.start(node).await;
                self.site.wait(SECOND * 2).await;
            }
            return;
        }
        if fault == Fault::StopWithoutQuorum {
            NODES.into_iter().filter(|it| *it != node).for_each(|it| self.site.crash(it));
            self.wait_up_to(2).await;
        }
        let (is_down, stalls) = (fault == Fault::StopWithoutShare, self.site.draw(2) == 0);
        self.on_shares(|it| {
            (it.is_stalled, it.failure_percent) = (is_down && stalls, 100 * u64::from(is_down))
        });
        let (nodes, began) = (self.site.running(), self.site.now());
        let applied = self.site.stop(&nodes).await;
        assert!(self.site.now() - began < 8000, "the stop has waited for the destination");
        self.on_shares(|it| (it.is_stalled, it.failure_percent) = (false, 0));
        if !is_down {
            self.drawn.check_stop(&self.site, &nodes, &applied).await;
        }
        self.wait_up_to(20).await;
        self.start_all().await;
    }

    async fn step_clock(&mut self, fault: Fault, node: u64) {
        let (step, began) = (if fault == Fault::Skew { 1000 } else { STEP_MS }, self.site.now());
        self.site.set_skew(node, [1, -1][self.site.draw(2) as usize] * step as i64);
        self.wait_up_to(20).await;
        self.site.set_skew(node, 0);
        // Only the files of other nodes reveal a wrong clock.
        if fault == Fault::Skew || !self.is_shared {
            self.drawn.skew_ms = self.drawn.skew_ms.max(step);
        }
        if fault == Fault::ClockStep {
            self.drawn.misdated.push(began - step - 5000..=self.site.now() + step + 5000);
            self.site.wait(Duration::from_millis(step)).await;
        }
    }

    async fn restore(&mut self) {
        NODES.into_iter().for_each(|node| self.site.crash(node));
        self.wait_up_to(20).await;
        let (chosen, bytes) = self.drawn.check_restore(&self.site, &self.abandoned).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let (first_write, counts) =
            (self.site.clients.writes.lock().unwrap().len(), std::mem::take(&mut self.drawn.counts));
        self.drawn = Drawn { first_write, counts, ..Drawn::default() };
        APPLIED.take();
        self.abandoned.push(chosen);
        self.site.cluster = ClusterId(self.site.cluster.0 + self.site.draw(2));
        self.site.create(Some(file.path().to_owned())).await;
        self.settle().await;
    }
}

/// Each seed begins with other faults, so that a few seeds have all of them.
fn run(seed: u64) -> BTreeMap<&'static str, u64> {
    APPLIED.take();
    simulate(seed, async |simulator| {
        let (has_store, is_shared) = (seed.is_multiple_of(2), !seed.is_multiple_of(3));
        println!("seed {seed}, store: {has_store}, shared: {is_shared}");
        let site = LedgerSite::new(&simulator, has_store, is_shared);
        let mut run = Run { site, is_shared, drawn: Drawn::default(), abandoned: Vec::new() };
        run.site.create(None).await;
        run.settle().await;
        for step in 0..4 {
            run.episode(FAULTS[(seed * 4 + step) as usize % FAULTS.len()]).await;
            run.episode(FAULTS[run.site.draw(FAULTS.len() as u64) as usize]).await;
            if step % 2 == 1 {
                run.episode(Fault::Restore).await;
            }
        }
        run.drawn.counts
    })
}

#[test]
fn replay_can_do_what_the_status_claims() {
    let mut counts = BTreeMap::<&str, u64>::new();
    for seed in (first_seed()..).take(seeds(5) as usize) {
        run(seed).into_iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
    println!("{counts:?}");
    for what in ["a time", "no claim", "an outage", "a stop", "an undo", "several histories"] {
        assert!(counts.contains_key(what), "no seed has drawn {what}: {counts:?}");
    }
}

/// In this seed, a node restarts after the loss of all files, and saves its old entries without their times.
#[test]
fn a_file_with_undated_entries_hides_no_time() {
    assert!(run(5).contains_key("a time"));
}

#[test]
fn a_repair_that_fails_raises_the_alarm_until_one_works() {
    APPLIED.take();
    simulate(first_seed(), async |simulator| {
        let site = LedgerSite::new(&simulator, true, true);
        let mut run = Run { site, is_shared: true, drawn: Drawn::default(), abandoned: Vec::new() };
        run.site.create(None).await;
        run.settle().await;
        run.on_shares(|it| (it.files, it.is_read_only) = (BTreeMap::new(), true));
        run.site.wait(ARCHIVE_INTERVAL * 6).await;
        assert!(run.site.servers().values().all(|it| it.archive().unwrap().has_gap));
        run.site.wait(SECOND * 20).await;
        for backups in run.site.servers().values() {
            assert!(backups.problems().iter().any(|it| it.kind.name() == "archive_broken"));
        }
        run.on_shares(|it| it.is_read_only = false);
        run.settle().await;
        run.drawn.check_claims(&run.site).await;
    });
}

#[test]
fn a_slow_listing_ends_the_claim_but_delays_no_upload() {
    APPLIED.take();
    simulate(first_seed(), async |simulator| {
        let site = LedgerSite::new(&simulator, false, true);
        let mut run = Run { site, is_shared: true, drawn: Drawn::default(), abandoned: Vec::new() };
        run.site.create(None).await;
        run.settle().await;
        run.site.clients.are_active.store(true, Relaxed);
        run.on_shares(|it| it.stalls_listings = true);
        run.site.wait(ARCHIVE_INTERVAL * 15).await;
        for claim in run.site.servers().values().map(|it| it.archive().unwrap()) {
            assert!(claim.start_seconds.is_none() && claim.unsaved_seconds <= 3, "{claim:?}");
        }
        run.on_shares(|it| it.stalls_listings = false);
        run.settle().await;
        assert!(run.site.servers().values().all(|it| it.problems().iter().all(|it| it.kind.is_alarm())));
    });
}

#[test]
fn shards_keep_their_newest_backups_despite_outages_and_have_no_archive() {
    APPLIED.take();
    simulate(first_seed(), async |simulator| {
        let site = LedgerSite::new(&simulator, false, true);
        for node in NODES {
            let started = site
                .start_shards::<SerdeMachine<ledger::Ledger<0>>>(node, |it| it.initial_groups(2).shards(4));
            started.await.unwrap();
            site.start_backups(node);
        }
        let share = &site.shares[&1];
        for (percent, stalls) in [(0, false), (100, false), (0, true), (20, false), (0, false)] {
            let mut contents = share.contents().clone();
            (contents.failure_percent, contents.is_stalled) = (percent, stalls);
            *share.contents() = contents;
            site.wait(BACKUP_INTERVAL * 2).await;
            let is_overdue = site.server(1).problems().iter().any(|it| it.kind.name() == "backup_overdue");
            assert!(percent == 20 || is_overdue == (percent == 100 || stalls), "{percent} {stalls}");
        }
        site.wait(BACKUP_INTERVAL * 2).await;
        let files = share.contents().files.clone();
        assert!((3..=4).contains(&files.len()) && site.server(1).archive().is_none(), "{:?}", files.keys());
        for (name, bytes) in files {
            let reader = BackupReader::new(&bytes[..]).unwrap();
            assert!(Name::parse(&name).is_some() && reader.shards() == Some(4) && reader.verify().is_ok());
        }
    });
}
