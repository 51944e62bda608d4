//! `raftctl sql`, on a running store and on an export.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, thread};

use serde_json::{Value, json};

use super::{
    metering::Site,
    stock::{offline, plain_shapes, random_items},
};

#[test]
fn a_statement_sees_the_same_columns_in_the_store_and_in_its_export() {
    let site = Site::stock();
    site.run(json!({ "Add": 3 }));
    site.run(json!({ "Rename": [2, "zwei"] }));
    site.feed("put", r#"{"table":"my maps","key":1,"value":{"a":1}}"#).unwrap();
    let export: String = site.export("export");
    for (statement, expected) in [
        (
            "select shop, id, id_2, name from Items where code = 2",
            json!([{ "shop": 1, "id": 2, "id_2": 0, "name": "zwei" }]),
        ),
        ("select name from items join mails on mails.value = id", json!([{ "name": "zwei" }])),
        ("select count(*) n from items natural join (select key id from checks)", json!([{ "n": 1 }])),
        ("select median(code) m, sum(sizes ->> 0) s from items", json!([{ "m": 2.0, "s": 9 }])),
        (
            "select a.id, b.id from items a, items b where a.id = 1 and b.id = 3",
            json!([{ "id": 1, "id_2": 3 }]),
        ),
        ("select * from \"my maps\"", json!([{ "key": 1, "value": r#"{"a":1}"# }])),
        ("select floor(2.5) a, ceil(7) b, median(null) c", json!([{ "a": 2.0, "b": 7, "c": null }])),
        ("select value from ids; -- the last id", json!([{ "value": 3 }])),
        ("select count(value) n from files", json!([{ "n": 0 }])),
        ("select count(*) n from sqlite_schema", json!([{ "n": 7 }])),
        (
            "select 9007199254740993 a, x'01' b",
            json!([{ "a": { "$int": "9007199254740993" }, "b": { "$bytes": "AQ==" } }]),
        ),
    ] {
        assert_eq!(json!(site.sql(&[statement]).unwrap()), expected, "{statement}");
        assert_eq!(json!(site.sql(&[statement, "--from", &export]).unwrap()), expected, "{statement}");
    }
    let line: Value = site.sql(&["select _row from items where id = 3"]).unwrap().remove(0);
    assert_eq!(line["_row"], site.table("get items 1 3").unwrap().trim_end());

    let old: String =
        fs::read_to_string(&export).unwrap().lines().filter(|it| !it.contains("\"columns\"")).collect();
    fs::write(site.path("old"), old).unwrap();
    let rows = site.sql(&["select key1, name from items where code = 1", "--from", &site.path("old")]);
    assert_eq!(rows.unwrap(), [json!({ "key1": 1, "name": "n1" })], "an export of 0.2.0 names no columns");
}

#[test]
fn a_mistake_gets_an_error_and_no_statement_writes() {
    let site = Site::stock();
    assert!(site.sql(&["select name, title from items"]).unwrap().is_empty());
    site.run(json!({ "Add": 1 }));
    let (export, file) = (site.export("export"), site.path("attached"));
    for (statement, cause) in [
        ("select \"nmae\" from items", "the columns are:\nitems: shop, id, id_2, name,"),
        ("select title from items", "no such column: title"),
        ("select * from by_code", "no such table: by_code"),
        ("select 1; select 2", "pass only one statement"),
        (" ", "the statement is empty"),
        ("select median(name) from items", "Text"),
        ("select ?", "parameter"),
        ("delete from items returning id", "must be a query"),
        ("pragma query_only = off", "must be a query"),
        (&format!("attach '{file}' as other"), "must be a query"),
        (&format!("vacuum into '{file}'"), "must be a query"),
        ("select load_extension('x')", "not authorized"),
    ] {
        let error: String = site.sql(&[statement]).unwrap_err();
        assert!(error.starts_with("1: ") && error.contains(cause), "{statement}: {error}");
    }
    assert!(!Path::new(&file).exists());

    let text: String = fs::read_to_string(&export).unwrap();
    let from = |bytes: &[u8]| {
        fs::write(site.path("edited"), bytes).unwrap();
        site.sql(&["select name from items", "--from", &site.path("edited")])
    };
    assert!(from(text.replace("{\"end\":true}", "").as_bytes()).unwrap_err().contains("may be incomplete"));
    let latin: Vec<u8> =
        text.replace("\"n1\"", "\"~\"").bytes().map(|it| if it == b'~' { 0xf6 } else { it }).collect();
    assert!(from(&latin).unwrap_err().contains("is not UTF-8"));
    let utf16: Vec<u8> =
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(from(&utf16).unwrap(), [json!({ "name": "n1" })]);

    site.table("set items 1 1 --field serial=18446744073709551616").unwrap();
    assert!(site.sql(&["select serial from items"]).unwrap_err().contains("`--large-integers text`"));
    let rows = site.sql(&["select serial from items", "--large-integers", "text"]).unwrap();
    assert_eq!(rows, [json!({ "serial": "18446744073709551616" })]);
}

#[test]
fn out_writes_a_private_database_and_replaces_no_file() {
    let site = Site::stock();
    site.run(json!({ "Add": 2 }));
    let file: String = site.path("shop.db");
    assert_eq!(site.sql(&["--out", &file, "select count(*) n from items"]).unwrap(), [json!({ "n": 2 })]);
    let bytes: Vec<u8> = fs::read(&file).unwrap();
    assert!(bytes.starts_with(b"SQLite format 3") && bytes.windows(7).any(|it| it == b"my maps"));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(site.sql(&["--out", &file]).unwrap_err().contains("it exists"));
    assert_eq!(fs::read(&file).unwrap(), bytes);
}

#[test]
fn all_tables_of_a_statement_have_the_same_moment_while_writes_continue() {
    let site = Site::stock();
    site.run(json!({ "Add": 2000 }));
    let address: String = site.address(2);
    let add = || raft_harness::any_program::raftctl(&address, &["write", r#"{"Add":1}"#]).unwrap();
    thread::scope(|scope| {
        let writer = scope.spawn(|| (0..60).for_each(|_| drop(add())));
        loop {
            let rows = site.sql(&["select (select value from ids) - count(*) n from items"]).unwrap();
            assert_eq!(rows, [json!({ "n": 0 })]);
            if writer.is_finished() {
                break;
            }
        }
    });
}

#[test]
fn sql_sees_the_values_of_random_rows() {
    let site = Site::stock();
    site.run(json!({ "Fill": 300 }));
    let columns =
        "id_2, name, code, price, share, weight, serial, is_sold, sizes, json_array_length(tags) tags";
    let rows = site.sql(&[&format!("select {columns} from items order by id")]).unwrap();
    let integer =
        |it: i128| if it.abs() < 1 << 53 { json!(it as i64) } else { json!({ "$int": it.to_string() }) };
    assert_eq!(rows.len(), 300);
    for (row, item) in rows.into_iter().zip(random_items(300)) {
        let expected = json!({
            "id_2": integer(item.id.into()), "name": item.name, "code": item.code, "price": item.price,
            "share": item.share.to_string().parse::<f64>().unwrap(),
            "weight": if item.weight.is_finite() { json!(item.weight) } else { json!({ "$float": "inf" }) },
            "serial": integer(item.serial as i128), "is_sold": u8::from(item.is_sold),
            "sizes": json!(item.sizes).to_string(), "tags": item.tags.len(),
        });
        assert_eq!(row, expected);
    }

    // Wherever JSON can express a value, the column has that JSON.
    let rows = site.sql(&["select value from shapes order by key", "--large-integers", "real"]).unwrap();
    let mut compared: usize = 0;
    for (row, shape) in rows.iter().zip(plain_shapes(300)) {
        let text: &str = row["value"].as_str().unwrap();
        let Ok(expected) = serde_json::to_string(&shape) else { continue };
        let seen: Value = serde_json::from_str(text).unwrap_or_else(|_| json!(text));
        if !["$bytes", "$map", "$float"].iter().any(|mark| text.contains(mark)) {
            assert_eq!(normalized(seen), normalized(serde_json::from_str(&expected).unwrap()), "{shape:?}");
            compared += 1;
        }
    }
    assert!(rows.len() == 300 && compared > 200, "{compared}");
    assert!(offline(&["import", &site.export("export"), "--out", &site.path("again")]).is_ok());
}

/// Sorts the hash set of a shape, and rounds as `--large-integers real` does.
fn normalized(value: Value) -> Value {
    match value {
        Value::Number(number) if number.as_i64().is_none() => json!(number.as_f64()),
        Value::Array(items) => items.into_iter().map(normalized).collect(),
        Value::Object(mut fields) => {
            if let Some(Value::Array(set)) = fields.get_mut("Hashed").map(|it| &mut it[1]) {
                set.sort_by_key(Value::as_u64);
            }
            fields.into_iter().map(|(name, value)| (name, normalized(value))).collect()
        }
        other => other,
    }
}
