//! Idempotency keys: their lifetime, their outputs, and their form in the log.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    time::Duration,
};

use bytes::Bytes;
use raft_actor::{
    BatchStateMachine, Config, NamedOutbox, Node, Outbox, Position, Sessions, StateMachine,
    StateMachineError,
    error::SessionError,
    internal::{KeyedRequest, request_fingerprint, request_hash},
    outbox,
    sessions::SessionOutput,
    state_machine::{Batch, BatchEntry, BatchSource, RecordChange},
};
use raft_actor_testkit::Cluster;
use serde::{Serialize, Serializer};

use crate::support::simulate_on_one_machine;

/// Counts its commands. A command is the size of its output.
#[derive(Default)]
struct Sizes {
    count: u64,
    mails: Outbox<u64>,
}

type Output = SessionOutput<(u64, Bytes)>;

impl StateMachine for Sizes {
    type Command = u32;
    type Output = (u64, Bytes);
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("mails" => mails)];

    fn apply(&mut self, at: Position, bytes: u32) -> (u64, Bytes) {
        self.count += 1;
        self.mails.push(at, self.count).unwrap();
        (self.count, vec![7; bytes as usize].into())
    }

    fn erased_outputs(bytes: &u32) -> Option<impl Fn(&(u64, Bytes)) -> bool> {
        (*bytes == ERASE).then_some(|_: &(u64, Bytes)| false)
    }
}

const ERASE: u32 = 77;

fn count_of(output: Output) -> Result<u64, SessionError> {
    match output {
        SessionOutput::Output((count, _)) => Ok(count),
        SessionOutput::Refused(error) => Err(error),
        _ => Ok(0),
    }
}

async fn write(node: &Node<Sessions<Sizes>>, key: u8, bytes: u32) -> Result<u64, SessionError> {
    let request =
        KeyedRequest { key: [key; 16], user: Some([1; 8]), fingerprint: u64::from(bytes) * 0x1_0000_0001 };
    node.write_keyed(request, bytes).await.unwrap().map(|it| it.0).map_err(|it| it.error)
}

#[test]
fn a_key_stays_for_its_lifetime_and_then_makes_room() {
    simulate_on_one_machine(1, async |runtime| {
        let mut config = Config::default();
        config.idempotency_key_lifetime = Some(Duration::from_secs(60));
        config.idempotency_user_keys_max = Some(200);
        let cluster = Cluster::start(runtime, 3, config, || Sessions::new(Sizes::default())).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        let first = futures_util::future::join_all((1..=200).map(|key| write(node, key, 0))).await;
        assert_eq!(first, Vec::from_iter((1..=200).map(Ok)));
        cluster.sleep(Duration::from_secs(58)).await;
        assert_eq!(write(node, 201, 0).await, Err(SessionError::TooManyKeysOfUser));
        assert_eq!((write(node, 1, 0).await, write(node, 200, 0).await), (Ok(1), Ok(200)));
        cluster.sleep(Duration::from_secs(3)).await;
        // An entry removes only some expired keys, so the last one is still in the table.
        assert_eq!((write(node, 200, 1).await, write(node, 201, 0).await), (Ok(201), Ok(202)));
        cluster.shutdown().await;
    });
}

#[test]
fn an_erasure_removes_all_expired_keys() {
    simulate_on_one_machine(1, async |runtime| {
        let mut config = Config::default();
        config.idempotency_key_lifetime = Some(Duration::from_secs(5));
        let cluster = Cluster::start(runtime, 1, config, || Sessions::new(Sizes::default())).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        futures_util::future::join_all((1..=250).map(|key| write(node, key, 0))).await;
        cluster.sleep(Duration::from_secs(6)).await;
        assert_eq!(write(node, 251, ERASE).await, Ok(251));
        assert_eq!(node.read(|it| raft_actor::internal::offline::saved_keys(it.table()).len()).await, Ok(1));
        cluster.shutdown().await;
    });
}

