//! Pins the error texts that released nodes and clients parse.

use raft_actor::{
    NodeId, WriteError,
    internal::{self, Rejection},
};

#[test]
fn each_rejection_keeps_its_released_text_and_its_meaning() {
    let skipped = "the application has failed on this command, or on an identical one within a minute, so \
                   the cluster has skipped it; see the log of a node for the cause";
    let in_session = format!("{skipped}; no attempt of this write was applied, and none will be");
    for (written, released, meaning) in [
        (internal::skipped(false), skipped, Rejection::Other),
        (internal::skipped(true), in_session.as_str(), Rejection::SkippedInSession),
        (
            internal::cannot_decode(NodeId(12), "a cause"),
            "node 12 cannot decode the request (a cause); upgrade all members, then retry",
            Rejection::Undecodable,
        ),
        (
            internal::UNCONFIRMED.to_owned(),
            "too few members confirm that they can decode the command; upgrade all members, then retry",
            Rejection::Unconfirmed,
        ),
    ] {
        assert_eq!(written, released);
        assert_eq!(WriteError::Rejected { reason: written.clone() }.rejection(), meaning);
        let quote = WriteError::Rejected { reason: format!("node 1 quotes: {released}") };
        assert_eq!(quote.rejection(), Rejection::Other);
        assert_eq!(WriteError::Unreachable { reason: written }.rejection(), Rejection::Other);
    }
}

#[test]
fn the_released_failure_of_an_outbox_names_its_event() {
    assert_eq!(internal::undelivered_key("cannot deliver event mails-7: status: 500"), Some("mails-7"));
    assert_eq!(internal::undelivered_key("a task quotes: cannot deliver event mails-7: a cause"), None);
}

#[test]
fn a_released_reason_loses_the_text_of_its_panic() {
    let public = internal::without_panic_text("applier panicked: a secret panicked");
    assert_eq!(public, "applier panicked; see the logs of the nodes");
    assert_eq!(internal::without_panic_text("applier failed: a cause"), "applier failed: a cause");
}
