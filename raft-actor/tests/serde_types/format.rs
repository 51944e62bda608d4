//! The encoding itself: which values it preserves, its limits, and its bytes.

use std::{collections::BTreeMap, fmt::Debug, thread};

use raft_actor::{Encoding::MessagePack, Position, SerdeMachine, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use serde_json::{Value, json, value::RawValue};

use super::shapes::{Shape, shapes};

/// A state machine whose state is any value.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Holder<T>(pub(super) Option<T>);

impl<T: PartialEq + Serialize + DeserializeOwned + Send + 'static> StateMachine for Holder<T> {
    type Command = T;
    type Output = ();

    fn apply(&mut self, _: Position, value: T) {
        self.0 = Some(value);
    }
}

/// Equals every other value, so only the comparison of the encodings can refuse it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Lax<T>(pub(super) T);

impl<T> PartialEq for Lax<T> {
    fn eq(&self, _: &Lax<T>) -> bool {
        true
    }
}

pub(super) fn snapshot_of<T: PartialEq + Serialize + DeserializeOwned + Send + 'static>(
    value: T,
) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    SerdeMachine::new(Holder(Some(value))).snapshot().unwrap()(&mut bytes)
        .map_err(|error| error.to_string())?;
    Ok(bytes)
}

pub(super) fn restored<T: Clone + PartialEq + Serialize + DeserializeOwned + Send + 'static>(
    bytes: &[u8],
) -> Result<T, String> {
    let mut machine = SerdeMachine::new(Holder::<T>(None));
    machine.restore(&mut &bytes[..]).map_err(|error| error.to_string())?;
    Ok(machine.0.clone().unwrap())
}

#[track_caller]
fn assert_preserved<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static>(value: &T) {
    assert_eq!(&MessagePack.decode::<T>(&MessagePack.encode(value).unwrap()).unwrap(), value);
    assert_eq!(&MessagePack.decode_request::<T>(&MessagePack.encode_request(value).unwrap()).unwrap(), value);
    assert_eq!(
        restored::<[T; 1]>(&snapshot_of([value.clone()]).unwrap()).as_ref().map(|one| &one[0]),
        Ok(value)
    );
}

#[test]
fn every_shape_comes_back_unchanged() {
    shapes(2000).iter().for_each(assert_preserved);
}

#[test]
fn damaged_bytes_cause_no_panic() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut errors = 0;
    for shape in shapes(2000) {
        let mut bytes = MessagePack.encode_request(&shape).unwrap().to_vec();
        let at = random.usize(..bytes.len() - 8);
        bytes[at] = random.u8(..);
        errors += usize::from(MessagePack.decode_request::<Shape>(&bytes).is_err());
    }
    assert!(errors > 500, "{errors}");
}

fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// The usual way to tell "clear this field" from "leave it" in JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "T: Serialize + DeserializeOwned")]
pub(super) struct Patch<T> {
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub(super) owner: Option<Option<T>>,
}

#[test]
fn a_field_that_reads_null_as_clear_keeps_its_meaning() {
    for owner in [None, Some(None), Some(Some("ada".to_owned()))] {
        assert_preserved(&Patch { owner });
    }
    assert_preserved(&Patch::<Value> { owner: Some(None) });
}

#[test]
fn a_value_that_would_change_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct WithoutSkip {
        #[serde(default, deserialize_with = "present")]
        owner: Option<Option<u8>>,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Ambiguous {
        Text(String),
        Blob(bytes::Bytes),
    }
    fn assert_refused<T: Serialize + DeserializeOwned + Send + 'static>(value: T) {
        assert!(MessagePack.encode_request(&value).is_err());
        let value = Lax(value);
        assert!(MessagePack.encode_unchanged(&value).is_err());
        let is_accepted = |it: Vec<u8>| SerdeMachine::<Holder<Lax<T>>>::check_snapshot(&mut &it[..]).is_ok();
        assert!(!snapshot_of(value).is_ok_and(is_accepted));
    }
    assert_refused((Patch::<String> { owner: Some(None) }, Some(None::<u8>)));
    assert_refused(WithoutSkip { owner: None });
    assert_refused(Ambiguous::Blob("abc".into()));
}

#[test]
fn a_struct_with_a_tag_is_no_unknown_field() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    struct Event {
        id: u8,
    }
    assert_preserved(&Event { id: 1 });
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Set { value: Value },
}

fn nested(levels: usize) -> Tagged {
    Tagged::Set { value: (1..levels).fold(json!(1), |inner, _| Value::from_iter([("a", inner)])) }
}

#[test]
fn a_snapshot_can_be_nested_deeper_than_a_command() {
    let test = || {
        assert_preserved(&nested(256));
        let refused = MessagePack.encode_request(&nested(257)).unwrap_err().to_string();
        assert_eq!(refused, "the value is nested more than 256 levels deep");
        assert!(MessagePack.decode_request::<Tagged>(&MessagePack.encode(&nested(257)).unwrap()).is_err());
        assert_eq!(restored(&snapshot_of(nested(400)).unwrap()), Ok(nested(400)));
        assert_eq!(snapshot_of(nested(401)), Err("the value is nested more than 400 levels deep".to_owned()));
    };
    // The default size for the threads of std and tokio.
    thread::Builder::new().stack_size(2 << 20).spawn(test).unwrap().join().unwrap();
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Pinned {
    Set { keys: BTreeMap<(u8, i8), f32>, large: u128, clear: Option<Option<u8>>, note: Option<String> },
}

#[test]
fn version_1_keeps_its_bytes() {
    let value = Pinned::Set { keys: [((1, -1), 0.5)].into(), large: 1 << 64, clear: Some(None), note: None };
    let encoded: &[u8] = b"\x81\xa3Set\x84\xa4keys\x81\x92\x01\xff\xca\x3f\0\0\0\
        \xa5large\xd8\x02\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\xa5clear\xd4\x01\x01\xa4note\xc0";
    let mark: &[u8] = b"\xc1msgpk\xc1\x01";
    assert_eq!(MessagePack.encode(&value).unwrap(), [encoded, mark].concat());
    assert_eq!(MessagePack.encode_request(&value).unwrap(), [encoded, b"\x91\xa4note", mark].concat());
    assert_eq!(snapshot_of(value.clone()), Ok([b"\xc1state\xc1\x01", encoded].concat()));
    assert_preserved(&value);

    let later = MessagePack.decode_request::<Pinned>(&[encoded, b"\xc1msgpk\xc1\x02"].concat()).unwrap_err();
    assert!(later.to_string().contains("unknown version"), "{later}");
    assert!(
        restored::<Pinned>(&[b"\xc1state\xc1\x02", encoded].concat())
            .unwrap_err()
            .contains("unknown version")
    );
}

#[test]
fn raw_json_keeps_its_text() {
    let text = r#"{"b": 1.50, "a": [null]}"#;
    let bytes = MessagePack.encode_request(&RawValue::from_string(text.to_owned()).unwrap()).unwrap();
    assert_eq!(MessagePack.decode_request::<Box<RawValue>>(&bytes).unwrap().get(), text);
}

/// The guide warns about this.
#[test]
fn a_value_that_fits_two_untagged_variants_becomes_the_first() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Booking {
        Credit { amount: u64 },
        Debit { amount: u64 },
    }
    let bytes = MessagePack.encode_request(&Booking::Debit { amount: 1 }).unwrap();
    assert_eq!(MessagePack.decode_request::<Booking>(&bytes).unwrap(), Booking::Credit { amount: 1 });
}
