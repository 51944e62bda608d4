//! `table put` and `table undo` with many rows, and `replay --changes`.

use std::fs;

use serde_json::{Value, json};

use super::{
    keys,
    metering::Site,
    parsed,
    stock::{Stock, offline},
};

/// Returns lines that replace the selected rows.
fn edited(site: &Site, rows: &str, change: impl Fn(&mut Value)) -> String {
    let edit = |mut line: Value| {
        line["old"] = line["value"].clone();
        change(&mut line["value"]);
        format!("{line}\n")
    };
    parsed(&site.table(&format!("get {rows}")).unwrap()).into_iter().map(edit).collect()
}

fn entries(printed: &str) -> usize {
    parsed(printed).chunk_by(|first, second| first["index"] == second["index"]).count()
}

#[test]
fn a_file_is_checked_whole_sent_in_batches_and_resumed() {
    let mut site = Site::stock();
    site.run(json!({ "Add": 2100 }));
    let before: String = site.table("get items").unwrap();
    let file: String = edited(&site, "items", |it| it["is_sold"] = json!(true));
    let wrong: String = file.replacen("\"n7\"", "\"other\"", 1).replacen("\"n2050\"", "5", 1);
    let error: String = site.feed("put", &wrong).unwrap_err();
    assert!(error.starts_with("1: line 7: the row has changed since it was read"), "{error}");
    assert!(error.contains("\nline 2050: in `old`: ") && error.ends_with("\nno row was changed"), "{error}");
    fs::write(site.path("all"), &file).unwrap();
    let put = |site: &Site, option: &str| site.table(&format!("put {} {option}", site.path("all")));
    assert_eq!(parsed(&put(&site, "--dry-run").unwrap()), [json!({ "to_correct": 2100, "done": 0 })]);
    assert_eq!(site.table("get items").unwrap(), before);

    site.cluster.kill(3);
    let first: String = site.feed("put", &String::from_iter(file.split_inclusive('\n').take(50))).unwrap();
    assert!(put(&site, "").unwrap_err().contains("lines 1 to 50: the row already has the new value"));
    let rest: String = put(&site, "--resume").unwrap();
    assert_eq!(
        (first.lines().count(), entries(&first), rest.lines().count(), entries(&rest)),
        (50, 1, 2050, 3)
    );

    // The undo meets one row twice, and a part of it is done.
    let last: String = site.table("set items 1 1 --field name=last").unwrap();
    site.feed("undo", &last).unwrap();
    assert_eq!(site.feed("undo", &[first, rest, last].concat()).unwrap().lines().count(), 2100);
    assert_eq!(site.table("get items").unwrap(), before);
}

#[test]
fn a_batch_is_all_or_nothing_and_its_rows_can_swap_unique_keys() {
    let site = Site::stock();
    site.run(json!({ "Add": 4 }));
    let before: String = site.table("get items").unwrap();
    let recoded = |codes: [u32; 4]| {
        edited(&site, "items", |it| it["code"] = json!(codes[it["code"].as_u64().unwrap() as usize - 1]))
    };
    let error: String = site.feed("put", &recoded([11, 12, 12, 14])).unwrap_err();
    assert!(
        error.starts_with("1: ")
            && error.contains("line 3: another row has the same key in a unique index: `by_code`"),
        "{error}"
    );
    assert_eq!(site.table("get items").unwrap(), before);
    let swapped: String = site.feed("put", &recoded([2, 3, 4, 1])).unwrap();
    assert_eq!(keys(&site.table("get by_code").unwrap()), json!([[1, 4], [1, 1], [1, 2], [1, 3]]));
    site.feed("undo", &swapped).unwrap();
    assert_eq!(site.table("get items").unwrap(), before);
    site.raftctl(&["compare"]).unwrap();
}

#[test]
fn a_batch_shrinks_to_fit_an_entry_and_a_row_of_the_largest_command_fits() {
    let site = Site::of::<Stock>(|settings| {
        (settings.raft.command_bytes_max, settings.body_bytes_max) = (20_000, 20_000)
    });
    (0..5).for_each(|_| _ = site.run(json!({ "Add": 100 })));
    let printed: String =
        site.feed("put", &edited(&site, "items", |it| it["tags"] = json!(["a", "b", "c"]))).unwrap();
    assert!(entries(&printed) > 2 && site.table("get by_tag a").unwrap().lines().count() == 500);

    site.run(json!({ "Upload": [1, 20_000] }));
    let before: String = site.table("get files").unwrap();
    let changed: String = site.feed("put", &edited(&site, "files", |it| it[0] = json!(1))).unwrap();
    let deleted: String = site.table("delete files 1").unwrap();
    site.feed("undo", &(changed + &deleted)).unwrap();
    assert_eq!(site.table("get files").unwrap(), before);
}

