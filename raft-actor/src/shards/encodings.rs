//! Pins the released encodings of shards. No fixture contains the states in the middle of a move.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;

use super::{
    data_group::{GroupCommand, Stage, Step},
    map::{GroupState, MapChange, MapCommand, Placement},
};
use crate::types::{GroupId, LogIndex, NodeId, ShardId};

#[track_caller]
fn check(value: impl Serialize, released: &[u8]) {
    assert_eq!(postcard::to_allocvec(&value).unwrap(), released, "another encoding needs another version");
}

#[test]
fn data_groups_have_the_released_bytes() {
    let (to, shard) = (GroupId(7), ShardId(9));
    check([Stage::Receiving, Stage::Serving], &[0, 1]);
    check([Stage::Frozen { to }, Stage::Deleted { to }], &[2, 7, 3, 7]);
    check(Step::Freeze { to, version: 5 }, &[0, 7, 5]);
    check(Step::Install { is_first: true, part: Bytes::from_static(&[5, 6]) }, &[1, 1, 2, 5, 6]);
    check(Step::Open { checksum: 5 }, &[2, 5]);
    check([GroupCommand::Write(shard, ()), GroupCommand::Create(vec![shard])], &[0, 9, 1, 1, 9]);
    check(GroupCommand::<()>::Step(shard, 5, Step::Delete), &[2, 9, 5, 3]);
}

#[test]
fn the_map_has_the_released_bytes() {
    let (group, members) = (GroupId(7), || BTreeSet::from([NodeId(8)]));
    check([GroupState::Starting, GroupState::Active, GroupState::Leaving], &[0, 1, 2]);
    check(Placement { group, generation: 5, moving_to: Some(GroupId(6)) }, &[7, 5, 1, 6]);
    check(MapCommand::Create { shards: 5, groups: 6, members: members() }, &[0, 5, 6, 1, 8]);
    check([MapCommand::Change(MapChange::Balance), MapCommand::Started(group)], &[1, 3, 2, 7]);
    check(MapCommand::Members { group, members: members(), index: LogIndex(5) }, &[3, 7, 1, 8, 5]);
    check(MapCommand::Moved { shard: ShardId(9), generation: 5 }, &[4, 9, 5]);
    check(MapCommand::Balanced { revision: 5 }, &[5, 5]);
}
