//! What the checks of optional methods share.

use std::{panic::resume_unwind, thread};

use raft_actor::{
    internal::{
        actor::yield_once,
        missing::{METHODS, MissingMethods},
    },
    storage::Scrubber,
};

/// Panics unless each missing method is omitted on purpose. Names all at once, so that one run shows the
/// whole loss.
pub(super) fn allow_only(lacking: &MissingMethods, omitted: &[&str]) {
    let names = lacking.names();
    let lacking = METHODS.iter().filter(|(name, _)| names.contains(*name) && !omitted.contains(name));
    let lines = Vec::from_iter(lacking.map(|(name, feature)| format!("`{name}`, needed for {feature}")));
    assert!(
        lines.is_empty(),
        "these are unsupported or have no effect; implement each, or name it in `omitted`:\n{}",
        lines.join("\n")
    );
}

/// Runs blocking work as a node does: on another thread, while the tasks of the storage continue.
pub(super) async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let thread = thread::spawn(work);
    // The simulator takes a wait for another thread for a deadlock.
    while !thread.is_finished() {
        thread::yield_now();
        yield_once().await;
    }
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}

/// Runs one pass over an intact storage, and returns the scrubber.
pub(super) async fn scrub(scrubber: Option<Box<dyn Scrubber>>) -> Option<Box<dyn Scrubber>> {
    let mut scrubber = scrubber?;
    on_thread(move || {
        let is_complete = (0..10_000).any(|call| {
            let findings = scrubber.check(call << 16).expect("`Scrubber::check` accepts an intact storage");
            assert_eq!(findings.damage, None, "intact, purged or replaced data is not damaged");
            call > 0 && findings.is_pass_complete
        });
        assert!(is_complete, "`Scrubber::check` reports the end of a pass");
        Some(scrubber)
    })
    .await
}
