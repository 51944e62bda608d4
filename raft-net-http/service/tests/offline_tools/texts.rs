//! The text of an export, as people save and edit it. The files are fixtures of each format.

use raft_service::{Conversion, raft_actor::sessions::SessionOutput, store};

use super::{house::*, *};

const MEMORY: &str = include_str!("memory-1.jsonl");
const STORE: &str = include_str!("store-1.jsonl");
const MEMORY_2: &str = include_str!("memory-2.jsonl");
const STORE_2: &str = include_str!("store-2.jsonl");

fn again<P: Program>(program: fn() -> P, text: impl AsRef<[u8]>) -> Result<String, String> {
    let folder = Folder::new();
    program().run(&["export", &folder.import(program(), text, "backup")?])
}

async fn starts<S: 'static, M: Auction>(builder: fn() -> ServiceBuilder<S, M>, text: &str, key: &str) {
    let (folder, received) = (Folder::new(), Received::default());
    folder.import(builder(), text, "backup").unwrap();
    let raft = folder.restore(builder(), "backup").await;
    assert_eq!(write_as(&raft, 1, bid("vase", "b", 300)).await, SessionOutput::Output(Some("a".to_owned())));
    assert_eq!(
        raft.write(Command::Split { lot: "vase".to_owned(), parts: 3 }).await.unwrap().unwrap(),
        "100"
    );
    deliver(&raft, &received);
    let first = crate::support::eventually(|| received.lock().unwrap().first().cloned());
    assert_eq!(first, (key.to_owned(), Effect::Outbid { user: "a".to_owned() }));
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_of_format_1_starts_a_cluster() {
    starts(house::<Price>, MEMORY, "9").await;
    starts(store::builder::<Disk>, STORE, "9").await;
}

fn variants(text: &str) -> Vec<Vec<u8>> {
    let utf16 = |to: fn(u16) -> [u8; 2]| format!("\u{feff}{text}").encode_utf16().flat_map(to).collect();
    let pretty = values(text).iter().map(|line| format!("{line:#}\n")).collect::<String>();
    let reversed = text.lines().rev().collect::<Vec<_>>().join("\n");
    let texts = [
        format!("\u{feff}{text}"),
        text.replace('\n', "\r\n\r\n"),
        text.replace('\n', "\r"),
        pretty,
        reversed,
    ];
    texts
        .into_iter()
        .map(String::into_bytes)
        .chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)])
        .collect()
}

