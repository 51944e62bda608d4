//! The decisions that release 0.1.4 has stored stay readable. Never change the fixture.

use raft_actor::{
    entry::{Entries, LogWrite, SnapshotMeta},
    sessions::{SessionCommand, SessionId},
    storage::{LogStorage, SnapshotStorage},
    types::HardState,
};

use super::site::{Command, FIXED, FragileSite, is_skipped};
use crate::support::simulate;

/// The files of a single node, in postcard. Its log has a session, `Add(5)`, `Poison(1)` as its first
/// write, `Add(1)`, `Poison(2)`, `Poison(1)`, and two holds and skips. The snapshot ends at `Add(1)`.
const FIXTURE: &[u8] = include_bytes!("format-1.bin");

type Files = (HardState, Entries, SnapshotMeta, Vec<u8>, SessionId);

#[test]
fn a_fixed_build_follows_the_stored_decisions_from_the_log_or_from_a_snapshot() {
    for has_snapshot in [false, true] {
        simulate(1, async |simulator| {
            let (hard_state, entries, snapshot, state, session): Files =
                postcard::from_bytes(FIXTURE).unwrap();
            let site = FragileSite::new(&simulator, 1);
            let write = LogWrite { hard_state: Some(hard_state), entries, ..LogWrite::default() };
            site.volume(1).log().write(&[write]).await.unwrap();
            if has_snapshot {
                site.volume(1)
                    .snapshots()
                    .write(snapshot, Box::new(move |it| it.write_all(&state)))
                    .await
                    .unwrap();
            }
            site.start_all(FIXED).await;
            assert!(is_skipped(&site.write(1, Command::Poison(2)).await));
            site.expect_sum(6).await;
            let retry = SessionCommand::InSession {
                session,
                sequence: 1,
                lowest_awaited: 1,
                command: Command::Add(9),
            };
            assert!(is_skipped(&site.node(1).write(retry).await));
        });
    }
}