#[test]
fn an_operator_can_only_raise_a_sequence_and_not_beyond_the_floor_of_a_restore() {
    let site = Site::stock();
    let raised: String = site.table("set ids --value 40").unwrap();
    site.run(json!({ "Add": 1 }));
    let put =
        |value: u64| site.feed("put", &json!({ "table": "ids", "key": [], "value": value }).to_string());
    assert_eq!((put(70).unwrap().lines().count(), put(70).unwrap()), (1, String::new()));
    for (result, cause) in [
        (site.table("set ids --value 69"), "can only rise"),
        (site.table("delete ids"), "can only rise"),
        (put(69), "can only rise, because its ids must never repeat; it is at 70"),
        (site.feed("undo", &raised), "can only rise"),
        (put(1 << 52), "or a restore could repeat its ids"),
    ] {
        assert!(result.as_ref().is_err_and(|it| it.contains(cause)), "{result:?}");
    }
    site.run(json!({ "Add": 1 }));
    assert_eq!(keys(&site.table("get items").unwrap()), json!([[1, 41], [1, 71]]));
}

#[test]
fn the_changes_of_some_entries_are_undone_and_the_others_stay() {
    let mut site = Site::stock();
    site.run(json!({ "Add": 5 }));
    let rename = |id: u32, name: Option<&str>| site.run(json!({ "Rename": [id, name] }));
    let first: u64 = rename(1, Some("wrong"));
    let (deleted, other) = (rename(2, None), rename(3, Some("right")));
    let (again, added) = (rename(1, Some("worse")), site.run(json!({ "Add": 1 })));
    let erased: u64 = site.run(json!({ "Erase": 5 }));
    site.table("get items").unwrap();
    site.cluster.kill(1);
    let changes = |list: String| offline(&["replay", &site.data, "--changes", &list]);
    let (lines, summary) = changes(format!("{first}-{deleted},{again},{added}")).unwrap();
    for part in ["entries have written: 2", &format!("have erased: {erased}"), "have changed: 4"] {
        assert!(summary.contains(part), "{summary}");
    }
    let error: String = changes(format!("{first},{other},{}", erased + 1000)).unwrap_err();
    assert!(error.contains(&format!("has not met entry {}", erased + 1000)), "{error}");
    assert!(changes("9-3".to_owned()).unwrap_err().contains("neither an index nor a range"));

    site.cluster.restart(1);
    assert_eq!(site.feed("undo", &lines).unwrap().lines().count(), 4);
    assert_eq!(keys(&site.table("get checks").unwrap()), json!([3]));
    let names =
        site.sql(&["select group_concat(name) names, (select value from ids) last from items"]).unwrap();
    assert_eq!(names, [json!({ "names": "n1,n2,right,n4", "last": 6 })]);

    let last: u64 = site.run(json!({ "Rename": [1, "last"] }));
    site.table("get items").unwrap();
    let data: String = site.cluster.node(1).data.display().to_string();
    site.cluster.kill(1);
    let error: String = offline(&["replay", &data, "--changes", &format!("{first},{last}")]).unwrap_err();
    assert!(error.starts_with(&format!("entry {again} has changed the row 1 of `checks`")), "{error}");
}

#[test]
fn an_operator_moves_a_key_of_a_schedule_and_undoes_its_run() {
    let mut site = Site::stock();
    site.run(json!({ "Add": 2 }));
    site.run(json!({ "Rename": [1, "due"] }));
    let before: String = ["items", "checks"].map(|name| site.table(&format!("get {name}")).unwrap()).concat();
    let past: String = edited(&site, "checks", |it| it["date"] = json!("2020-01-01T00:00:00.000Z"));
    let moved: Value = parsed(&site.feed("put", &past).unwrap()).remove(0);
    crate::support::eventually(|| site.table("get items 1 1").ok().filter(String::is_empty));
    let last: u64 = site.run(json!({ "Add": 0 }));
    site.table("get items").unwrap();
    site.cluster.kill(1);
    let (lines, _) =
        offline(&["replay", &site.data, "--changes", &format!("{}-{last}", moved["index"])]).unwrap();
    site.cluster.restart(1);
    site.feed("undo", &lines).unwrap();
    assert_eq!(["items", "checks"].map(|name| site.table(&format!("get {name}")).unwrap()).concat(), before);
    site.table("delete checks 1").unwrap();
    assert_eq!(site.table("get checks").unwrap(), "");
}
