//! Tests applications that encode their commands themselves.

use bytes::Bytes;
use proptest::prelude::*;
use raft_actor::{
    entry::{Entry, LogState, LogWrite, Payload},
    error::WriteError,
    runtime::SharedRuntime,
    sessions::{SessionCommand, SessionId, SessionLimits, SessionOutput, Sessions},
    state_machine::{BatchStateMachine, Position, StateMachine, StateMachineError, check_command},
    storage::LogStorage,
    types::{HardState, LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::Cluster;
use serde::{Deserialize, Serialize};

use crate::support::{Sum, simulate_on_one_machine};

/// Concatenates the words that it receives.
#[derive(Default)]
struct Text(String);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Append(String);

const WORD: &str = "word";
const CANNOT_BE_ENCODED: &str = "cannot be encoded";
const CANNOT_BE_DECODED: &str = "cannot be decoded";

fn unless(is_wrong: bool, word: &str) -> Result<(), StateMachineError> {
    if is_wrong { Err(format!("{word:?} is wrong").into()) } else { Ok(()) }
}

impl StateMachine for Text {
    type Command = Append;
    type Output = usize;

    fn encode_command(Append(word): &Append) -> Result<Bytes, StateMachineError> {
        unless(word == CANNOT_BE_ENCODED, word)?;
        Ok(Bytes::copy_from_slice(word.as_bytes()))
    }

    fn decode_command(bytes: &Bytes) -> Result<Append, StateMachineError> {
        let word = String::from_utf8(bytes.to_vec())?;
        unless(word == CANNOT_BE_DECODED, &word)?;
        Ok(Append(word))
    }

    fn apply(&mut self, _: Position, Append(word): Append) -> usize {
        self.0 += &word;
        self.0.len()
    }
}

/// Starts a simulated cluster of three. Returns it with its leader and one follower.
async fn cluster<S: BatchStateMachine>(
    runtime: SharedRuntime,
    machine: impl Fn() -> S + Send + Sync + 'static,
) -> (Cluster<S>, NodeId, NodeId) {
    let cluster = Cluster::start(runtime, 3, Default::default(), machine).await.expect("the cluster starts");
    let leader = cluster.leader().await;
    let follower = cluster.nodes().keys().copied().find(|id| *id != leader).expect("there are followers");
    (cluster, leader, follower)
}

/// Returns the commands in a node's log.
fn commands<S: BatchStateMachine>(cluster: &Cluster<S>, id: NodeId) -> Vec<Bytes> {
    let tail = cluster.log(id).state().tail;
    let commands = tail.iter().filter_map(|entry| match &entry.payload {
        Payload::Command(bytes) if !raft_actor::internal::is_receipt(entry) => Some(bytes.clone()),
        _ => None,
    });
    commands.collect()
}

#[test]
fn the_log_contains_each_command_as_the_application_encodes_it() {
    simulate_on_one_machine(5, async |runtime| {
        let (cluster, leader, follower) = cluster(runtime, Text::default).await;
        for id in [leader, follower] {
            cluster.node(id).write(Append(WORD.to_owned())).await.expect("the write succeeds");
        }
        for (id, node) in cluster.nodes() {
            let text = node.read(|text| text.0.clone()).await;
            assert_eq!(text, Ok(WORD.repeat(2)));
            assert_eq!(commands(&cluster, *id), [WORD; 2]);
        }
        cluster.shutdown().await;
    });
}

#[test]
fn commands_that_cannot_be_encoded_or_decoded_are_rejected() {
    simulate_on_one_machine(5, async |runtime| {
        let (cluster, leader, follower) = cluster(runtime, Text::default).await;
        let write = |id, word: &str| cluster.node(id).write(Append(word.to_owned()));
        assert_eq!(write(leader, CANNOT_BE_ENCODED).await, Err(WriteError::Malformed));
        assert_eq!(write(follower, CANNOT_BE_ENCODED).await, Err(WriteError::Malformed));
        assert_eq!(write(follower, CANNOT_BE_DECODED).await, Err(WriteError::Malformed));
        let reason = format!("cannot decode the encoded command: {CANNOT_BE_DECODED:?} is wrong");
        assert_eq!(write(leader, CANNOT_BE_DECODED).await, Err(WriteError::Rejected { reason }));
        assert_eq!(write(follower, "good").await, Ok("good".len()));
        assert_eq!(commands(&cluster, leader), ["good"]);
        cluster.shutdown().await;
    });
}

/// Postcard encodes all of these, but can decode only a `Note` with a value.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Order {
    Note {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
    },
    Json(serde_json::Value),
    Tagged(Tagged),
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Cancel { id: u64 },
}

struct Orders;

impl StateMachine for Orders {
    type Command = Order;
    type Output = ();

    fn apply(&mut self, _: Position, _: Order) {}
}

#[test]
fn a_serde_attribute_that_postcard_cannot_read_blocks_no_other_write() {
    simulate_on_one_machine(5, async |runtime| {
        let (cluster, leader, follower) = cluster(runtime, || Orders).await;
        for (order, cause) in [
            (Order::Note { note: None }, "the bytes end before the value"),
            (Order::Json(1.into()), "an encoding that stores names"),
            (Order::Tagged(Tagged::Cancel { id: 1 }), "an encoding that stores names"),
        ] {
            let reason = check_command::<Orders>(&order).unwrap_err().to_string();
            assert!(reason.contains(cause) && reason.contains("`encode_command`"), "{reason}");
            let rejected = Err(WriteError::Rejected { reason });
            assert_eq!(cluster.node(leader).write(order.clone()).await, rejected);
            assert_eq!(cluster.node(follower).write(order.clone()).await, Err(WriteError::Malformed));

            let (report, mut results) = tokio::sync::mpsc::channel(1);
            cluster.node(leader).while_leading("order", move |leading| {
                let (order, report) = (order.clone(), report.clone());
                async move { report.send(leading.write(order).await).await.unwrap() }
            });
            assert_eq!(results.recv().await, Some(rejected));
        }
        assert_eq!(cluster.node(follower).write(Order::Note { note: Some(1) }).await, Ok(()));
        assert_eq!(commands(&cluster, leader).len(), 1);
    });
}

#[test]
fn a_committed_entry_that_cannot_be_decoded_stops_the_node() {
    simulate_on_one_machine(5, async |runtime| {
        // A cluster of one, because other nodes would reject the entry, and it would never be committed.
        let cluster = Cluster::start(runtime.clone(), 1, Default::default(), Text::default).await;
        let (mut cluster, id) = (cluster.expect("the cluster starts"), NodeId(1));
        cluster.node(id).write(Append("good".to_owned())).await.unwrap();
        cluster.forget_node(id).unwrap().shutdown().await;
        let last = cluster.log(id).state().last();
        let place = LogId::new(last.term, last.index.next());
        let entries = vec![Entry::new(place, Payload::Command(CANNOT_BE_DECODED.into()))].into();
        cluster.log(id).write(&[LogWrite { entries, ..LogWrite::default() }]).await.unwrap();
        cluster.start_node(id, runtime).await.expect("the node starts");
        let reason = cluster.node(id).stopped().await.expect("the node has failed");
        assert!(reason.contains(&format!("cannot decode the command at {place}")), "{reason}");
        assert!(reason.contains("is wrong"), "{reason}");
    });
}

#[test]
fn sessions_use_the_encoding_of_the_inner_state_machine() {
    simulate_on_one_machine(5, async |runtime| {
        let (cluster, leader, follower) = cluster(runtime, || Sessions::new(Text::default())).await;
        let node = cluster.node(follower);
        let without_session = SessionCommand::WithoutSession(Append(WORD.to_owned()));
        assert_eq!(node.write(without_session).await, Ok(SessionOutput::Output(WORD.len())));
        let (place, opened) = node
            .write_with_id(SessionCommand::Open(SessionLimits::default()))
            .await
            .expect("the session is opened");
        let session = SessionId(place.index.0);
        assert_eq!(opened, SessionOutput::Opened(session));
        let command = Append(WORD.to_owned());
        let once = SessionCommand::InSession { session, sequence: 1, lowest_awaited: 1, command };
        for _ in 0..2 {
            assert_eq!(node.write(once.clone()).await, Ok(SessionOutput::Output(WORD.len() * 2)));
        }
        let mut in_session = vec![2, session.0 as u8, 1, 1];
        in_session.extend_from_slice(WORD.as_bytes());
        let commands = commands(&cluster, leader);
        assert_eq!(commands[0], [&[0], WORD.as_bytes()].concat());
        assert_eq!(commands[2], in_session);
        cluster.shutdown().await;
    });
}

fn any_command() -> impl Strategy<Value = SessionCommand<u64>> {
    prop_oneof![
        any::<u64>().prop_map(SessionCommand::WithoutSession),
        (1..9_u64)
            .prop_map(|answers| SessionCommand::Open(SessionLimits::default().with_answers_max(answers))),
        any::<(String, u64)>().prop_map(|(name, client)| {
            SessionCommand::OpenNamed { name, client, limits: SessionLimits::default() }
        }),
        any::<(u64, u64, u64, u64)>().prop_map(|(session, sequence, lowest_awaited, command)| {
            SessionCommand::InSession { session: SessionId(session), sequence, lowest_awaited, command }
        }),
    ]
}

proptest! {
    /// If the inner state machine uses the default encoding, the whole command is encoded as postcard
    /// encodes it. So logs of older versions remain readable.
    #[test]
    fn session_commands_are_encoded_with_postcard_by_default(command in any_command()) {
        let encoded = Sessions::<Sum>::encode_command(&command).expect("the value can be encoded");
        prop_assert_eq!(&encoded[..], postcard::to_vec(&command).expect("the value can be encoded"));
        let decoded = Sessions::<Sum>::decode_command(&encoded).expect("the bytes can be decoded");
        prop_assert_eq!(decoded, command);
    }

    #[test]
    fn incomplete_session_commands_are_rejected(command in any_command(), part in 0.0..1.0_f64) {
        let encoded = Sessions::<Sum>::encode_command(&command).expect("the value can be encoded");
        let bytes = (encoded.len() as f64 * part) as usize;
        prop_assert!(Sessions::<Sum>::decode_command(&encoded.slice(..bytes)).is_err());
    }
}

/// Formats such as postcard and bincode write no field names, so every field must always be present.
#[test]
fn storage_types_can_be_encoded_without_field_names() {
    fn check<T: Serialize + for<'de> Deserialize<'de> + PartialEq + std::fmt::Debug>(value: &T) {
        let bytes = postcard::to_vec(value).expect("the value can be encoded");
        assert_eq!(postcard::from_bytes::<T>(&bytes).as_ref(), Ok(value));
    }
    for fence in [None, Some(Term(2))] {
        let hard_state = HardState { term: Term(3), voted_for: Some(NodeId(1)), fence };
        check(&hard_state);
        let entry = Entry::new(LogId::new(Term(3), LogIndex(1)), Payload::Command("x".into()));
        check(&LogWrite { hard_state: Some(hard_state), entries: vec![entry].into(), ..LogWrite::default() });
        check(&LogState { hard_state, ..LogState::default() });
    }
}