#[test]
fn large_outputs_give_way_but_their_keys_stay() {
    simulate_on_one_machine(1, async |runtime| {
        let machine = || Sessions::new(Sizes::default());
        let cluster = Cluster::start(runtime, 1, Config::default(), machine).await.unwrap();
        let (node, large) = (cluster.node(cluster.leader().await), 1_000_000);
        let size = |key| if key == 1 { 100 } else { large };
        for key in 1..=70 {
            assert_eq!(write(node, key, size(key)).await, Ok(key.into()));
        }
        assert_eq!(write(node, 1, 100).await, Ok(1));
        assert_eq!(write(node, 2, large).await, Err(SessionError::AnswerGone));
        assert_eq!(write(node, 70, large).await, Ok(70));
        assert_eq!(write(node, 71, 2 * large).await, Ok(71));
        assert_eq!(write(node, 71, 2 * large).await, Err(SessionError::AnswerGone));
        cluster.shutdown().await;
    });
}

/// One entry of a log.
struct Logged(Bytes, bool, Option<Output>);

impl BatchSource<Sessions<Sizes>> for Logged {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<Sessions<Sizes>>>, StateMachineError> {
        let command = Sessions::<Sizes>::decode_command(&self.0)?;
        Ok(std::mem::take(&mut self.1).then_some((Position::default(), Some(command))))
    }

