//! Pins the error texts that cross a released interface.

use raft_actor::{NodeId, internal};
use raft_actor_protocol::Reason;
use raft_net_http::settings::SettingsError;

#[test]
fn the_refusal_of_a_stranger_keeps_its_released_text() {
    let written = internal::not_a_member(NodeId(14));
    assert_eq!(written, "node 14 is not a member of the cluster");
    assert_eq!([14, 1, 4].map(|id| internal::says_not_a_member(&written, NodeId(id))), [true, false, false]);
}

#[test]
fn a_failed_command_or_query_keeps_its_reason() {
    let query = "the application's code for this query has panicked: a bug".to_owned();
    for text in [internal::skipped(false), internal::skipped(true), query] {
        assert_eq!(Reason::of(&text), Some(Reason::ApplicationFailed), "{text}");
    }
}

#[test]
fn the_released_texts_of_temporary_problems_allow_a_restart() {
    for (problem, code) in [
        ("certs: the certificate is not valid yet, but only in 5 s", 75),
        ("restore: cannot restore the backup; a later attempt may succeed", 75),
        ("restore: cannot restore the backup", 1),
    ] {
        assert_eq!(SettingsError { problems: vec![problem.to_owned()] }.exit_code(), code, "{problem}");
    }
}
