//! Pins the bytes of the built-in commands and of their replies, which release 0.1.6 reads.

use std::time::Duration;

use bytes::Bytes;
use raft_actor::{
    Batch, BatchStateMachine, Config, FeedEvent, NamedOutbox, Outbox, Position, Sessions, StateMachine,
    StateMachineError,
    entry::Payload,
    internal::{KeyedRequest, is_receipt},
    outbox,
    sessions::{SessionCommand, SessionOutput},
    state_machine::{BatchEntry, BatchSource, RecordChange},
};
use raft_actor_testkit::Cluster;

use crate::support::simulate_on_one_machine;

/// Returns and sends each command. The output 0 is retryable.
#[derive(Default)]
struct Echo {
    mails: Outbox<u8>,
}

impl StateMachine for Echo {
    type Command = u8;
    type Output = u8;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("mails" => mails)];

    fn apply(&mut self, at: Position, command: u8) -> u8 {
        self.mails.push(at, command).unwrap();
        command
    }

    fn is_retryable(output: &u8) -> bool {
        *output == 0
    }
}

/// The tag, the variant, the key, its user, its fingerprint, 60 seconds, both limits, and the rest.
fn keyed(variant: u8, key: u8, rest: &[u8]) -> Vec<u8> {
    [&[4, variant][..], &[key; 16], &[1; 8], &[0, 0, 0, 0, 0, 0, 0, 9], &[60, 0, 1, 5], rest].concat()
}

#[test]
fn a_node_logs_the_released_bytes() {
    simulate_on_one_machine(1, async |runtime| {
        let mut config = Config::default();
        config.idempotency_key_lifetime = Some(Duration::from_secs(60));
        (config.idempotency_keys_max, config.idempotency_user_keys_max) = (Some(1), Some(5));
        let cluster = Cluster::start(runtime, 1, config, || Sessions::new(Echo::default())).await.unwrap();
        let id = cluster.leader().await;
        for key in [2, 3] {
            let request = KeyedRequest { key: [key; 16], user: Some([1; 8]), fingerprint: 9 };
            assert!(cluster.node(id).write_keyed(request, 7).await.is_ok());
        }
        cluster.node(id).deliver_outbox("mails", async |_: FeedEvent<u8>| Ok(()));
        cluster.sleep(Duration::from_secs(2)).await;
        let (mut indexes, mut commands) = (Vec::new(), Vec::new());
        for entry in cluster.log(id).state().tail.iter().filter(|it| !is_receipt(it)) {
            if let Payload::Command(command) = &entry.payload {
                indexes.push(entry.id.index.0 as u8);
                commands.push(command.to_vec());
            }
        }
        let acknowledgement = [&b"\x04\x02\x05mails"[..], &indexes[..1]].concat();
        assert_eq!(commands, [keyed(4, 2, &[7]), keyed(4, 3, &[7]), keyed(6, 3, &[0]), acknowledgement]);
        cluster.shutdown().await;
    });
}

/// One entry of a log, and its reply.
struct Logged(Option<Bytes>, Vec<u8>);

impl BatchSource<Sessions<Echo>> for Logged {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<Sessions<Echo>>>, StateMachineError> {
        let command = self.0.take().map(|it| Sessions::<Echo>::decode_command(&it)).transpose()?;
        Ok(command.map(|it| (Position::default(), Some(it))))
    }

    fn reply(&mut self, output: SessionOutput<u8>) {
        self.1 = postcard::to_vec(&output).unwrap();
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

#[test]
fn each_built_in_command_gets_the_released_reply() {
    let mut state = Sessions::new(Echo::default());
    let (done, too_many_keys): (&[u8], &[u8]) = (&[1, 0], &[3, 6]);
    for (command, reply) in [
        // A first claim returns its expiry. Release 0.1.6 only checks that this reply is no refusal.
        (keyed(1, 2, &[]), &[2, 0xe0, 0xd4, 3][..]),
        (keyed(5, 2, &[]), done),
        (keyed(5, 3, &[]), too_many_keys),
        (keyed(3, 2, &[]), done),
        // The first format stores no retryable output.
        (keyed(0, 3, &[0]), &[0, 0]),
        (keyed(6, 2, &[0]), done),
        (keyed(4, 2, &[0]), &[0, 0]),
        (keyed(4, 3, &[7]), too_many_keys),
        // The key expires at 60,000 ms, so another one waits for 60,001 ms.
        (keyed(6, 2, &[0]), &[2, 0xe0, 0xd4, 3]),
        (keyed(6, 3, &[0]), &[1, 0xe1, 0xd4, 3]),
        (b"\x04\x02\x05mails\x01".to_vec(), done),
    ] {
        let mut entry = Logged(Some(command.clone().into()), Vec::new());
        state.apply_batch(&mut Batch::new(&mut entry)).unwrap();
        assert_eq!(entry.1, reply, "{command:?}");
        let decoded = Sessions::<Echo>::decode_command(&command.clone().into()).unwrap();
        assert_eq!(Sessions::<Echo>::encode_command(&decoded).unwrap(), command);
        assert!(postcard::to_vec(&decoded).is_err(), "no request can contain it");
        assert!(postcard::from_bytes::<SessionCommand<u8>>(&command).is_err());
    }
}
