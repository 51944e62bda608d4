//! Memberships and messages with the additions of other releases.

use raft_actor::{
    LogId, LogIndex, Membership, MembershipChange, NodeId, Term,
    entry::SnapshotMeta,
    message::{AppendEntries, Message},
};

use crate::support::{TestNode, deliver, simulate_on_one_machine};

/// Voter 1 at the address "a", with genesis 9.
const MEMBERS: [u8; 11] = [1, 1, 1, b'a', 0, 0, 1, 0, 0, 9, 0];

/// The stored form of version 3 with one extension.
fn extended(tag: u8) -> Vec<u8> {
    [&MEMBERS[..], &[0xfd, 0xff, 0xff, 0xff, 0x0f, 1, 3, 1, tag, 2, 7, 8]].concat()
}

#[test]
fn a_membership_without_extensions_has_the_released_bytes() {
    let members = Membership::new([(NodeId(1), "a".to_owned())]).unwrap().with_genesis(9).with_version(3);
    assert_eq!(postcard::to_vec(&members).unwrap(), [&MEMBERS[..], &[3]].concat());
    assert!(!serde_json::to_string(&members).unwrap().contains("extensions"));
}

#[test]
fn an_unknown_even_tag_survives_changes_and_encodings() {
    let members = Membership::from_stored(&extended(100)).unwrap();
    assert_eq!((members.version(), postcard::to_vec(&members).unwrap()), (3, extended(100)));
    let grown = members.apply(&MembershipChange::new().add_learner(NodeId(2), "b")).unwrap();
    for changed in [grown.only(NodeId(2)).unwrap(), grown.enter_joint(&members).leave_joint()] {
        let snapshot = SnapshotMeta { membership: Box::new(changed), size_bytes: 5, ..Default::default() };
        let text = serde_json::to_string(&snapshot).unwrap();
        assert!(text.contains(r#""extensions":{"100":[7,8]}"#), "{text}");
        assert_eq!(serde_json::from_str::<SnapshotMeta>(&text).unwrap(), snapshot);
        assert_eq!(postcard::from_bytes(&postcard::to_vec(&snapshot).unwrap()), Ok(snapshot));
    }
}

#[test]
fn an_unknown_odd_tag_is_an_unknown_format() {
    assert_eq!(Membership::from_stored(&extended(101)), None);
}

/// Release 0.2.0 writes no receipts until the membership has the tag 22.
#[test]
fn a_new_cluster_has_the_tag_22() {
    simulate_on_one_machine(1, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(1).await;
        node.write(1).await.unwrap();
        let members = serde_json::to_value(node.membership().await).unwrap();
        assert_eq!(members["extensions"]["22"], serde_json::json!([]), "{members}");
    });
}

/// A leader of release 0.2.0 adds the tag 22 to the membership only once all members have reported it.
#[test]
fn a_report_has_the_tag_22() {
    simulate_on_one_machine(1, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(3).await;
        let heartbeat = AppendEntries {
            term: Term(5),
            prev_log_id: LogId::new(Term(1), LogIndex(1)),
            entries: Vec::new().into(),
            leader_commit: LogIndex(1),
            round: 0,
            match_index: LogIndex(0),
        };
        deliver(&node, NodeId(2), Message::AppendEntries(heartbeat));
        // The tag 8 asks for a report, which has the tag 10.
        deliver(&node, NodeId(2), Message::Extension(serde_json::from_str(r#"{"8":[5,0]}"#).unwrap()));
        test.wait(50).await;
        let reports = test.received.pick(|message| match message {
            Message::Extension(tags) => serde_json::to_value(tags).ok().filter(|it| it["10"].is_array()),
            _ => None,
        });
        assert!(matches!(&reports[..], [report] if report["22"] == serde_json::json!([])), "{reports:?}");
    });
}
