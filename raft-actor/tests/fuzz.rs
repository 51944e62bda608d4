//! Runs the fuzz targets on their corpus. The programs in `fuzz/` start from the same corpus and generate
//! new inputs.

#[path = "../fuzz/targets.rs"]
mod targets;

use raft_harness::corpus;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/");

#[test]
fn arbitrary_session_tables_cause_no_panic() {
    corpus::run(CORPUS.to_owned() + "session_table", targets::session_table);
}

#[test]
fn arbitrary_scripts_cause_no_panic() {
    corpus::run(CORPUS.to_owned() + "script", targets::script);
}
