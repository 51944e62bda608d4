//! `raftctl table` and its routes, with real services.

mod bulk;
mod metering;
mod page;
mod sql;
mod stock;
mod values;

use std::{fs, path::Path, sync::atomic::Ordering::SeqCst};

use raft_harness::any_program::raftctl;
use raft_service::{
    ShardedService,
    raft_actor_client::{CallerRole, tokens},
    store,
};
use serde_json::{Value, json};

use self::metering::{FILL_WAITS, Meter, Site};
use crate::support::{Counters, Framework, Single, connect, eventually, exchange};

const FIRST_EVENT: &str = concat!(
    r#"{"table":"events","key":["acme",-1],"#,
    r#""value":{"subject":"x","units":18446744073709551615,"share":0.1,"place":{"city":"Bonn"},"extra":2.0}}"#
);

fn parsed(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn keys(lines: &str) -> Value {
    parsed(lines).iter().map(|line| line["key"].clone()).collect()
}

fn with_events() -> Site {
    let site = Site::start(|_| {});
    for (tenant, id, subject) in [("acme", 7, "y"), ("acme", 8, "x"), ("acme2", 1, "x"), ("42", 1, "x")] {
        site.write(json!({ "Record": [tenant, id, subject] }));
    }
    site.feed("put", FIRST_EVENT).unwrap();
    site
}

#[test]
fn an_operator_lists_the_tables_and_reads_rows_by_key_prefix_and_index() {
    let site: Site = with_events();
    let tables: Vec<Value> = parsed(&site.table("").unwrap());
    let index = json!({
        "name": "by_subject", "kind": "index", "table": "events", "key": ["text", "text", "text", "i64"],
        "is_correctable": false, "state": "ready",
    });
    assert_eq!((tables.len(), &tables[0]["is_correctable"], &tables[1]), (7, &json!(true), &index));
    for (arguments, expected) in [
        ("events acme", json!([["acme", -1], ["acme", 7], ["acme", 8]])),
        ("events acme -1", json!([["acme", -1]])),
        ("events 42", json!([["42", 1]])),
        ("events acm", json!([])),
        ("events --limit 2", json!([["42", 1], ["acme", -1]])),
        ("by_subject acme x", json!([["acme", -1], ["acme", 8]])),
        ("files AQI=", json!([{ "$bytes": "AQI=" }])),
        ("ids", json!([[]])),
    ] {
        assert_eq!(keys(&site.table(&format!("get {arguments}")).unwrap()), expected, "{arguments}");
    }
    assert_eq!(parsed(&site.table("get news").unwrap()).len(), 4, "the head of a queue is no row");

    let backup: String = site.path("backup");
    site.raftctl(&["backup", "save", &backup]).unwrap();
    let export: String = offline(&["export", &backup]);
    let exported = export.lines().filter(|line| line.starts_with(r#"{"table":"events""#));
    assert_eq!(Vec::from_iter(exported), Vec::from_iter(site.table("get events").unwrap().lines()));
}

fn offline(arguments: &[&str]) -> String {
    let mut out: Vec<u8> = Vec::new();
    store::builder::<Meter<1>>().run_offline(arguments, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
fn pages_are_bounded_and_raftctl_follows_them() {
    let site = Site::start(|_| {});
    site.write(json!({ "Register": [0, 2500, 0] }));
    assert_eq!(keys(&site.table("get users").unwrap()), Value::from_iter(0..2500));
    assert_eq!(keys(&site.table("get users --limit 1001").unwrap()), Value::from_iter(0..1001));
    let page = |body: Value| {
        exchange(connect(&site.address(1)), "POST /raft/v1/tables/rows", &[], &body.to_string())
    };
    let first: Value = page(json!({ "table": "users" })).json();
    assert_eq!(first["lines"].as_array().unwrap().len(), 1000);
    assert_eq!(page(json!({ "table": "users", "prefix": ["5"], "after": first["next"] })).status, 400);

    for id in 0..5 {
        site.write(json!({ "Record": ["acme", id, "x".repeat(300_000)] }));
    }
    assert_eq!(page(json!({ "table": "events" })).json()["lines"].as_array().unwrap().len(), 4);
    site.write(json!({ "Record": ["large", 1, "x".repeat(1_100_000)] }));
    site.table("set events large 1 --field units=1").unwrap();
    for (body, cause) in [
        (json!({ "table": "users", "limit": 1001 }), "`limit` must be from 1 to 1000"),
        (json!({ "table": "users", "limit": 0 }), "`limit` must be from 1 to 1000"),
        (json!({ "table": "users", "after": "?" }), "the cursor is malformed"),
        (json!({ "table": "users", "after": "null" }), "the cursor is malformed"),
        (json!({ "table": "users", "where": 1 }), "unknown field `where`"),
        (Value::Null, "the request needs a body"),
    ] {
        let response = page(body);
        assert!(response.status == 400 && response.body.contains(cause), "{response:?}");
    }
}

#[test]
fn one_command_corrects_a_field_and_keeps_the_others() {
    let site: Site = with_events();
    let row = || parsed(&site.table("get events acme -1").unwrap()).remove(0);
    let mut expected: Value = row();
    for (assignment, field, value) in [
        ("subject=z", "subject", json!("z")),
        ("subject=123", "subject", json!("123")),
        ("subject=null", "subject", json!("null")),
        ("subject=\"a\"", "subject", json!("a")),
        ("subject=a=\u{1b}[2J", "subject", json!("a=\u{1b}[2J")),
        ("place.city=Ulm", "place", json!({ "city": "Ulm" })),
        ("note=7", "note", json!("7")),
    ] {
        let printed: String = site.table(&format!("set events acme -1 --field {assignment}")).unwrap();
        expected["value"][field] = value;
        assert_eq!((&row(), &parsed(&printed)[0]["correction"]["value"]), (&expected, &expected["value"]));
        assert!(!printed.contains('\u{1b}'), "{printed}");
    }
    site.table("set events acme -1 --field note=null --field subject=y").unwrap();
    assert_eq!(row()["value"].get("note"), None);
    assert_eq!(keys(&site.table("get by_subject acme y").unwrap()), json!([["acme", -1], ["acme", 7]]));
    assert_eq!(keys(&site.table("get by_subject acme x").unwrap()), json!([["acme", 8]]));
    site.table("set files AQI= --value 9").unwrap();
    assert_eq!(parsed(&site.table("get files").unwrap())[0]["value"], 9);
}

#[test]
fn a_correction_fails_if_the_row_has_changed_since_it_was_read() {
    let site: Site = with_events();
    let read: String = site.table("get events acme 7").unwrap();
    let mut edit: Value = parsed(&read).remove(0);
    edit["old"] = edit["value"].clone();
    edit["value"]["units"] = json!(5);
    site.write(json!({ "Record": ["acme", 7, "newer"] }));
    assert!(
        site.feed("put", &edit.to_string()).unwrap_err().contains("the row has changed since it was read")
    );
    assert!(site.feed("put", &read).unwrap_err().contains("the row exists"));
    site.write(json!({ "Record": ["acme", 7, "y"] }));
    site.feed("put", &format!("{edit:#}")).unwrap();
    assert_eq!(parsed(&site.table("get events acme 7").unwrap())[0]["value"], edit["value"]);

    site.table("delete events acme 7").unwrap();
    assert_eq!(site.table("get by_subject acme y").unwrap(), "");
    let error: String = site.feed("put", &format!("{read}\n{read}")).unwrap_err();
    assert!(error.starts_with("1: line 3: another line changes this row first"), "{error}");
    site.feed("put", &read).unwrap();
    assert_eq!(site.table("get by_subject acme y").unwrap(), read);
}

#[test]
fn bad_input_names_its_cause_and_changes_no_row() {
    let site: Site = with_events();
    let rows = || ["events", "totals", "ids"].map(|name| site.table(&format!("get {name}")).unwrap());
    let before = rows();
    for (arguments, cause) in [
        ("get nothing", "no table or index is named \"nothing\""),
        ("get events acme seven", "part 2 of the key must be i64, but is \"seven\""),
        ("get users -1", "part 1 of the key must be u32"),
        ("get users 4294967296", "part 1 of the key must be u32"),
        ("get files !", "part 1 of the key must be base64"),
        ("get events acme 7 8", "the number of parts in the key is 2 (text, i64), not 3"),
        ("duplicates by_subject", "`by_subject` is no unique index"),
        ("delete events acme", "the number of parts in the key is 2 (text, i64), not 1"),
        ("delete events acme 9", "`events` has no row with this key"),
        ("delete totals acme", "`totals` is not correctable; the program must declare it"),
        ("delete by_subject acme x acme 8", "an index follows its table, `events`"),
        ("set ids --value 1", "a sequence can only rise"),
        ("delete news 1", "only commands can change the events of this feed"),
        ("set events acme 7 --field subject=a --field units=12abc", "in `units`: "),
        ("set events acme 7 --field units=-1", "in `units`: "),
        ("set events acme 7 --field place.town=Ulm", "town"),
        ("set events acme 7 --field units.low=1", "in `units.low`: the row has no object at that place"),
        ("set events acme 7 --field subject", "it must be NAME=VALUE"),
    ] {
        let error: String = site.table(arguments).unwrap_err();
        assert!(error.contains(cause) && error.starts_with(['1', '2']), "{arguments}: {error}");
    }
    let user = |value: &str| format!(r#"{{"table":"users","key":1,"value":{value}}}"#);
    for (command, input, cause) in [
        ("put", String::new(), "the input is empty"),
        ("put", user("\"a\"") + "{", "line 1 is not valid JSON"),
        ("put", "[]".to_owned(), "this is not an object"),
        ("put", user("1"), "in `value`: "),
        ("put", user("\"a\",\"new\":1"), "the field `new` is unknown"),
        ("put", user(&("[".repeat(5000) + &"]".repeat(5000))), "nested more than 1500 levels"),
        ("put", r#"{"table":"users","key":1}"#.to_owned(), "the line needs `value`, `old` or both"),
        ("put", r#"{"table":"users","key":"1","value":"a"}"#.to_owned(), "in `key`: expected u32"),
        ("put", r#"{"table":"totals","key":"new","value":1}"#.to_owned(), "`totals` is not correctable"),
        ("undo", user("\"a\""), "the field `correction` is missing"),
    ] {
        let error: String = site.feed(command, &input).unwrap_err();
        assert!(error.contains(cause) && error.starts_with("1: "), "{input:.80}: {error}");
    }
    assert_eq!((rows(), site.table("get users").unwrap()), (before, String::new()));
}

#[test]
fn corrections_survive_a_restart_and_replay_shows_and_undoes_them() {
    let mut site: Site = with_events();
    let before: String = site.table("get events").unwrap();
    let changes = ["set events acme 7 --field subject=z", "delete events acme 7", "delete events acme -1"];
    let printed: String = changes.map(|it| site.table(it).unwrap()).concat();
    let put: String = json!({ "put": FIRST_EVENT.replace("-1", "8") }).to_string();
    assert_eq!(exchange(connect(&site.address(1)), "POST /raft/v1/tables/correct", &[], &put).status, 409);
    let after: String = site.table("get events").unwrap();
    (1..=3).for_each(|id| site.cluster.kill(id));
    let replay: String = offline(&["replay", &site.data]);
    (1..=3).for_each(|id| site.cluster.restart(id));
    assert_eq!(site.table("get events").unwrap(), after);

    let lines = Vec::from_iter(replay.lines().filter(|line| line.contains(r#""correction":"#)));
    let (done, refused): (String, &str) = (lines[1..4].join("\n"), lines[4]);
    let without_floats = |lines: &str| {
        Vec::from_iter(
            parsed(lines).iter().map(|it| ["index", "correction", "output"].map(|name| it[name].clone())),
        )
    };
    assert_eq!(without_floats(&done), without_floats(&printed));
    assert_eq!(parsed(refused)[0]["refused"], "the row has changed since it was read");
    assert!(site.feed("undo", refused).unwrap_err().contains("this correction has changed nothing"));
    site.feed("undo", &done).unwrap();
    assert_eq!(site.table("get events").unwrap(), before);
    assert_eq!(site.feed("undo", &done).unwrap(), "");
    site.raftctl(&["compare"]).unwrap();
}

#[test]
fn an_upgrade_refuses_the_corrections_of_the_new_build_and_the_status_follows_its_new_unique_index() {
    let mut site = Site::start(|_| {});
    // Three users share the first email, so the first page of duplicates ends inside a pair.
    site.write(json!({ "Register": [0, 1100, 0] }));
    site.write(json!({ "Register": [1100, 1001, 1100] }));
    site.write(json!({ "Register": [5000, 1, 5000] }));
    site.write(json!({ "Record": ["acme", 1, "x"] }));
    site.upgrade(3);
    let error = raftctl(&site.address(3), &["table", "delete", "users", "1"]).unwrap_err();
    assert!(error.to_string().contains("version 2"), "{error}");
    site.table("set events acme 1 --field subject=y").unwrap();
    let error = raftctl(&site.address(3), &["table", "get", "by_email"]).unwrap_err();
    assert!(error.to_string().contains("the index `by_email` is not filled yet"), "{error}");
    site.upgrade(2);
    site.upgrade(1);
    let status = |text: &str| eventually(|| site.raftctl(&["status"]).ok().filter(|it| it.contains(text)));
    let filling: String = status("The index `by_email` is filling, and has read ");
    FILL_WAITS.store(false, SeqCst);
    assert!(!filling.contains("`totals`"), "a drop waits for its version: {filling}");

    let blocked: String =
        status("The unique index `by_email` is not ready, because it has duplicates: 1002.");
    assert!(!blocked.contains("example.org"), "{blocked}");
    let duplicates: Value = keys(&site.table("duplicates by_email").unwrap());
    let expected = [0, 1100, 5000].into_iter().chain((1..=1000).flat_map(|id| [id, id + 1100]));
    assert_eq!(duplicates, Value::from_iter(expected));
    let error: String = site.table("set users 1 --value 0002@example.org").unwrap_err();
    assert!(error.contains("another row has the same key in a unique index: `by_email`"), "{error}");
    site.table("delete users 5000").unwrap();
    status("because it has duplicates: 1001.");
    site.write(json!({ "Register": [1100, 1001, 0] }));
    eventually(|| {
        site.raftctl(&["status"]).ok().filter(|it| !it.contains("by_email") && !it.contains("totals"))
    });
    assert_eq!(site.table("duplicates by_email").unwrap(), "");
    assert!(site.table("get totals").unwrap_err().contains("`totals` was dropped"));
}

#[test]
fn only_an_operator_sees_or_changes_rows_and_the_entry_names_the_credential() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let nodes = "--node 1=127.0.0.1 --node 2=127.0.0.1 --node 3=127.0.0.1".split(' ');
    let new = ["raftctl", "certs", "new", "--cluster", "1"].into_iter().chain(nodes);
    raftctl::commands::run(new.map(Into::into).chain([path("certs").into()]), &mut Vec::new()).unwrap();
    let (token, line) = tokens::create(CallerRole::Operator).unwrap();
    fs::write(path("token"), token).and_then(|()| fs::write(path("tokens"), &line)).unwrap();
    let folder = directory.path().to_owned();
    let site = Site::start(move |settings| metering::secure(settings, &folder));
    let run = |role: &str, arguments: &str| {
        let certificates: [&str; 3] = ["--json", "--certs", &path(&format!("certs/{role}"))];
        raftctl(&site.address(1), &Vec::from_iter(certificates.into_iter().chain(arguments.split(' '))))
    };
    run("client", r#"write {"Register":[0,2,0]}"#).unwrap();
    for role in ["viewer", "client"] {
        assert!(run(role, "table").unwrap().contains("by_subject"));
        for arguments in ["table get users", "table delete users 0", "sql select(1)"] {
            let error: String = run(role, arguments).unwrap_err().to_string();
            assert!(error.contains("this request needs the role operator"), "{role}: {error}");
        }
    }
    let caller = |printed: String| parsed(&printed)[0]["correction"]["caller"].clone();
    let with_token = run("viewer", &format!("--token-file {} table delete users 0", path("token")));
    assert_eq!(caller(with_token.unwrap()), format!("token {}", &line["operator ".len()..][..16]));
    let fingerprint: String = metering::fingerprint(Path::new(&path("certs/operator")));
    assert_eq!(
        caller(run("operator", "table delete users 1").unwrap()),
        format!("certificate {fingerprint}")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_or_sharded_service_says_that_it_has_no_tables() {
    let (plain, directory) = (Single::serving(Framework::Axum, &[]).await, tempfile::tempdir().unwrap());
    let settings = crate::support::settings(directory.path(), &[]);
    let address: String = settings.address.clone();
    let builder = ShardedService::<Counters>::builder().initial_groups(1).shards(2);
    let sharded = builder.settings(settings).start().await.unwrap();
    tokio::spawn(sharded.clone().serve(|_| {}));
    for address in [&plain.address, &address] {
        drop(connect(address));
        for arguments in [&["table"][..], &["table", "get", "a"], &["table", "delete", "a", "1"]] {
            let error: String = raftctl(address, arguments).unwrap_err().to_string();
            assert!(error.contains("refused: this service has no tables"), "{error}");
        }
    }
    sharded.groups().shutdown().await;
}
