//! Records `first-cluster.txt` with the libraries of the first release. See `../README.md`.

use std::{io, sync::Arc, time::Duration};

use raft_actor::{
    client::session::{Limits, SessionCommand, SessionId, SessionOutput, Sessions},
    config::Config,
    membership::{Membership, MembershipChange},
    node::{Node, NodeBuilder},
    runtime::{SharedRuntime, tokio::TokioRuntime},
    state_machine::{StateMachine, StateMachineError},
    storage::LogStorage,
    testkit::network::Network,
    types::{ClusterId, LogId, LogIndex, NodeId, SnapshotView},
};
use raft_storage_file::{FileLog, FileSnapshots, Identity, Options};
use serde_json::{Value, json};

#[derive(Clone, Default)]
struct Journal(Vec<u64>);

impl StateMachine for Journal {
    type Command = u64;
    type Output = String;

    fn apply(&mut self, _: LogId, number: u64) -> String {
        self.0.push(number);
        self.0.len().to_string().repeat(number as usize % 7)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let numbers = self.0.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &numbers)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader).unwrap();
        Ok(())
    }
}

fn identity(id: u64) -> Identity {
    Identity { cluster_id: ClusterId(1), node_id: NodeId(id) }
}

async fn start<S: StateMachine>(on: &(SharedRuntime, Network), id: u64, builder: NodeBuilder<S>) -> Node<S> {
    let mut config = Config::default();
    config.trailing_entries = 3;
    let options = Options::default().with_segment_bytes(64 << 10).with_mark_after(Duration::from_secs(60));
    let log = FileLog::open_with(format!("{id}/raft"), identity(id), options).unwrap();
    let snapshots = FileSnapshots::open(format!("{id}/snapshots"), identity(id)).unwrap();
    let builder = builder.storage(log).snapshots(snapshots).transport(on.1.transport(NodeId(id)));
    let node = builder.runtime(on.0.clone()).config(config).start().await.unwrap();
    on.1.attach(NodeId(id), node.inbox());
    node
}

fn describe(it: &Membership) -> Value {
    let incarnations: Vec<_> = it.nodes().map(|node| it.incarnation(node)).collect();
    let sets = [it.voters(), it.outgoing(), it.learners(), it.witnesses()];
    json!([sets, it.addresses(), it.priorities(), incarnations, it.genesis(), it.is_changed()])
}

async fn pause() {
    tokio::time::sleep(Duration::from_secs(2)).await;
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let runtime: SharedRuntime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
    let on = (runtime.clone(), Network::new(runtime, 1));
    let member = |id| (NodeId(id), format!("node {id}"));
    let builder = |id| Node::builder(NodeId(id), Sessions::new(Journal::default()));
    let mut nodes = Vec::new();
    for id in [1, 2, 3, 5] {
        let builder = builder(id).members([1, 2, 3, 5].map(member)).priorities([(NodeId(5), 0)]);
        nodes.push(start(&on, id, builder).await);
    }
    let witness = start(&on, 4, Node::witness(NodeId(4)).join()).await;
    let plain = start(&on, 9, Node::builder(NodeId(9), Journal::default()).members([member(9)])).await;
    pause().await;
    let node = &nodes[0];
    node.add_witness(NodeId(4), "node 4").await.unwrap();
    node.change_membership(MembershipChange::new().remove(NodeId(5))).await.unwrap();
    for number in 1..=8 {
        plain.write(number).await.unwrap();
        if number == 6 {
            plain.snapshot().await.unwrap();
        }
    }

    // With these limits, sessions are evicted and writes are rejected.
    let limits = Limits::default().with_sessions_max(3).with_answers_max(3).with_answer_bytes_max(9);
    let (mut random, mut sessions, mut sent) =
        (fastrand::Rng::with_seed(1), Vec::<SessionId>::new(), Vec::new());
    for round in 0..10 {
        let (id, opened) = node.write_at(SessionCommand::Open(limits)).await.unwrap();
        let SessionOutput::Opened(session) = opened else { panic!() };
        sessions.push(session);
        if round % 4 == 2 {
            node.write(SessionCommand::Expire { unused_since: LogIndex(id.index.0 - 1) }).await.unwrap();
            // Each session that is still open accepts this write.
            for &session in &sessions[..sessions.len() - 1] {
                let (sequence, lowest_awaited, command) = (99, 99, session.0);
                let write = SessionCommand::InSession { session, sequence, lowest_awaited, command };
                node.write(write).await.unwrap();
            }
        }
        let mut commands = vec![SessionCommand::Plain(round)];
        for number in 0..14 {
            let session = sessions[random.usize(sessions.len().saturating_sub(4)..sessions.len())];
            let (lowest_awaited, command) = (random.u64(1..3), round * 100 + number);
            let sequence = lowest_awaited + random.u64(0..4);
            commands.push(SessionCommand::InSession { session, sequence, lowest_awaited, command });
        }
        sent.extend_from_slice(&commands[1..]);
        futures_util::future::try_join_all(commands.into_iter().map(|it| node.write(it))).await.unwrap();
        if round == 3 {
            nodes[2].snapshot().await.unwrap();
            nodes[2].shutdown().await;
            pause().await;
        } else if round == 8 {
            node.snapshot().await.unwrap();
            witness.snapshot().await.unwrap();
        }
    }
    let state = node.read(Sessions::clone).await.unwrap();
    let retries = sent.into_iter().filter_map(|command| {
        let mut copy = state.clone();
        let SessionOutput::Output(output) = copy.apply(LogId::ZERO, command.clone()) else { return None };
        (copy.machine().0 == state.machine().0).then_some((command, output))
    });
    let retries: Vec<_> = retries.collect();
    sessions.retain(|session| state.table().contains(*session));
    pause().await;
    futures_util::join!(
        node.shutdown(),
        nodes[1].shutdown(),
        nodes[3].shutdown(),
        witness.shutdown(),
        plain.shutdown()
    );
    let log = FileLog::open("2/raft", identity(2)).unwrap().recover().await.unwrap();
    let memberships: Vec<_> = log.memberships.iter().map(|(_, it)| describe(it)).collect();
    let expected = json!({
        "journal": state.machine().0, "sessions": sessions, "retries": retries, "memberships": memberships,
    });
    std::fs::write("expected.json", expected.to_string()).unwrap();
    std::fs::remove_dir_all("5").unwrap();
}
