//! One build reads what a build with other fields has written.

use std::{
    collections::{BTreeMap, HashMap},
    sync::atomic::{AtomicUsize, Ordering},
};

use raft_actor::Encoding::MessagePack;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::format::{Lax, restored, snapshot_of};

fn yes() -> bool {
    true
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Old {
    key: String,
    counts: HashMap<String, u8>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct New {
    key: String,
    counts: HashMap<String, u8>,
    owner: Option<String>,
    #[serde(default)]
    priority: u32,
    #[serde(default = "yes")]
    enabled: bool,
}

/// `New` without `enabled`, whose default is not empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Newer {
    key: String,
    counts: HashMap<String, u8>,
    owner: Option<String>,
    #[serde(default)]
    priority: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum External<T> {
    Set(T),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal<T> {
    Set(T),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged<T> {
    Set(T),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: T,
}

trait Plain: Clone + Serialize + DeserializeOwned + Send + 'static {}

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> Plain for T {}

fn as_request<Reader: Plain>(value: &impl Plain) -> Result<(), String> {
    let bytes = MessagePack.encode_request(value).unwrap();
    MessagePack.decode_request::<Reader>(&bytes).map(drop).map_err(without_place)
}

/// The place depends on the container.
fn without_place(error: impl ToString) -> String {
    error.to_string().split(", at `").next().unwrap().to_owned()
}

fn as_snapshot<Reader: Plain>(value: &impl Plain) -> Result<(), String> {
    restored::<Lax<Reader>>(&snapshot_of(Lax(value.clone())).unwrap()).map(drop).map_err(without_place)
}

/// Reads a value inside each kind of container, and returns the result, which must always be the same.
macro_rules! everywhere {
    ($read:ident::<$reader:ty>($value:expr)) => {{
        let value = $value;
        let plain = $read::<$reader>(&value);
        assert_eq!($read::<External<$reader>>(&External::Set(value.clone())), plain);
        assert_eq!($read::<Internal<$reader>>(&Internal::Set(value.clone())), plain);
        assert_eq!($read::<Untagged<$reader>>(&Untagged::Set(value.clone())), plain);
        assert_eq!($read::<Flat<$reader>>(&Flat { inner: value.clone() }), plain);
        let map = BTreeMap::from([((1, 2), vec![Internal::Set(Flat { inner: value })])]);
        assert_eq!($read::<BTreeMap<(u8, u8), Vec<Internal<Flat<$reader>>>>>(&map), plain);
        plain
    }};
}

fn unused() -> Newer {
    let counts = (0..20).map(|count| (count.to_string(), count)).collect();
    Newer { key: "k".to_owned(), counts, owner: None, priority: 0 }
}

fn lacks(field: &str) -> Result<(), String> {
    Err(format!("this build does not have the field {field:?}"))
}

#[test]
fn an_old_build_accepts_a_request_only_if_it_does_not_use_a_new_field() {
    assert_eq!(everywhere!(as_request::<Old>(unused())), Ok(()));
    // The value equals that of another field.
    let owned = Newer { owner: Some("k".to_owned()), ..unused() };
    assert_eq!(everywhere!(as_request::<Old>(owned)), lacks("owner"));
    assert_eq!(
        everywhere!(as_request::<Old>(Newer { owner: Some(String::new()), ..unused() })),
        lacks("owner")
    );
    assert_eq!(everywhere!(as_request::<Old>(Newer { priority: 1, ..unused() })), lacks("priority"));
    let Newer { key, counts, owner, priority } = unused();
    let disabled = New { key, counts, owner, priority, enabled: false };
    assert_eq!(everywhere!(as_request::<Old>(disabled)), lacks("enabled"));
}

#[test]
fn an_old_build_restores_no_snapshot_with_data_in_a_new_field() {
    #[derive(Clone, Serialize, Deserialize)]
    struct WithPriority {
        key: String,
        counts: HashMap<String, u8>,
        priority: u32,
    }
    assert_eq!(everywhere!(as_snapshot::<WithPriority>(unused())), Ok(()));
    let owned = Newer { owner: Some("ada".to_owned()), ..unused() };
    assert_eq!(everywhere!(as_snapshot::<WithPriority>(owned)), lacks("owner"));
    assert_eq!(everywhere!(as_snapshot::<Old>(unused())), lacks("priority"));
}

#[test]
fn a_new_build_reads_old_values_and_renamed_fields() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Renamed {
        #[serde(alias = "key")]
        name: Option<String>,
        #[serde(alias = "counts")]
        totals: BTreeMap<String, u64>,
    }
    let old = Old { key: "k".to_owned(), counts: unused().counts };
    assert_eq!(everywhere!(as_request::<New>(old.clone())), Ok(()));
    assert_eq!(everywhere!(as_snapshot::<New>(old.clone())), Ok(()));
    assert_eq!(everywhere!(as_request::<Renamed>(old.clone())), Ok(()));
    assert_eq!(everywhere!(as_snapshot::<Renamed>(old)), Ok(()));
}

#[test]
fn a_field_that_one_struct_has_is_still_missing_in_another() {
    let owned = Newer { owner: Some("ada".to_owned()), ..unused() };
    let both = Internal::Set(BTreeMap::from([("pair".to_owned(), (owned.clone(), owned))]));
    assert_eq!(as_request::<Internal<BTreeMap<String, (Newer, Old)>>>(&both), lacks("owner"));
}

#[test]
fn a_longer_tuple_and_an_unknown_variant_are_refused() {
    assert_eq!(
        as_request::<(u8, u8)>(&(1, 2, 3)),
        Err("a tuple has 1 more fields than in this build".to_owned())
    );
    let unknown: Value = json!({"type": "Delete"});
    assert!(as_request::<Internal<Old>>(&unknown).unwrap_err().contains("unknown variant `Delete`"));
}

#[test]
fn an_old_client_reads_an_output_with_a_new_field() {
    let output = MessagePack.encode(&Newer { priority: 1, ..unused() }).unwrap();
    assert_eq!(MessagePack.decode::<Old>(&output).unwrap().key, "k");
}

#[test]
fn a_renamed_field_of_any_size_is_no_lost_field() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Renamed {
        key: String,
        #[serde(alias = "counts")]
        totals: BTreeMap<String, String>,
    }
    let counts = Value::from_iter((0..60_000).map(|key| (key.to_string(), format!("value {key}"))));
    assert_eq!(as_snapshot::<Flat<Renamed>>(&json!({ "key": "k", "counts": counts })), Ok(()));
}

#[test]
fn a_new_field_that_contains_only_empty_values_is_not_ignored() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Condition {
        owner: Option<String>,
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Guarded {
        key: String,
        counts: HashMap<String, u8>,
        only_if: Option<Condition>,
        allowed: Option<Vec<u8>>,
        #[serde(default)]
        groups: BTreeMap<String, Vec<u8>>,
    }
    for (field, value) in [
        ("only_if", Guarded { only_if: Some(Condition { owner: None }), ..Guarded::default() }),
        ("allowed", Guarded { allowed: Some(Vec::new()), ..Guarded::default() }),
        ("groups", Guarded { groups: [("admins".to_owned(), Vec::new())].into(), ..Guarded::default() }),
    ] {
        assert_eq!(everywhere!(as_request::<Old>(value.clone())), lacks(field));
        assert_eq!(everywhere!(as_snapshot::<Old>(value)), lacks(field));
    }
}

#[test]
fn a_build_can_give_a_variant_its_first_field_and_can_begin_to_skip_a_field() {
    #[derive(Clone, Serialize, Deserialize)]
    enum Command {
        Clear { prefix: Option<String> },
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct State {
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        locked: bool,
        value: Value,
    }
    assert_eq!(as_request::<Command>(&"Clear".to_owned()), Ok(()));
    assert_eq!(as_snapshot::<State>(&json!({ "locked": false, "value": 1 })), Ok(()));
}

#[test]
fn a_skipped_field_does_not_excuse_an_unknown_one_with_the_same_name() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Order {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        owner: Option<String>,
        item: Old,
    }
    let order = json!({ "item": { "key": "k", "counts": {}, "owner": "ada" } });
    assert_eq!(as_request::<Order>(&order), lacks("owner"));
    assert_eq!(as_snapshot::<Order>(&order), lacks("owner"));
}

#[test]
fn empty_bytes_do_not_use_a_new_field() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct WithBytes {
        key: String,
        counts: HashMap<String, u8>,
        #[serde(default)]
        payload: bytes::Bytes,
        optional: Option<bytes::Bytes>,
    }
    assert_eq!(everywhere!(as_request::<Old>(WithBytes::default())), Ok(()));
    assert_eq!(everywhere!(as_snapshot::<Old>(WithBytes::default())), Ok(()));
    let used = WithBytes { optional: Some(bytes::Bytes::new()), ..WithBytes::default() };
    assert_eq!(everywhere!(as_snapshot::<Old>(used)), lacks("optional"));
}

#[test]
fn a_flattened_map_does_not_absorb_a_new_field() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Before {
        #[serde(flatten)]
        rest: BTreeMap<String, Value>,
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct After {
        label: Option<String>,
        #[serde(flatten)]
        rest: BTreeMap<String, Value>,
    }
    let moved = Err(
        "\"label\" is a field in one build, and a key of a flattened map in the other; if this build has \
             the field, go back to the previous one, and give the field another name"
            .to_owned(),
    );
    let rest = |key: &str| BTreeMap::from([(key.to_owned(), json!("red"))]);
    for label in [None, Some("red".to_owned())] {
        let value = After { label, rest: rest("color") };
        assert_eq!(everywhere!(as_request::<Before>(value.clone())), moved);
        assert_eq!(everywhere!(as_snapshot::<Before>(value)), moved);
    }
    assert_eq!(everywhere!(as_request::<After>(Before { rest: rest("label") })), moved);
    assert_eq!(everywhere!(as_request::<After>(Before { rest: rest("color") })), Ok(()));
}

#[test]
fn a_field_that_has_moved_to_another_struct_is_missing() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Order {
        owner: Option<String>,
        item: Old,
    }
    let order = json!({ "item": { "key": "k", "counts": {}, "owner": "ada" } });
    assert_eq!(everywhere!(as_request::<Order>(order.clone())), lacks("owner"));
    assert_eq!(as_snapshot::<Order>(&order), lacks("owner"));
}