/// Turns the export of a store into format 5.
fn with_columns(export: &str) -> String {
    let columns = include_str!("store-5.jsonl").split_inclusive('\n').filter(|it| it.contains("columns"));
    let (head, rest) = export.split_once('\n').unwrap();
    let head = head.replace(r#""format":3"#, r#""format":5"#).replace(r#""format":4"#, r#""format":5"#);
    format!("{head}\n{}{rest}", String::from_iter(columns))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_of_format_4_keeps_the_origin() {
    let with_origin = |text: &str| {
        text.replacen(r#""format":2"#, r#""format":4"#, 1).replacen(
            "}}",
            r#","origin":"00ab456789abcdef"}}"#,
            1,
        )
    };
    let [memory, stored] = [MEMORY_2, STORE_2].map(with_origin);
    assert_eq!(again(house::<Price>, &memory).unwrap(), memory);
    assert_eq!(again(store::builder::<Disk>, &stored).unwrap(), with_columns(&stored));
    starts(house::<Price>, &memory, "9-00ab456789abcdef").await;
    starts(store::builder::<Disk>, &stored, "9-00ab456789abcdef").await;
}

#[test]
fn an_import_reads_a_file_however_it_was_saved() {
    // Without floats, format 3 differs only in its number.
    let [memory, stored] = [MEMORY_2, STORE_2].map(|it| it.replacen(r#""format":2"#, r#""format":3"#, 1));
    [variants(MEMORY), variants(MEMORY_2)]
        .concat()
        .iter()
        .for_each(|text| assert_eq!(again(house::<Price>, text).unwrap(), memory));
    [variants(STORE), variants(STORE_2)]
        .concat()
        .iter()
        .for_each(|text| assert_eq!(again(store::builder::<Disk>, text).unwrap(), with_columns(&stored)));
}

#[test]
fn lines_can_be_added_and_removed() {
    let folder = Folder::new();
    let kept = MEMORY.lines().filter(|line| !line.contains("clock") && !line.contains("session"));
    let added = r#"{"field":"lots","key":"lamp","value":{"price":5}}"#;
    let backup =
        folder.import(house::<Price>(), Vec::from_iter(kept.chain([added])).join("\n"), "backup").unwrap();
    let lots = Conversion::from_memory(backup, House::<Price>::default()).unwrap().0.lots;
    assert_eq!(Vec::from_iter(lots.keys()), ["lamp", "vase"]);
}

#[test]
fn an_error_names_the_line_and_the_field() {
    let edits: [(&str, &str, &[&str]); 20] = [
        (r#""bidder":"b""#, r#""bidder":7"#, &["line 4", "expected a string", "`lots.vase.bidder`"]),
        (r#""bidder":"b""#, r#""biddr":"b""#, &["line 4", "the field \"biddr\""]),
        (r#""bidder":null"#, r#""biddr":null"#, &["line 3", "the field \"biddr\""]),
        (r#""price":0,"#, "", &["line 3", "missing field `price`"]),
        (r#""key":"clock""#, r#""key":"vase""#, &["line 4", "the key \"vase\", from line 3"]),
        (r#""key":"clock""#, r#""index":0"#, &["line 3", "`key` is missing"]),
        (r#""key":"clock""#, r#""key":"clock","note":1"#, &["line 3", "`note` is unknown"]),
        (r#""field":"lots","key":"clock""#, r#""field":"lot","key":"clock""#, &["line 3", "`lot` is not"]),
        (r#""delivered":5"#, r#""delivered":-5"#, &["line 2", "`effects.delivered`"]),
        (
            r#""key":"clock""#,
            "\"key\":\u{201c}clock\u{201d}",
            &["line 3 is not valid JSON", "at line 3 column"],
        ),
        (r#""output":"a""#, r#""output":1"#, &["line 9", "in `output`"]),
        (r#"{"session":8,"#, r#"{"session":7,"#, &["line 9", "`session` 7 is missing"]),
        (r#"{"$int":"#, r#"{"$bytes":1,"x":"#, &["line 8", "in `session`", "`client`"]),
        (r#"{"session":8,"sequence":1,"output":"a"}"#, "", &["line 8", "applied twice"]),
        (r#"[5,"Erased"]"#, r#"[9,"Erased"]"#, &["line 7", "the event 9 needs a higher number"]),
        (r#""dropped":0"#, r#""dropped":9"#, &["the event 9 needs a higher number"]),
        (r#"{"end":true}"#, "", &["may be incomplete"]),
        (r#""format":1"#, r#""format":6,"more":1"#, &["line 1", "format 6"]),
        (r#""version":2"#, r#""version":3"#, &["line 1", "needs version 3"]),
        (r#""index":10"#, r#""index":0"#, &["line 1", "at least 1"]),
    ];
    for (from, to, parts) in edits {
        assert!(MEMORY.contains(from), "{from}");
        assert_refused(again(house::<Price>, MEMORY.replacen(from, to, 1)), parts);
    }
    let edits: [(&str, &str, &[&str]); 6] = [
        (r#""dropped":0"#, r#""dropped":9"#, &["\"changes\" needs a higher key"]),
        (r#""bidder":"b""#, r#""bidder":7"#, &["line 8", "in `value`", "`bidder`"]),
        (r#""key":"clock""#, r#""key":7"#, &["line 7", "in `key`", "a string"]),
        (r#""key":"clock""#, r#""key":"vase""#, &["line 8", "the same `table` and `key`"]),
        (r#""table":"lots""#, r#""table":"lot""#, &["line 7", "`lot` is not in"]),
        (r#"{"queue":"effects","dropped":0,"delivered":5}"#, "", &["\"effects\" is missing"]),
    ];
    for (from, to, parts) in edits {
        assert_refused(again(store::builder::<Disk>, STORE.replacen(from, to, 1)), parts);
    }
    assert_refused(again(house::<Price>, STORE), &["line 1", "has a store"]);
    assert_refused(again(house::<Price>, ""), &["`export` is missing"]);
    assert_refused(again(house::<Price>, MEMORY.repeat(2)), &["line 11", "second export"]);
    assert_refused(again(house::<Price>, format!("[{}]", MEMORY.trim().replace('\n', ","))), &["jq -c"]);
}
