//! Random values of many serde shapes, and a state machine that stores them.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    time::Duration,
};

use bytes::Bytes;
use proptest::{collection, prelude::*, strategy::ValueTree, test_runner::TestRunner};
use raft_actor::{Position, Queries, Sharded, StateMachine};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Compares the bits, so that NaN and the sign of zero count.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Float(f64);

impl PartialEq for Float {
    fn eq(&self, other: &Float) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Shape {
    Unit,
    Numbers(u128, i128, i64, u8, Float, f32),
    Text(char, String, Bytes),
    Options(Option<Option<Option<bool>>>, Option<()>, Option<Value>),
    TupleKeys(BTreeMap<(String, i8), bool>),
    Hashed(HashMap<String, u16>, HashSet<u32>),
    Std(Duration, IpAddr, Result<(), String>),
    List(Vec<Shape>),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
    Flat(Flat),
    Skipping {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
        #[serde(default = "yes")]
        enabled: bool,
    },
}

fn yes() -> bool {
    true
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Internal {
    Empty,
    Host { ip: IpAddr, ports: BTreeMap<u16, Float>, clear: Option<Option<String>>, extra: Option<Value> },
    Wrapped(Page),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "t", content = "c")]
pub enum Adjacent {
    Empty,
    Pair(i32, Option<String>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Untagged {
    Number(i64),
    Text(String),
    Page(Page),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Page {
    limit: u32,
    after: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Flat {
    #[serde(flatten)]
    page: Page,
    #[serde(flatten)]
    rest: HashMap<String, Value>,
}

fn text() -> impl Strategy<Value = String> + Clone {
    prop_oneof![Just(String::new()), "\\PC{0,4}", "[a-z]{30,40}"]
}

fn float() -> impl Strategy<Value = Float> {
    prop::num::f64::ANY.prop_map(Float)
}

fn json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        text().prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            collection::vec((text(), inner), 0..3).prop_map(Value::from_iter),
        ]
    })
}

fn page() -> impl Strategy<Value = Page> {
    (0..3u32, prop::option::of(text())).prop_map(|(limit, after)| Page { limit, after })
}

fn with_attributes() -> impl Strategy<Value = Shape> {
    let ports = collection::btree_map(any::<u16>(), float(), 0..3);
    let host = (any::<IpAddr>(), ports, any::<Option<Option<String>>>(), prop::option::of(json()));
    let rest = collection::hash_map("x[a-z]{1,2}", json(), 0..4);
    prop_oneof![
        Just(Shape::Internal(Internal::Empty)),
        host.prop_map(|(ip, ports, clear, extra)| {
            Shape::Internal(Internal::Host { ip, ports, clear, extra })
        }),
        page().prop_map(|page| Shape::Internal(Internal::Wrapped(page))),
        Just(Shape::Adjacent(Adjacent::Empty)),
        (any::<i32>(), prop::option::of(text())).prop_map(|(a, b)| Shape::Adjacent(Adjacent::Pair(a, b))),
        any::<i64>().prop_map(|number| Shape::Untagged(Untagged::Number(number))),
        text().prop_map(|text| Shape::Untagged(Untagged::Text(text))),
        page().prop_map(|page| Shape::Untagged(Untagged::Page(page))),
        (page(), rest).prop_map(|(page, rest)| Shape::Flat(Flat { page, rest })),
        (prop::option::of(text()), collection::vec(any::<u8>(), 0..2), any::<bool>())
            .prop_map(|(note, tags, enabled)| Shape::Skipping { note, tags, enabled }),
    ]
}

fn shape() -> impl Strategy<Value = Shape> {
    let numbers = (any::<(u128, i128, i64, u8)>(), 0..128u32, float(), any::<f32>());
    let bytes = collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    let map = collection::hash_map(text(), any::<u16>(), 0..20);
    let plain = prop_oneof![
        Just(Shape::Unit),
        numbers.prop_map(|((a, b, c, d), shift, e, f)| {
            Shape::Numbers(a >> shift, b >> shift, c >> (shift / 2), d, e, f)
        }),
        (any::<char>(), text(), bytes).prop_map(|(a, b, c)| Shape::Text(a, b, c)),
        (any::<Option<Option<Option<bool>>>>(), any::<Option<()>>(), prop::option::of(json()))
            .prop_map(|(a, b, c)| Shape::Options(a, b, c)),
        collection::btree_map((text(), any::<i8>()), any::<bool>(), 0..3).prop_map(Shape::TupleKeys),
        (map, collection::hash_set(any::<u32>(), 0..20)).prop_map(|(map, set)| Shape::Hashed(map, set)),
        any::<(Duration, IpAddr, Result<(), String>)>().prop_map(|(a, b, c)| Shape::Std(a, b, c)),
    ];
    let leaf = prop_oneof![plain, with_attributes()];
    leaf.prop_recursive(2, 4, 2, |inner| collection::vec(inner, 0..4).prop_map(Shape::List))
}

/// Returns the same values in every run.
pub fn shapes(count: usize) -> Vec<Shape> {
    let (mut runner, strategy) = (TestRunner::deterministic(), shape());
    (0..count).map(|_| strategy.new_tree(&mut runner).unwrap().current()).collect()
}

/// Stores values by their number. The output of a command is its value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Shelf(pub BTreeMap<usize, Shape>);

impl StateMachine for Shelf {
    type Command = (usize, Shape);
    type Output = Shape;

    fn apply(&mut self, _: Position, (number, shape): (usize, Shape)) -> Shape {
        assert!(self.0.insert(number, shape.clone()).is_none(), "value {number} is applied twice");
        shape
    }
}

/// The answer contains the stored value, and the one from the query.
impl Queries for Shelf {
    type Query = (usize, Shape);
    type Answer = (Option<Shape>, Shape);

    fn answer(&self, (number, shape): (usize, Shape)) -> (Option<Shape>, Shape) {
        (self.0.get(&number).cloned(), shape)
    }
}

impl Sharded for Shelf {
    fn command_key((number, _): &(usize, Shape)) -> Option<impl AsRef<[u8]>> {
        Some(number.to_le_bytes())
    }

    fn query_key((number, _): &(usize, Shape)) -> Option<impl AsRef<[u8]>> {
        Some(number.to_le_bytes())
    }
}
