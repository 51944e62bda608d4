//! Runs the fuzz targets on their corpus. The programs in `fuzz/` run them on new inputs.

#[path = "../fuzz/request.rs"]
mod request;
#[path = "../fuzz/targets.rs"]
mod targets;

use raft_harness::corpus;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/");

#[test]
fn no_frame_causes_a_panic() {
    corpus::run(CORPUS.to_owned() + "frame", targets::frame);
}

#[test]
fn each_request_is_applied_or_refused() {
    corpus::run(CORPUS.to_owned() + "request", request::request);
}
