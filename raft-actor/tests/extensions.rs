//! Memberships with the additions of a later release.

use raft_actor::{Membership, MembershipChange, NodeId, entry::SnapshotMeta};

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