    fn reply(&mut self, output: Output) {
        self.2 = Some(output);
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

#[test]
fn the_first_format_of_the_built_in_commands_keeps_its_meaning() {
    let mut state = Sessions::new(Sizes::default());
    let mut apply = |bytes: Vec<u8>| {
        let mut entry = Logged(bytes.into(), true, None);
        state.apply_batch(&mut Batch::new(&mut entry)).map_err(|error| error.to_string())?;
        Ok((count_of(entry.2.unwrap()), 1000 - state.machine().mails.room()))
    };
    // The key, the user, the fingerprint, 60 seconds, and the limits 2 and 9.
    let key = |id, fingerprint| [&[id; 16][..], &[1; 8], &[fingerprint; 8], &[60, 0, 2, 9]].concat();
    let write = |id, fingerprint| [&[4, 0][..], &key(id, fingerprint), &[3]].concat();
    assert_eq!([apply(write(1, 1)), apply(write(1, 1))], [Ok((Ok(1), 1)), Ok((Ok(1), 1))]);
    assert_eq!(apply([vec![4, 1], key(2, 1)].concat()), Ok((Ok(0), 1)));
    assert_eq!(apply(write(2, 2)), Ok((Err(SessionError::KeyReused), 1)));
    assert_eq!(apply(write(3, 1)), Ok((Err(SessionError::TooManyKeys), 1)));
    assert_eq!(apply(b"\x04\x02\x05mails\x7f".to_vec()), Ok((Ok(0), 0)));
    let release = |id, fingerprint| [vec![4, 3], key(id, fingerprint)].concat();
    assert_eq!(apply(release(2, 2)), Ok((Ok(0), 0)));
    assert_eq!(apply(write(3, 1)), Ok((Err(SessionError::TooManyKeys), 0)));
    assert_eq!(apply(release(2, 1)), Ok((Ok(0), 0)));
    assert_eq!(apply(write(3, 1)), Ok((Ok(2), 1)));
    let unknown = apply(b"\x04\x02\x05sails\x7f".to_vec());
    assert_eq!(unknown, Err("this build has no outbox named \"sails\"".to_owned()));
}

/// A key in the log, with this lifetime in seconds, and the limits 100 and 100.
fn logged_key(id: u8, [body, content]: [u8; 2], seconds: u8) -> Vec<u8> {
    [&[id; 16][..], &[1; 8], &[body; 4], &[content; 4], &[seconds, 0, 100, 100]].concat()
}

fn apply_logged(state: &mut Sessions<Sizes>, parts: &[&[u8]]) -> Result<u64, SessionError> {
    let mut entry = Logged(parts.concat().into(), true, None);
    state.apply_batch(&mut Batch::new(&mut entry)).unwrap();
    count_of(entry.2.unwrap())
}

#[test]
fn the_second_format_of_the_built_in_commands_keeps_its_meaning() {
    let state = &mut Sessions::new(Sizes::default());
    let write = |state: &mut _, id, hashes| apply_logged(state, &[&[4, 4], &logged_key(id, hashes, 1), &[3]]);
    let retries = [[1, 2], [1, 3], [3, 2], [2, 1]].map(|hashes| write(state, 1, hashes));
    assert_eq!(retries, [Ok(1), Ok(1), Ok(1), Err(SessionError::KeyReused)]);
    assert_eq!(apply_logged(state, &[&[4, 0], &logged_key(2, [8, 2], 1), &[3]]), Ok(2));
    assert_eq!(write(state, 2, [1, 2]), Ok(2), "the key has the first format");
    let through_old_node = apply_logged(state, &[&[4, 0], &logged_key(1, [8, 2], 1), &[3]]);
    assert_eq!(through_old_node, Ok(1));
    assert_eq!(apply_logged(state, &[&[4, 5], &logged_key(3, [5, 5], 1)]), Ok(0));
    assert_eq!(write(state, 3, [1, 2]), Err(SessionError::KeyReused));
    // The key expires at 1,000 ms. It stays for another expiry, and while a new key would get the same one.
    for (seconds, expiry, count) in [(2, [0xe9, 7], 1), (1, [0xe8, 7], 1), (2, [0xe8, 7], 3)] {
        assert_eq!(apply_logged(state, &[&[4, 6], &logged_key(1, [1, 2], seconds), &expiry]), Ok(0));
        assert_eq!(write(state, 1, [1, 2]), Ok(count));
    }
}

#[test]
fn the_release_of_a_claim_keeps_a_key_with_the_same_first_bytes_and_expiry() {
    let (state, written) = (&mut Sessions::new(Sizes::default()), logged_key(1, [1, 1], 9));
    let mut claimed = written.clone();
    claimed[15] = 2;
    assert_eq!(apply_logged(state, &[&[4, 4], &written, &[3]]), Ok(1));
    assert_eq!([5, 3].map(|variant| apply_logged(state, &[&[4, variant], &claimed])), [Ok(0), Ok(0)]);
    assert_eq!(apply_logged(state, &[&[4, 4], &written, &[3]]), Ok(1));
}

#[test]
fn after_a_reduction_of_the_lifetime_the_older_outputs_give_way() {
    let (mut state, megabyte) = (Sessions::new(Sizes::default()), [0xc0, 0x84, 0x3d]);
    let mut write =
        |id, seconds| apply_logged(&mut state, &[&[4, 0], &logged_key(id, [1, 1], seconds), &megabyte]);
    (1..=70).for_each(|id| assert_eq!(write(id, 100), Ok(id.into())));
    assert_eq!([71, 72, 71, 72, 70].map(|id| write(id, 1)), [71, 72, 71, 72, 70].map(Ok));
}

#[test]
fn the_stored_hash_of_a_request_is_the_same_in_every_build() {
    let request = (HashSet::from([1, 2, 3]), BTreeSet::from([1, 2]), vec![1, 2], HashMap::from([("a", 0.5)]));
    assert_eq!(request_fingerprint(&request), Ok(13_131_871_370_166_056_614));
}

/// Accepts every fifth command, and counts these.
#[derive(Default)]
struct Crowded(u64);

impl StateMachine for Crowded {
    type Command = ();
    type Output = Option<u64>;

    fn apply(&mut self, _: Position, (): ()) -> Option<u64> {
        self.0 += 1;
        self.0.is_multiple_of(5).then_some(self.0 / 5)
    }

    fn is_retryable(output: &Option<u64>) -> bool {
        output.is_none()
    }
}

#[test]
fn concurrent_retries_after_refusals_never_free_the_key_of_a_success() {
    for seed in 0..20 {
        simulate_on_one_machine(seed, async move |runtime| {
            let machine = || Sessions::new(Crowded::default());
            let cluster = Cluster::start(runtime, 3, Config::default(), machine).await.unwrap();
            cluster.leader().await;
            let request = KeyedRequest { key: [1; 16], user: None, fingerprint: 0 };
            let client = async |number: u64| {
                let mut last = None;
                for _ in 0..12 {
                    cluster.sleep(Duration::from_millis(number * seed % 7)).await;
                    last =
                        cluster.node(raft_actor::NodeId(number % 3 + 1)).write_keyed(request, ()).await.ok();
                }
                last
            };
            let outputs = futures_util::future::join_all((0..6).map(client)).await;
            assert_eq!(outputs, vec![Some(Ok(Some(1))); 6]);
            cluster.shutdown().await;
        });
    }
}

/// Returns whether the state takes all claims of a key for retries of the first.
fn is_retry<const N: usize>(fingerprints: [u64; N]) -> bool {
    let mut state = Sessions::new(Sizes::default());
    fingerprints.iter().all(|fingerprint| {
        let bytes = [&[4, 1][..], &[1; 24], &fingerprint.to_be_bytes(), &[60, 0, 2, 9]].concat();
        let mut entry = Logged(bytes.into(), true, None);
        state.apply_batch(&mut Batch::new(&mut entry)).unwrap();
        count_of(entry.2.unwrap()).is_ok()
    })
}

#[test]
fn in_the_first_format_the_middle_of_a_fingerprint_counts_only_within_a_build() {
    let (one, other) = (7, 7 | 1 << 32);
    assert!(is_retry([one, one]) && !is_retry([one, other]));
    let in_another_build = other ^ (1 << 48);
    assert!(is_retry([one, in_another_build, one ^ (1 << 48)]));
    assert!(!is_retry([one, in_another_build ^ 1]));
}

#[test]
fn across_builds_a_fingerprint_ignores_only_empty_fields() {
    #[derive(Serialize)]
    struct Old {
        items: Vec<u8>,
    }
    #[derive(Default, Serialize)]
    struct New {
        is_gift: bool,
        note: String,
        cents: i64,
        rate: f32,
        list: Vec<String>,
        tags: HashSet<u8>,
        map: std::collections::BTreeMap<u8, u8>,
        items: Vec<u8>,
        coupon: Option<u8>,
    }
    #[derive(Serialize)]
    struct Any {
        value: serde_json::Value,
    }
    let old = |items| request_fingerprint(&Old { items }).unwrap() as u32;
    let new = |items, coupon| request_fingerprint(&New { items, coupon, ..New::default() }).unwrap() as u32;
    assert_eq!(old(vec![1, 2]), new(vec![1, 2], None));
    assert_ne!(request_fingerprint(&New { is_gift: true, ..New::default() }).unwrap() as u32, old(vec![]));
    let others = [old(vec![1, 2]), old(vec![2, 1]), old(vec![1, 2, 0]), new(vec![1, 2], Some(0))];
    assert_eq!(BTreeSet::from(others).len(), 4);
    let values = [0.into(), "".into(), false.into(), serde_json::json!([])].map(|value| Any { value });
    assert_eq!(BTreeSet::from(values.map(|it| request_hash(&it).unwrap())).len(), 4);
}

#[test]
fn a_retry_stays_one_if_a_release_wraps_the_type_of_a_field() {
    #[derive(Serialize)]
    struct Bid<P> {
        price: P,
    }
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Price {
        Old(u64),
    }
    for price in [0, 5] {
        let (old, new) = (Bid { price }, Bid { price: Price::Old(price) });
        assert_eq!(request_fingerprint(&old).unwrap(), request_fingerprint(&new).unwrap(), "{price}");
    }
}

#[test]
fn a_fingerprint_ignores_the_order_of_sets_and_maps_but_not_that_of_lists() {
    #[derive(Serialize)]
    struct Order {
        tags: HashSet<u8>,
        #[serde(serialize_with = "as_pairs")]
        pairs: HashMap<u8, u8>,
        #[serde(serialize_with = "as_sums")]
        sums: HashMap<u8, u8>,
        rounds: Box<[BTreeSet<u8>]>,
    }
    fn as_pairs<S: Serializer>(map: &HashMap<u8, u8>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(map)
    }
    fn as_sums<S: Serializer>(map: &HashMap<u8, u8>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(map.iter().map(|(key, value)| key + value))
    }
    let order = |rounds: [u8; 2]| {
        let map = || HashMap::from_iter((0..100).zip(0..));
        let rounds = rounds.map(|it| BTreeSet::from([it])).into();
        request_fingerprint(&Order { tags: (0..100).collect(), pairs: map(), sums: map(), rounds }).unwrap()
    };
    assert_eq!(order([1, 2]), order([1, 2]));
    assert_ne!(order([1, 2]), order([2, 1]));

    struct Steps([u8; 2]);
    impl Serialize for Steps {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.collect_seq(std::collections::BTreeMap::from_iter((0..).zip(self.0)).values())
        }
    }
    assert_ne!(request_fingerprint(&Steps([1, 2])).unwrap(), request_fingerprint(&Steps([2, 1])).unwrap());
}
