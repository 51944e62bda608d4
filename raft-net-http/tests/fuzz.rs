//! Runs the fuzz targets on their corpus. The programs in `fuzz/` run them on new inputs.

#[path = "../fuzz/targets.rs"]
mod targets;

use raft_harness::corpus;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/");

#[test]
fn no_frame_causes_a_panic() {
    corpus::run(CORPUS.to_owned() + "frame", targets::frame);
}
