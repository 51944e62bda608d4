//! A correction stores what the operator has typed, and equal rows have equal lines.

use std::fs;

use serde_json::{Value, json};

use super::{
    metering::Site,
    parsed,
    stock::{offline, random_items},
};

fn value(site: &Site, key: &str) -> Value {
    parsed(&site.table(&format!("get items {key}")).unwrap()).remove(0)["value"].take()
}

#[test]
fn a_field_gets_the_typed_digits_or_the_correction_is_refused() {
    let site = Site::stock();
    site.run(json!({ "Add": 1 }));
    for (field, typed, stored) in [
        ("price", "19.90", json!("19.90")),
        ("price", "12345678901234567.89", json!("12345678901234567.89")),
        ("price", "1e2", json!("1e2")),
        ("price", "5", json!("5")),
        ("price", "null", json!(null)),
        ("share", "0.1", json!(0.1)),
        ("weight", "9007199254740993", json!(9007199254740992.0)),
        ("serial", "340282366920938463463374607431768211455", json!({ "$int": u128::MAX.to_string() })),
        ("code", "2.0", json!(2)),
    ] {
        site.table(&format!("set items 1 1 --field {field}={typed}")).unwrap();
        assert_eq!(value(&site, "1 1")[field], stored, "{field}={typed}");
    }
    let (before, put) =
        (value(&site, "1 1"), |value| format!(r#"{{"table":"items","key":[1,9],"value":{value}}}"#));
    for (result, cause) in [
        (site.table(r#"set items 1 1 --value {"price":19.90}"#), "put it in double quotes, at `price`"),
        (
            site.feed("put", &put(r#"{"title":"a","price":19.90}"#)),
            "line 1: in `value`: the type stores this number",
        ),
        (site.table("set items 1 1 --field price=0.1234567890123456789012345"), "in `price`: "),
        (
            site.feed("put", &put(r#"{"price":"0.1234567890123456789012345"}"#)),
            r#"as "0.1234567890123456789012""#,
        ),
        (site.table(r#"set items 1 1 --value {"name":a}"#), "this is not valid JSON"),
    ] {
        assert!(
            result.as_ref().is_err_and(|it| it.starts_with("1: ") && it.contains(cause)),
            "{cause}: {result:?}"
        );
    }
    assert_eq!((value(&site, "1 1"), site.table("get items 1 9").unwrap()), (before, String::new()));
    site.feed("put", &put(r#"{"title":"a","tags":["z","b","z"],"weight":1}"#)).unwrap();
    assert_eq!(
        [&value(&site, "1 9")["name"], &value(&site, "1 9")["tags"]],
        [&json!("a"), &json!(["b", "z"])]
    );
}

#[test]
fn a_file_keeps_its_letters_or_is_refused() {
    let site = Site::stock();
    let line =
        |id: u8, name: &str| format!(r#"{{"table":"items","key":[1,{id}],"value":{{"name":"{name}"}}}}"#);
    let put = |bytes: &[u8]| {
        fs::write(site.path("saved"), bytes).unwrap();
        site.raftctl(&["table", "put", &site.path("saved")])
    };
    let windows: Vec<u8> = (line(1, "a") + "\r\n" + &line(2, "Köln")).chars().map(|it| it as u8).collect();
    assert!(put(&windows).unwrap_err().contains("line 2 is not UTF-8"));
    assert_eq!(site.table("get items").unwrap(), "");
    let joined =
        format!("\u{feff}{}\n\u{feff}{}\n\n\u{feff}{}", line(1, "\u{feff}id"), line(2, "Köln"), line(3, "€"));
    put(joined.as_bytes()).unwrap();
    assert_eq!(
        ["1 1", "1 2", "1 3"].map(|key| value(&site, key)["name"].take()),
        ["\u{feff}id", "Köln", "€"]
    );
}

#[test]
fn random_values_survive_set_put_undo_and_an_export() {
    let site = Site::stock();
    site.run(json!({ "Fill": 200 }));
    let lines = || ["items", "shapes"].map(|name| site.table(&format!("get {name}")).unwrap()).concat();
    let before: String = lines();
    let deleted: String = site.feed("put", &before.replace(r#","value":"#, r#","old":"#)).unwrap();
    assert_eq!(lines(), "");
    let added: String = site.feed("put", &before).unwrap();
    // A flattened hash map has no fixed order.
    let is_unchanged = || parsed(&lines()) == parsed(&before);
    assert!(is_unchanged());
    site.feed("undo", &added).unwrap();
    site.feed("undo", &deleted).unwrap();
    assert!(is_unchanged());

    site.run(json!({ "Add": 1 }));
    for (id, item) in random_items(40).into_iter().enumerate() {
        let price: Value = json!(item.price);
        let fields = [
            format!("id={}", item.id),
            format!("name={}", json!(item.name)),
            format!("price={}", price.as_str().unwrap_or("null")),
            format!("share={}", item.share),
            format!("serial={}", item.serial),
        ];
        let options = fields.iter().flat_map(|field| ["--field", field]);
        site.raftctl(&Vec::from_iter(["table", "set", "items", "1", "1"].into_iter().chain(options)))
            .unwrap();
        let [set, written] = [value(&site, "1 1"), value(&site, &format!("2 {id}"))];
        ["id", "name", "price", "share", "serial"]
            .into_iter()
            .for_each(|it| assert_eq!(set[it], written[it], "{it}"));
    }
    let export: Vec<Value> = parsed(&fs::read_to_string(site.export("export")).unwrap());
    assert!(parsed(&before).iter().all(|line| export.contains(line)));
}

#[test]
fn equal_rows_have_equal_lines_and_a_list_keeps_its_order() {
    let site = Site::stock();
    site.run(json!({ "Add": 5 }));
    let export: String = fs::read_to_string(site.export("export")).unwrap();
    let end = concat!(
        r#""sizes":[3,1,2],"tags":["t0","t1","t2","t3","t4","t5","t6","t7"],"#,
        r#""counts":{"c0":0,"c1":1,"c2":2,"c3":3,"c4":4,"c5":5,"c6":6,"c7":7}}}"#
    );
    assert_eq!(export.matches(end).count(), 5, "{export}");

    fs::write(site.path("edited"), export.replace(r#""code":4"#, r#""code":2"#)).unwrap();
    let error: String = offline(&["import", &site.path("edited"), "--out", &site.path("new")]).unwrap_err();
    let expected =
        "the rows [1,2] and [1,4] of the table `items` have the same key in the unique index `by_code`";
    assert!(error.starts_with(expected), "{error}");
}
