//! Operates the key-value store like any other program.

use raft_harness::any_program;

#[test]
fn the_key_value_store_can_be_operated_with_tls() {
    any_program::operate(&[super::PROGRAM, "serve"], true);
}
