//! The store's own rows, with the fields that the fixture `ninth-rows` lacks.

use raft_actor::Encoding;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Cursor,
    capacities::Capacities,
    table::catalog::{IndexHead, Rebuild},
};

fn decoded<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> T {
    let value: T = Encoding::decode_row_value(bytes).unwrap();
    assert_eq!(Encoding::encode_row_value(&value).unwrap(), bytes);
    value
}

#[test]
fn the_writer_and_a_rebuild_keep_their_bytes() {
    assert_eq!(decoded::<Capacities>(b"\x83\xacis_inherited\xc2\xa6queues\x80\xa6writer\x07").writer, 7);
    let head = b"\x86\xa5table\xa1t\xa9is_unique\xc3\xa5below\xc0\xa4rows\x00\xaaduplicates\x00\xa7rebuild";
    for (name, rebuild) in [(&b"\xa8Emptying"[..], Rebuild::Emptying), (b"\xa7Emptied", Rebuild::Emptied)] {
        assert!(decoded::<IndexHead>(&[head, name].concat()).rebuild == Some(rebuild));
    }
}

#[test]
fn a_cursor_keeps_its_text() {
    assert_eq!(Cursor::new(b"notes", true, vec![1]).to_string(), "AUk-v3w22");
}
