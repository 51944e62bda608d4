//! Tests the actix integration: a node can be used as an actor.

use std::sync::Arc;

use actix::{Actor, Supervisor};
use raft_actor::{
    actix::{ChangeMembership, GetStatus, RaftNode, Read, Shutdown, TransferLeadership, Write},
    error::WriteError,
    membership::{ChangeError, MembershipChange, MembershipError},
    node::Node,
    runtime::{SharedRuntime, actix::ActixRuntime},
    types::{NodeId, Role},
};
use raft_actor_testkit::{MemoryLog, Network};

use crate::support::Sum;

async fn three_nodes(runtime: SharedRuntime) -> Vec<Node<Sum>> {
    let network = Network::new(runtime.clone(), 1);
    let members = [1, 2, 3].map(|number| (NodeId(number), Network::address(NodeId(number))));
    let mut nodes = Vec::new();
    for (id, _) in &members {
        let node = Node::builder(*id, Sum::default())
            .members(members.clone())
            .storage(MemoryLog::new())
            .transport(network.transport(*id))
            .runtime(runtime.clone())
            .start()
            .await
            .expect("the node starts");
        network.attach(*id, node.inbox());
        nodes.push(node);
    }
    nodes
}

#[actix::test]
async fn a_node_is_an_actor() {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).expect("the runtime starts"));
    let nodes = three_nodes(runtime).await;
    let actors: Vec<_> = nodes
        .iter()
        .map(|node| {
            Supervisor::start({
                let node = node.clone();
                move |_| RaftNode::new(node)
            })
        })
        .collect();
    for (count, actor) in (1..).zip(&actors) {
        let outcome = actor.send(Write::<Sum>(1)).await.expect("the actor runs");
        assert_eq!(outcome.map(|(_, value)| value), Ok(count), "every node accepts writes");
    }
    let read = Read::new(|sum: &Sum| sum.0);
    assert_eq!(actors[1].send(read).await.expect("the actor runs"), Ok(3));

    let mut leaders = Vec::new();
    for actor in &actors {
        let status = actor.send(GetStatus).await.expect("the actor runs");
        if status.role == Role::Leader {
            leaders.push((status.id, actor));
        }
    }
    let [(old, leader)] = leaders[..] else { panic!("{} leaders", leaders.len()) };
    let successor = NodeId(old.0 % 3 + 1);
    assert_eq!(
        leader.send(TransferLeadership { to: Some(successor) }).await.expect("the actor runs"),
        Ok(())
    );

    leader.send(Shutdown).await.expect("the actor runs");
    let error = leader.send(Write::<Sum>(1)).await.expect("the actor still runs");
    assert_eq!(error, Err(WriteError::Stopped));
    for node in nodes {
        node.shutdown().await;
    }
}

#[actix::test]
async fn a_write_without_a_waiting_caller_is_applied() {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).expect("the runtime starts"));
    let nodes = three_nodes(runtime).await;
    let actor = RaftNode::new(nodes[0].clone()).start();
    // Before the first election, concurrent writes can overtake each other.
    actor.send(Write::<Sum>(22)).await.expect("the actor runs").expect("the write succeeds");
    actor.do_send(Write::<Sum>(20));
    let applied = nodes[0].wait_for(|sum| (sum.0 == 42).then_some(()));
    tokio::time::timeout(std::time::Duration::from_secs(60), applied).await.expect("it is applied").unwrap();
    for node in nodes {
        node.shutdown().await;
    }
}

#[actix::test]
async fn an_actor_changes_members_and_returns_errors() {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).expect("the runtime starts"));
    let nodes = three_nodes(runtime).await;
    nodes[0].write(1).await.expect("the write succeeds");
    // The leader's log contains the write that it has answered. Other nodes may be slightly behind.
    let leader = nodes[0].status().await.leader.expect("there is a leader");
    let actor = RaftNode::new(nodes[leader.0 as usize - 1].clone()).start();

    let change = MembershipChange::new().add_learner(NodeId(4), "elsewhere");
    let change_id =
        actor.send(ChangeMembership(change)).await.expect("the actor runs").expect("the change succeeds");
    let status = actor.send(GetStatus).await.expect("the actor runs");
    assert!(status.last_log_id.index >= change_id.index);
    let written = actor.send(Write::<Sum>(1)).await.expect("the actor runs");
    assert!(written.expect("the write succeeds").0.index > change_id.index);
    let learners = actor.send(GetStatus).await.expect("the actor runs").membership.learners().clone();
    assert_eq!(learners, [NodeId(4)].into());

    let change = MembershipChange::new().remove(NodeId(7));
    let error = actor.send(ChangeMembership(change)).await.expect("the actor runs");
    assert_eq!(error, Err(ChangeError::Invalid(MembershipError::NotAMember(NodeId(7)))));
    for node in nodes {
        node.shutdown().await;
    }
}
