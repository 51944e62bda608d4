//! A service with many serde shapes. Its types describe `service.txt`, so they never change.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
};

use raft_service::{
    Position, Service, Settings, StateMachine,
    raft_net_http::settings::{DEFINITIONS, Sources},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Order {
    price: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<Option<String>>,
    coupon: Option<u32>,
    #[serde(flatten)]
    extra: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(crate) enum Command {
    Place { shelf: (u8, String), order: Order },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Orders {
    shelves: HashMap<(u8, String), Order>,
    count: u128,
}

impl StateMachine for Orders {
    type Command = Command;
    type Output = (u128, Option<Order>);

    fn apply(&mut self, _: Position, Command::Place { shelf, order }: Command) -> Self::Output {
        self.count += 1;
        (self.count, self.shelves.insert(shelf, order))
    }
}

/// The recorder writes these in one session, and takes a snapshot after the third.
pub(crate) fn commands() -> Vec<Command> {
    let prices = [0.1 + 0.2, f64::INFINITY, -1e-300, 7.0, 1.5];
    let notes = [None, Some(None), Some(Some("größer".to_owned()))];
    let command = |(number, price): (u8, f64)| {
        let extra = [("tags".to_owned(), json!([number, null, {"deep": [true]}]))].into();
        let order = Order { price, note: notes[usize::from(number % 3)].clone(), coupon: None, extra };
        Command::Place { shelf: (number % 2, "east".to_owned()), order }
    };
    (0..).zip(prices).map(command).collect()
}

pub(crate) async fn start(data: &Path) -> Service<Orders> {
    Service::builder(Orders::default()).settings(settings(data)).start().await.unwrap()
}

pub(crate) fn settings(data: &Path) -> Settings {
    settings_with(data, &[])
}

pub(crate) fn settings_with(data: &Path, more: &[(&str, &str)]) -> Settings {
    let data = data.display().to_string();
    let flags = [
        ("node_id", "1"),
        ("address", "127.0.0.1:26801"),
        ("members", "1=127.0.0.1:26801"),
        ("data", &data),
        ("join", "false"),
        ("trust_loopback", "true"),
        ("request_timeout_ms", "60000"),
    ];
    let flags =
        flags.iter().chain(more).map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let mut values = Sources { flags, ..Sources::default() }.read(DEFINITIONS).unwrap();
    let settings = Settings::read(&mut values);
    values.finish().unwrap();
    settings
}
