//! Keys and sessions, while the leader has run writes that no node has applied.

use std::time::Duration;

use futures_util::future::{join, join_all};
use raft_actor::{
    WriteError,
    error::SessionError,
    sessions::{SessionCommand, SessionId, SessionLimits, SessionOutput},
};

use super::{
    chain::{End, Output},
    site::{ChainSite, NEW, Written, added, on_site, refusal},
};

/// Returns the leader of a cluster whose entries need 40 ms to commit.
async fn begin(site: &ChainSite) -> u64 {
    let [leader, ..] = site.begin::<NEW>().await;
    site.network.delay(Duration::from_millis(20)..=Duration::from_millis(20));
    leader
}

async fn open(site: &ChainSite, node: u64, owner: Option<u64>) -> SessionId {
    let (name, limits) = ("producer".to_owned(), SessionLimits::default().with_answers_max(4));
    let named = |client| SessionCommand::OpenNamed { name, client, limits };
    match site.server(node).send(owner.map_or(SessionCommand::Open(limits), named)).await {
        Ok(SessionOutput::Opened(session) | SessionOutput::Resumed(session)) => session,
        other => panic!("{other:?}"),
    }
}

/// The command has the sequence number as its id.
async fn write(
    site: &ChainSite,
    node: u64,
    session: SessionId,
    [sequence, lowest_awaited]: [u64; 2],
) -> Written {
    let command = End::Keep.of(sequence);
    site.server(node).send(SessionCommand::InSession { session, sequence, lowest_awaited, command }).await
}

async fn soon<T>(site: &ChainSite, work: impl Future<Output = T>) -> T {
    site.sleep(5).await;
    work.await
}

#[test]
fn a_retry_of_an_unapplied_key_gets_the_first_output() {
    on_site(1, async |site| {
        let leader = begin(site).await;
        let (first, retry) = join(site.add(leader, 1), soon(site, site.add(leader, 1))).await;
        assert_eq!((first, site.ids().await), (retry, vec![1]));
    });
}

#[test]
fn a_retry_of_an_unapplied_write_in_a_session_gets_the_first_output() {
    on_site(2, async |site| {
        let leader = begin(site).await;
        let session = open(site, leader, None).await;
        let attempt = || write(site, leader, session, [1, 1]);
        let (first, retry) = join(attempt(), soon(site, attempt())).await;
        assert_eq!((added(first), site.ids().await), (added(retry), vec![1]));
    });
}

#[test]
fn a_write_that_an_unapplied_one_has_abandoned_never_runs() {
    on_site(3, async |site| {
        let leader = begin(site).await;
        let session = open(site, leader, None).await;
        let late = soon(site, write(site, leader, session, [1, 1]));
        let (_, late) = join(write(site, leader, session, [2, 2]), late).await;
        assert_eq!((refusal(late), site.ids().await), (SessionError::Forgotten, vec![2]));
    });
}

#[test]
fn a_write_applies_under_only_one_id_of_a_named_session() {
    on_site(4, async |site| {
        let leader = begin(site).await;
        let old = open(site, leader, Some(1)).await;
        let (new, _) = join(open(site, leader, Some(2)), soon(site, write(site, leader, old, [1, 0]))).await;
        added(write(site, leader, new, [1, 0]).await);
        assert_eq!(site.ids().await, [1]);
    });
}

#[test]
fn unapplied_writes_count_towards_the_limit_of_keys() {
    on_site(5, async |site| {
        site.configure(|config| config.idempotency_keys_max = Some(100));
        let leader = begin(site).await;
        let written = join_all((1..=150).map(|id| site.keyed(leader, End::Keep.of(id)))).await;
        let accepted = written.iter().filter(|it| matches!(it, Ok(SessionOutput::Output(_)))).count();
        assert!((50..100).contains(&accepted), "{accepted} writes were accepted");
        assert_eq!(site.ids().await.len(), accepted);
    });
}

#[test]
fn a_failed_write_stays_failed_through_an_erasure_and_a_restart() {
    on_site(6, async |site| {
        let leader = begin(site).await;
        for command in [End::Panic.of(1), End::Duplicate.of(2)] {
            assert!(matches!(site.keyed(leader, command).await, Err(WriteError::Rejected { .. })));
        }
        added(site.keyed(leader, End::Erase.of(3)).await);
        site.restart::<NEW>(leader).await;
        for id in [1, 2] {
            let retry = site.keyed(leader, End::Keep.of(id)).await;
            assert!(matches!(retry, Err(WriteError::Rejected { .. })), "{retry:?}");
        }
        // The erasure has dropped the output of the first link, and its own.
        for id in [1000, 3] {
            assert_eq!(refusal(site.keyed(leader, End::Keep.of(id)).await), SessionError::AnswerGone);
        }
        assert_eq!(site.ids().await, [3]);
    });
}

#[test]
fn an_erasure_leaves_a_retryable_write_free_to_run_again() {
    on_site(7, async |site| {
        let leader = begin(site).await;
        let erase = soon(site, site.keyed(leader, End::Erase.of(2)));
        let (busy, _) = join(site.keyed(leader, End::Retry.of(1)), erase).await;
        assert!(matches!(busy, Ok(SessionOutput::Output(Output::Busy))), "{busy:?}");
        site.add(leader, 1).await;
        assert_eq!(site.ids().await, [2, 1]);
    });
}