#[test]
fn a_field_of_one_variant_does_not_excuse_an_unknown_field_of_another() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Step {
        Scan {
            #[serde(default, skip_serializing_if = "is_zero")]
            limit: u32,
        },
        Count {
            limit: Option<u32>,
        },
        Delete {},
    }
    fn is_zero(number: &u32) -> bool {
        *number == 0
    }
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Later {
        Scan { limit: u32 },
        Count {},
        Delete { limit: u32 },
    }
    for known in [Later::Scan { limit: 0 }, Later::Count {}] {
        let mut steps = vec![known; 300];
        assert_eq!(as_snapshot::<Vec<Step>>(&steps), Ok(()));
        steps.push(Later::Delete { limit: 0 });
        assert_eq!(as_snapshot::<Vec<Step>>(&steps), lacks("limit"));
        let by_number = BTreeMap::from_iter(steps.into_iter().enumerate());
        assert_eq!(as_snapshot::<BTreeMap<usize, Step>>(&by_number), lacks("limit"));
    }
}

#[test]
fn a_new_build_can_rename_convert_and_skip_in_one_release() {
    #[derive(Clone, Serialize, Deserialize)]
    enum Status {
        #[serde(alias = "Open")]
        Active,
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Seconds {
        seconds: u64,
    }
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum AnyTimeout {
        Old(Seconds),
        New { millis: u64 },
    }
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(from = "AnyTimeout")]
    struct Timeout {
        millis: u64,
    }
    impl From<AnyTimeout> for Timeout {
        fn from(timeout: AnyTimeout) -> Timeout {
            match timeout {
                AnyTimeout::Old(Seconds { seconds }) => Timeout { millis: seconds * 1000 },
                AnyTimeout::New { millis } => Timeout { millis },
            }
        }
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Labels {
        #[serde(flatten)]
        all: BTreeMap<String, u8>,
    }
    fn labels() -> Labels {
        Labels { all: [("tier".to_owned(), 1)].into() }
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Ticket {
        #[serde(alias = "status")]
        state: Status,
        #[serde(alias = "cost")]
        price: f64,
        #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
        enabled: bool,
        timeout: Timeout,
        #[serde(default = "labels")]
        labels: Labels,
    }
    let ticket = json!({ "status": "Open", "cost": 3, "enabled": true, "timeout": { "seconds": 5 } });
    assert_eq!(as_request::<Internal<Ticket>>(&Internal::Set(ticket.clone())), Ok(()));

    // Many changed entries hide no unknown field, also not in a renamed map.
    #[derive(Clone, Serialize, Deserialize)]
    struct Board {
        #[serde(alias = "tickets")]
        cards: HashMap<String, Ticket>,
    }
    let mut tickets = Value::from_iter((0..500).map(|key| (format!("t{key:03}"), ticket.clone())));
    assert_eq!(as_snapshot::<Board>(&json!({ "tickets": tickets })), Ok(()));
    tickets["t499"]["timeout"]["jitter"] = json!(1);
    assert_eq!(as_snapshot::<Board>(&json!({ "tickets": tickets })), lacks("jitter"));
}

#[test]
fn a_rename_neither_loses_nor_tries_the_values_inside() {
    static DECODED: AtomicUsize = AtomicUsize::new(0);
    fn counted<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Value, D::Error> {
        DECODED.fetch_add(1, Ordering::Relaxed);
        Value::deserialize(input)
    }
    /// serde writes this tag, but ignores it when it reads.
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "type")]
    struct Event {
        #[serde(deserialize_with = "counted")]
        document: Value,
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct State {
        #[serde(alias = "events")]
        history: Vec<Event>,
    }
    let event = json!({ "type": "Event", "document": Vec::from_iter(0..200) });
    assert_eq!(as_snapshot::<State>(&json!({ "events": [event] })), Ok(()));
    assert!(DECODED.load(Ordering::Relaxed) < 5);
}

#[test]
fn a_field_in_the_key_of_a_map_is_not_ignored() {
    #[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct Key {
        id: u8,
    }
    #[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct LongerKey {
        id: u8,
        region: Option<u8>,
    }
    let map = |region| HashMap::from([(LongerKey { id: 1, region }, 2)]);
    assert_eq!(as_snapshot::<HashMap<Key, u8>>(&map(None)), Ok(()));
    assert_eq!(as_snapshot::<HashMap<Key, u8>>(&map(Some(0))), lacks("region"));
}
