//! Pins the released encodings of shards. No fixture contains the states in the middle of a move.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;

use super::{
    requests::{NOT_LEADER, Owner, Release, Reply, Request, Target},
    state::{GroupCommand, GroupState, MapChange, MapCommand, MapMachine, Placement, Stage, Step},
};
use crate::{
    model::types::{GroupId, LogIndex, NodeId, ShardId},
    node::Consistency,
    state::{
        sessions::{SessionCommand, SessionOutput},
        state_machine::{Page, Position, StateMachine},
    },
};

#[track_caller]
fn check(value: impl Serialize, released: &[u8]) {
    assert_eq!(postcard::to_vec(&value).unwrap(), released, "another encoding needs another version");
}

#[test]
fn data_groups_have_the_released_bytes() {
    let (to, shard) = (GroupId(7), ShardId(9));
    check([Stage::Receiving, Stage::Serving], &[0, 1]);
    check([Stage::Frozen { to }, Stage::Deleted { to }], &[2, 7, 3, 7]);
    check(Step::Freeze { to, version: 5 }, &[0, 7, 5]);
    check(Step::Install { is_first: true, part: Bytes::from_static(&[5, 6]) }, &[1, 1, 2, 5, 6]);
    check(Step::Open { checksum: 5 }, &[2, 5]);
    check(Step::Restore { checksum: 5, floor: 6 }, &[4, 5, 6]);
    check(Step::Keep { floor: 6 }, &[5, 6]);
    check([GroupCommand::Write(shard, ()), GroupCommand::Create(vec![shard])], &[0, 9, 1, 1, 9]);
    check(GroupCommand::<()>::Step(shard, 5, Step::Delete), &[2, 9, 5, 3]);
}

#[test]
fn requests_between_nodes_have_the_released_bytes() {
    let owner = Owner { generation: 5, group: GroupId(7) };
    check(Target { shard: ShardId(9), owner, waits: true }, &[9, 5, 7, 1]);
    let request = |request: Request<u8, u8>, bytes: &[u8]| check(request, bytes);
    request(Request::Write(SessionCommand::WithoutSession(8)), &[0, 0, 8]);
    request(Request::Query(Consistency::Linearizable, 8), &[1, 0, 8]);
    request(Request::Freeze { to: GroupId(7), version: 5 }, &[2, 7, 5]);
    request(Request::Export { offset: 5, bytes_max: 6 }, &[3, 5, 6]);
    request(Request::Command { since: 5, command: Bytes::from_static(&[0, 8]) }, &[4, 5, 2, 0, 8]);
    request(Request::Release, &[5]);
    request(Request::Check { exporter: NodeId(8), checksum: 5 }, &[6, 8, 5]);
    request(Request::Index(Some(LogIndex(5))), &[10, 1, 5]);
    request(Request::Feed { after: Some(5), waits: true }, &[11, 1, 5, 1]);

    let reply = |reply: Reply<u8, u8>, bytes: &[u8]| check(reply, bytes);
    reply(Reply::Output(SessionOutput::Output(8)), &[0, 0, 8]);
    reply(Reply::Answer(8), &[1, 8]);
    reply(Reply::Redirect(Some(owner)), &[2, 1, 5, 7]);
    reply(Reply::Step(Err("a".to_owned())), &[3, 1, 1, b'a']);
    reply(Reply::Step(Err(NOT_LEADER.to_owned())), &[3, 1, 0]);
    reply(Reply::Part { part: Bytes::from_static(&[8]), size: 5, checksum: 6 }, &[4, 1, 8, 5, 6]);
    reply(Reply::Release(Release { build: 9, version: 8, allowed: 7, decided: 6 }), &[5, 9, 8, 7, 6]);
    reply(Reply::Undecodable("a".to_owned()), &[6, 1, b'a']);
    reply(Reply::Index(LogIndex(5)), &[9, 5]);
    let page = Page { after: 5, events: vec![(6, Bytes::from_static(&[8]))] };
    reply(Reply::Feed(Ok(page)), &[10, 0, 5, 1, 6, 1, 8]);
}

#[test]
fn the_map_has_the_released_bytes() {
    let (group, members) = (GroupId(7), || BTreeSet::from([NodeId(8)]));
    check([GroupState::Starting, GroupState::Active, GroupState::Leaving], &[0, 1, 2]);
    let placement = Placement { moving_to: Some(GroupId(6)), ..Placement::new(group, 5) };
    check(placement, &[7, 5, 1, 6]);
    assert_eq!(postcard::from_bytes(&[7, 5, 1, 6]), Ok(placement));
    check(MapCommand::Create { shards: 5, groups: 6, members: members() }, &[0, 5, 6, 1, 8]);
    check([MapCommand::Change(MapChange::Balance), MapCommand::Started(group)], &[1, 3, 2, 7]);
    check(MapCommand::Members { group, members: members(), index: LogIndex(5) }, &[3, 7, 1, 8, 5]);
    check(MapCommand::Moved { shard: ShardId(9), generation: 5 }, &[4, 9, 5]);
    check(MapCommand::Balanced { revision: 5 }, &[5, 5]);
    check(MapCommand::GiveUp { group, targets: vec![GroupId(5)] }, &[6, 7, 1, 5]);
    check(MapCommand::Restored { shard: ShardId(9), generation: 5 }, &[7, 9, 5]);
    check(
        MapCommand::Diverted { shard: ShardId(9), generation: 5, group, frozen_for: GroupId(6) },
        &[8, 9, 5, 7, 6],
    );
    check(MapCommand::CreateMany { shards: 5, groups: 6, members: members() }, &[9, 5, 6, 1, 8]);
    check(MapCommand::JoinMany { group, members: members() }, &[10, 7, 1, 8]);
}

#[test]
fn the_replaced_commands_of_the_map_keep_their_limit() {
    let (mut map, group, members) = (MapMachine::default(), GroupId(257), || [NodeId(1)].into());
    let mut apply = |command| map.apply(Position::default(), command);
    apply(MapCommand::Create { shards: 1, groups: 300, members: members() }).unwrap();
    let refusal = apply(MapCommand::Change(MapChange::Join { group, members: members() })).unwrap_err();
    assert_eq!(refusal, "the cluster has the maximum of 256 groups; remove one first");
    apply(MapCommand::JoinMany { group, members: members() }).unwrap();
}
