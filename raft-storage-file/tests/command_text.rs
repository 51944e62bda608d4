//! How `raft-storage` shows commands.

use std::{collections::BTreeMap, process::Command};

use bytes::Bytes;
use raft_actor::{
    Encoding,
    entry::{Entry, Payload},
    storage::LogStorage,
    types::{LogId, LogIndex, Term},
};
use raft_storage_file::FileLog;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::support::{IDENTITY, append, block_on, options, vote};

const MARK: &[u8] = b"\xC1msgpk\xC1\x01";

#[derive(Serialize, Deserialize)]
enum Order {
    Divide { by: u64, note: Option<String> },
}

fn encoded(command: &(impl Serialize + DeserializeOwned)) -> Vec<u8> {
    Encoding::MessagePack.encode_request(command).unwrap().to_vec()
}

/// Returns what `dump`, `skip-command` and `dump --json` print for a log with this command.
fn shown(command: &[u8]) -> [String; 3] {
    let node = tempfile::tempdir().unwrap();
    let mut log = FileLog::open_with(node.path().join("raft"), IDENTITY, options()).unwrap();
    block_on(log.recover()).unwrap();
    let payload = Payload::Command(Bytes::copy_from_slice(command));
    let entry = Entry::new(LogId::new(Term(1), LogIndex(1)), payload);
    block_on(log.write(&[vote(1, 3), append(vec![entry])])).unwrap();
    drop(log);
    let after = |arguments: &[&str], prefix: &str| {
        let mut tool = Command::new(env!("CARGO_BIN_EXE_raft-storage"));
        let output = tool.args(arguments).arg(node.path()).output().unwrap();
        let text = String::from_utf8(output.stdout.clone()).unwrap();
        let (_, rest) = text.split_once(prefix).unwrap_or_else(|| panic!("{output:?}"));
        rest.lines().next().unwrap().to_owned()
    };
    [
        after(&["dump"], "1@1 command "),
        after(&["skip-command", "--index", "1"], " bytes: "),
        after(&["dump", "--json"], r#""payload":""#),
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn a_message_pack_command_is_text_behind_each_header() {
    let command = encoded(&Order::Divide { by: 0, note: None });
    let headers: [(&[u8], &str); 5] = [
        (&[], ""),
        (&[0], ""),
        (&[2, 0x85, 1, 9, 9], ""),
        (&[0, 7, 0], "for shard 7: "),
        (&[0, 0xC8, 1, 2, 5, 9, 9], "for shard 200: "),
    ];
    for (header, place) in headers {
        let entry = [header, &command].concat();
        let [dump, skip, json] = shown(&entry);
        assert_eq!(dump, format!(r#"{place}{{"Divide": {{"by": 0, "note": null}}}}"#));
        assert_eq!(skip, dump);
        assert!(json.starts_with(&hex(&entry)), "{json}");
    }
}

#[test]
fn the_text_is_escaped_and_bounded() {
    let map = BTreeMap::from([((1, true), Bytes::from_static(b"\x1b\xff"))]);
    let values = ("a\x1b[2J\n\u{9b}\u{202e}\"ü".to_owned(), -1, 0.5, u128::MAX, Some(None::<u8>), map);
    let expected = format!(
        r#"["a\u{{1b}}[2J\n\u{{9b}}\u{{202e}}\"ü", -1, 0.5, {}, Some(null), {{[1, true]: 0x1bff}}]"#,
        u128::MAX
    );
    assert_eq!(shown(&encoded(&values))[0], expected);
    assert_eq!(shown(&encoded(&"ü".repeat(5000)))[0], format!("\"{}...", "ü".repeat(2047)));
}

#[test]
fn other_bytes_stay_hexadecimal() {
    let too_deep = [&[0x91; 5000][..], &[1], MARK].concat();
    let inside_postcard = postcard::to_vec(&("key", encoded(&5))).unwrap();
    // This is both the command `(1, 0, 5)`, and the command `5` for shard 147.
    let ambiguous = [&[0, 0x93, 1, 0, 5], MARK].concat();
    let later_version = b"\x05\xC1msgpk\xC1\x02".to_vec();
    let truncated = [&[0xDD, 0xFF, 0xFF, 0xFF, 0xFF], MARK].concat();
    for entry in [vec![0, 5], too_deep, inside_postcard, ambiguous, later_version, truncated] {
        let [dump, skip, _] = shown(&entry);
        assert_eq!(dump, hex(&entry));
        assert!(dump.starts_with(skip.trim_end_matches("...")), "{skip}");
    }
}
