//! Random values take each path through a cluster. `raft-net-http` tests the remote client with them.

use std::io::Read;

use raft_actor::{
    BatchStateMachine, Config, Consistency, GroupId, NodeId, SerdeMachine, Sessions, ShardId, WriteError,
    backup::BackupReader,
    sessions::{SessionCommand, SessionLimits, SessionOutput},
    shards::MapChange,
    state_machine::Records,
    types::ClusterId,
};
use raft_actor_testkit::internal::site::Site;

use super::shapes::{Shape, Shelf, shapes};
use crate::support::{TestCluster, simulate};

type Machine = Sessions<SerdeMachine<Shelf>>;

#[test]
fn values_survive_forwarding_retries_snapshots_and_backups() {
    simulate(1, async |simulator| {
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (100, 10);
        let mut test = TestCluster::with(&simulator, config, Machine::default);
        test.start_all().await;
        let opened = test.node(1).write(SessionCommand::Open(SessionLimits::default())).await;
        let Ok(SessionOutput::Opened(session)) = opened else { panic!("{opened:?}") };
        let leader = test.cluster.leader().await.0;
        let (follower, absent) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        test.crash(absent);
        let shelf = Shelf(shapes(200).into_iter().enumerate().collect());
        let write = |number: usize| SessionCommand::InSession {
            session,
            sequence: number as u64 + 1,
            lowest_awaited: 1,
            command: (number, shelf.0[&number].clone()),
        };
        for (&number, shape) in &shelf.0 {
            let node = test.node([leader, follower][number % 2]);
            assert_eq!(node.write(write(number)).await, Ok(SessionOutput::Output(shape.clone())));
        }

        // One node receives a snapshot, and the others restore their own.
        test.start(absent).await;
        test.node(absent).read(|_| ()).await.unwrap();
        for node in [leader, follower] {
            test.crash(node);
            test.start(node).await;
        }
        test.cluster.leader().await;
        for (&number, shape) in &shelf.0 {
            let retried = test.node(number as u64 % 3 + 1).write(write(number)).await;
            assert_eq!(retried, Ok(SessionOutput::Output(shape.clone())));
        }
        for node in 1..=3 {
            assert_eq!(test.node(node).read(|state| Shelf::clone(state.machine())).await.unwrap(), shelf);
        }

        let (mut file, mut state, mut restored) = (Vec::new(), Vec::new(), Machine::default());
        test.node(1)
            .backup(Consistency::Linearizable)
            .await
            .unwrap()
            .write_to(ClusterId(1), &mut file)
            .unwrap();
        BackupReader::new(&file[..]).unwrap().read_to_end(&mut state).unwrap();
        restored.restore(&Records::new(), &mut state.as_slice()).unwrap();
        assert_eq!(**restored.machine(), shelf);
    });
}

#[test]
fn values_survive_shard_forwarding_and_moves() {
    simulate(1, async |simulator| {
        let cluster: Site = Site::new(&simulator, 5, Config::default());
        let mut nodes = Vec::new();
        for id in 1..=5 {
            nodes.push(cluster.start_shards::<SerdeMachine<Shelf>>(id, |it| it.shards(2)).await.unwrap());
        }
        let move_to = async |group: u32, member: u64| {
            let join = MapChange::Join { group: GroupId(group), members: [NodeId(member)].into() };
            for change in [join, MapChange::Leave { group: GroupId(group - 1) }] {
                nodes[0].change(change).await.unwrap();
                while !nodes[0].map().await.unwrap().is_settled() {
                    cluster.sleep(20).await;
                }
            }
        };
        cluster.sleep(2000).await;
        move_to(2, 1).await;
        let values: Vec<(usize, Shape)> = shapes(200).into_iter().enumerate().collect();
        for (number, shape) in values.clone() {
            let write = SessionCommand::WithoutSession((number, shape.clone()));
            let shard = raft_actor::shards::shard_of(&number.to_le_bytes(), 2);
            assert_eq!(nodes[number % 5].write_to(shard, write).await, Ok(SessionOutput::Output(shape)));
        }
        move_to(3, 2).await;
        for (number, shape) in values {
            let shard: ShardId = raft_actor::shards::shard_of(&number.to_le_bytes(), 2);
            let query = nodes[number % 5].query_in(shard, Consistency::Linearizable, (number, shape.clone()));
            assert_eq!(query.await, Ok((Some(shape.clone()), shape)));
        }
    });
}

#[test]
fn a_command_that_cannot_be_encoded_gets_its_cause_on_every_node_and_harms_nothing() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::with(&simulator, Config::default(), SerdeMachine::<Shelf>::default);
        test.start_all().await;
        let deep = (0..200).fold(Shape::Unit, |inner, _| Shape::List(vec![inner]));
        for node in 1..=3 {
            let reason =
                "cannot encode the command: the value is nested more than 256 levels deep".to_owned();
            assert_eq!(test.node(node).write((0, deep.clone())).await, Err(WriteError::Rejected { reason }));
            assert_eq!(test.node(node).write((node as usize, Shape::Unit)).await, Ok(Shape::Unit));
        }
    });
}
