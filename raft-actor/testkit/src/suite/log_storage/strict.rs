//! Checks of every field, and of the optional methods.

use super::{LocalFuture, Model, append, check, commands, open, reopened, term_and_vote, truncate, write};
use crate::suite::{
    optional::{Lacking, scrub},
    samples::{self, assert_same},
};
use raft_actor::{
    entry::LogWrite,
    internal::missing::Method,
    storage::{Erasure, LogStorage, StorageError},
    types::{HardState, LogId, LogIndex, NodeId, Term},
};

/// Runs [`check`], and also checks every field and every optional method that is not
/// [`omitted`](crate::suite). Panics if a check fails.
pub fn check_strict<L, Open>(fresh: impl Fn() -> Open, block_on: impl Fn(LocalFuture<'_>), omitted: &[&str])
where
    L: LogStorage,
    Open: AsyncFnMut() -> L,
{
    check(&fresh, &block_on);
    let mut lacking = Lacking::default();
    block_on(Box::pin(async {
        let first = every_field_is_recovered(&mut fresh()).await;
        let second = open(&mut fresh()).await.1.incarnation;
        assert!(first != second || first == 0, "each new storage chooses a random incarnation");
        lacking.add_if(first == 0, Method::Incarnation);
        records_are_recovered(&mut fresh(), &mut lacking).await;
        maintenance_keeps_the_log(&mut fresh(), &mut lacking).await;
    }));
    lacking.allow_only(omitted);
}

/// Returns the incarnation.
async fn every_field_is_recovered<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) -> u64 {
    let (mut model, entries) = (Model::default(), samples::entries());
    let (mut log, new) = open(reopen).await;
    let (term, purged) = (entries[4].id.term, LogId::new(Term(1), entries[0].id.index.previous()));
    for (vote, fence) in [(None, None), (Some(u64::MAX), Some(term)), (Some(1), Some(Term(0))), (None, None)]
    {
        let term = Term(model.hard_state.term.0.max(term.0) + 1);
        let hard_state = Some(HardState { term, voted_for: vote.map(NodeId), fence });
        write(&mut log, &mut model, &[LogWrite { hard_state, ..LogWrite::default() }]).await;
        log.purge(purged).await.expect("a purge can go beyond the end");
        model.purge(purged);
        log = reopened(reopen, log, &model).await;
    }
    let (first, last) = (entries[0].id.index, entries[4].id.index);
    write(&mut log, &mut model, &[append(commands(first.0, last.0, 1))]).await;
    log.read(first, last, u64::MAX).await.expect("the entries can be read");
    write(&mut log, &mut model, &[truncate(first.0, entries.clone())]).await;
    for _ in 0..2 {
        for (skipped, entry) in entries.iter().enumerate() {
            let read = log.read(entry.id.index, last, u64::MAX).await.expect("the entries can be read");
            assert_same(
                &*read,
                &entries[skipped..],
                "`read` returns every field of the last written entries",
            );
        }
        log = reopened(reopen, log, &model).await;
    }
    drop(log);
    let state = open(reopen).await.1;
    let rule = "`recover` returns every field of the memberships and the tail";
    assert_same(&state.memberships[0].1, &samples::membership(), rule);
    assert_same(&*state.tail, &entries[entries.len() - state.tail.len()..], rule);
    assert_eq!(state.incarnation, new.incarnation, "the incarnation never changes");
    new.incarnation
}

async fn records_are_recovered<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L, lacking: &mut Lacking) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    let records = (log.last_applied().await, log.last_handover().await);
    assert_eq!(records, (LogId::ZERO, vec![]), "a new storage has no applied entry and no handover");
    write(&mut log, &mut model, &[term_and_vote(2, Some(1)), append(commands(1, 5, 2))]).await;
    let at = |index| LogId::new(Term(2), LogIndex(index));
    for (applied, handover) in [(at(3), vec![255; 40]), (at(5), vec![0, 1]), (LogId::ZERO, vec![])] {
        lacking.defaults.watch(|| log.record_applied(applied)).await;
        log.record_handover(handover.clone()).await;
        log = reopened(reopen, log, &model).await;
        let found = lacking.defaults.watch(|| log.last_applied()).await;
        assert!([applied, LogId::ZERO].contains(&found), "`last_applied` returns {applied}, not {found}");
        lacking.add_if(found != applied, Method::LastApplied);
        let found = log.last_handover().await;
        assert!(found == handover || found.is_empty(), "`last_handover` returns {handover:?}, not {found:?}");
        lacking.add_if(found != handover, Method::LastHandover);
    }
}

async fn maintenance_keeps_the_log<L: LogStorage>(
    reopen: &mut impl AsyncFnMut() -> L,
    lacking: &mut Lacking,
) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    let scrubber = log.scrubber();
    lacking.add_if(scrubber.is_none(), Method::LogScrubber);
    write(&mut log, &mut model, &[term_and_vote(1, Some(1)), append(commands(1, 5, 1))]).await;
    log.exclude_older_releases().await.expect("`exclude_older_releases` succeeds");
    let scrubber = scrub(scrubber).await;
    lacking.add_if(!erase(&mut log, Erasure::Begin).await, Method::LogErase);
    let through = model.last();
    write(&mut log, &mut model, &[append(commands(6, 8, 1))]).await;
    log.purge(through).await.expect("existing entries can be purged");
    model.purge(through);
    lacking.add_if(!erase(&mut log, Erasure::Finish).await, Method::LogErase);
    let _scrubber = scrub(scrubber).await;
    println!("log storage: `erase` keeps later entries, and a scrubber does not keep the storage locked");
    reopened(reopen, log, &model).await;
}

/// Returns whether the storage supports this step.
async fn erase(log: &mut impl LogStorage, step: Erasure) -> bool {
    for _ in 0..100_000 {
        match log.erase(step).await {
            Err(StorageError::Contract(_)) => return false,
            Ok(true) => {}
            result => return !result.expect("`erase` succeeds"),
        }
    }
    panic!("`erase` returns false when {step:?} is complete");
}
