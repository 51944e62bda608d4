//! Runs the fuzz targets on their corpus. The programs in `fuzz/` run them on new inputs.

#[path = "../fuzz/targets.rs"]
mod targets;

use std::sync::atomic::{AtomicU64, Ordering};

use raft_actor_testkit::seeds;
use raft_harness::corpus;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/");

#[test]
fn no_request_causes_an_internal_server_error() {
    // Each request takes about a millisecond, so by default, only every thirtieth one is sent.
    fn some(bytes: &[u8]) {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        if COUNT.fetch_add(1, Ordering::Relaxed) % 30 < seeds(1) {
            targets::api(bytes);
        }
    }
    corpus::run(CORPUS.to_owned() + "api", some);
}

#[test]
fn no_command_makes_the_store_panic() {
    corpus::run(CORPUS.to_owned() + "command", targets::command);
}

#[test]
fn an_invalid_snapshot_does_not_change_the_store_or_make_it_panic() {
    corpus::run(CORPUS.to_owned() + "store", targets::store);
}
