//! Runs the fuzz targets on their corpus. The programs in `fuzz/` run them on new inputs.

#[path = "../fuzz/targets.rs"]
mod targets;

use raft_harness::corpus;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/");

#[test]
fn a_changed_log_opens_with_its_old_content_or_is_rejected() {
    corpus::run(CORPUS.to_owned() + "log", targets::log);
}

#[test]
fn a_changed_snapshot_has_its_old_content_or_is_rejected() {
    corpus::run(CORPUS.to_owned() + "snapshot", targets::snapshot);
}
