//! A killed store that logs rows, whose log is ahead of its database. No build needs to run its commands.

use std::path::Path;

use raft_actor::ClusterId;
use raft_service::{Conversion, store};
use serde_json::{Value, json};

use super::{
    below,
    desks::{self, Desks, FLUSHED, by_user, requests, write},
    fixture, orders, unpack,
};

fn offline<const PANICS: bool>(arguments: &[&str]) -> String {
    let mut out = Vec::new();
    store::builder::<Desks<PANICS>>().run_offline(arguments, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

/// Starts a build whose `apply` panics, and retries the first `count` requests.
async fn check(data: &str, restore: Option<String>, count: usize) {
    let mut settings = orders::settings(Path::new(data));
    if let Some(backup) = restore {
        (settings.restore, settings.cluster_id) = (Some(backup.into()), ClusterId(2));
    }
    let raft = desks::start::<true>(settings).await;
    for (key, command, response) in &requests()[..count] {
        assert_eq!(&write(&raft, key, command).await, response, "{key} in {data}");
    }
    assert_eq!(write(&raft, "new", &json!({"Book": [9, "zoe"]})).await, 400);
    let expected = if count == FLUSHED {
        json!([[1, "ann"], [2, "bob"]])
    } else {
        json!([[4, "alexandra"], [1, "ann"]])
    };
    assert_eq!(raft.read(|tables| by_user(tables)).await.unwrap(), expected);
    raft.node().shutdown().await;
}

#[actix_web::test]
async fn a_build_whose_apply_panics_applies_the_logged_rows_and_keeps_the_conflicts() {
    let files = fixture("ninth-rows");
    let has = |path: &str, part: &[u8]| {
        below(&files, path).any(|(_, bytes)| bytes.windows(part.len()).any(|it| it == part))
    };
    assert!(has("/data/raft/log/", b"alexandra") && !has("/data/store/", b"alexandra"));
    assert!(has("/data/store/", b"raft-actor:conflict") && has("/data/store/", b"\xa7version\x02"));
    let root = unpack(&files);
    check(root.path().join("data").to_str().unwrap(), None, requests().len()).await;
}

#[actix_web::test]
async fn a_backup_an_export_a_conversion_and_the_archive_keep_the_conflicts() {
    let files = fixture("ninth-rows");
    let (root, export) = (unpack(&files), str::from_utf8(&files["/export.jsonl"]).unwrap());
    let path = |name: &str| root.path().join(name).display().to_string();
    assert!(export.contains(r#""format":5"#) && export.contains(r#""conflict":true"#), "{export}");
    let again: String = offline::<true>(&["export", &path("backup")]);
    assert!(again.lines().filter(|line| !line.starts_with(r#"{"columns""#)).eq(export.lines()), "{again}");
    offline::<true>(&["import", &path("export.jsonl"), "--out", &path("imported")]);
    let (old, conversion) = Conversion::from_store::<Desks<true>>(path("backup")).unwrap();
    let copy = |tables: &mut store::Transaction, _| {
        for row in old.range(desks::DESKS, ..)? {
            let (desk, user) = row?;
            tables.create(desks::DESKS, &desk, &user)?;
        }
        Ok(())
    };
    conversion.without_old_outputs().into_store::<Desks<true>>(path("converted"), copy).unwrap();
    // Another executable has written the archive, but logged rows need no `--other-build`.
    offline::<true>(&["replay", &path("backups"), "--out", &path("replayed")]);
    for (name, count) in
        [("backup", FLUSHED), ("imported", FLUSHED), ("converted", FLUSHED), ("replayed", requests().len())]
    {
        check(&path(&format!("from-{name}")), Some(path(name)), count).await;
    }
}

#[test]
fn each_build_lists_the_same_results_and_rows() {
    let root = unpack(&fixture("ninth-rows"));
    let ticket = |id: u64| json!({"table": "tickets", "key": [], "value": id});
    let booked =
        |desk: u64, user: &str, id| json!([{"table": "desks", "key": desk, "value": user}, ticket(id)]);
    let conflict = || json!({"conflict": true, "rows": []});
    let expected = [
        json!({"output": {"Ok": 1}, "rows": booked(1, "ann", 1)}),
        json!({"output": {"Ok": 2}, "rows": booked(2, "bob", 2)}),
        conflict(),
        conflict(),
        json!({"output": {"Ok": 3}, "rows": [{"table": "desks", "key": 2, "removed": true}, ticket(3)]}),
        json!({"output": {"Err": "free"}, "rows": []}),
        json!({"failed": true, "rows": []}),
        conflict(),
        json!({"output": {"Ok": 4}, "rows": booked(4, "alexandra", 4)}),
    ];
    for source in ["data", "backups"].map(|name| root.path().join(name).display().to_string()) {
        let text = offline::<true>(&["replay", &source]);
        assert_eq!(text, offline::<false>(&["replay", &source]));
        let mut lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        for ((_, command, _), expected) in requests().into_iter().zip(&expected) {
            let mut line = lines.next().unwrap();
            assert_eq!(line["command"], command);
            line.as_object_mut().unwrap().retain(|name, _| !["index", "time", "command"].contains(&&**name));
            assert_eq!(&line, expected);
        }
        assert!(lines.next().unwrap()["digest"].is_string());

        let earlier = root.path().join("earlier.jsonl").display().to_string();
        std::fs::write(&earlier, text).unwrap();
        assert_eq!(offline::<false>(&["replay", &source, "--against", &earlier]), "");
    }
}
