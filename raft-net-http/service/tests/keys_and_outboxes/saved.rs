//! Keys and named outboxes in backups. Each fixture has the payments 1 and 2 under these keys, and both mails
//! wait. The fixtures also pin the hashes of keys and requests, so a released one must never change.

use std::{fs, path::Path};

use raft_service::{Conversion, Service, ShardedService, store};

use super::{
    FORMS, Form, Site,
    machine::{StoredTill, Till},
};
use crate::support::eventually;

fn fixture(form: Form) -> String {
    format!(
        "{}/tests/keys_and_outboxes/{}-1.backup",
        env!("CARGO_MANIFEST_DIR"),
        format!("{form:?}").to_lowercase()
    )
}

fn assert_whole(form: Form, backup: &str) {
    let backup = Path::new(backup).to_owned();
    let site = Site::start(form, move |it| (it.restore, it.cluster_id.0) = (Some(backup.clone()), 77));
    let pay = |cents: u64| site.pay(1, "anna", &cents.to_string(), "tea", cents).body;
    assert_eq!([pay(2), pay(1), pay(3)], ["3", "1", "6"], "{form:?}");
    assert_eq!(site.pay(1, "anna", "1", "coffee", 1).status, 422);
    eventually(|| (site.receivers.cents("mails") == [1, 2, 3]).then_some(()));
}

fn run(form: Form, arguments: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    let result = match form {
        Form::Store => store::builder::<StoredTill>().run_offline(arguments, &mut out),
        Form::Shards => ShardedService::<Till>::builder().run_offline(arguments, &mut out),
        _ => Service::builder(Till::default()).run_offline(arguments, &mut out),
    };
    result.map(|_| out).unwrap()
}

#[test]
fn the_first_format_opens_also_after_an_export_and_an_import() {
    for form in FORMS {
        assert_whole(form, &fixture(form));
        let directory = tempfile::tempdir().unwrap();
        let [lines, backup] = ["lines", "backup"].map(|it| directory.path().join(it).display().to_string());
        fs::write(&lines, run(form, &["export", &fixture(form)])).unwrap();
        run(form, &["import", &lines, "--out", &backup]);
        assert_whole(form, &backup);
    }
}

#[test]
fn a_conversion_keeps_keys_and_waiting_events_or_refuses() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("new").display().to_string();
    let read = || Conversion::from_memory(fixture(Form::Memory), Till::default()).unwrap();
    let refusal = read().1.into_memory(&out, Till::default()).unwrap_err().to_string();
    assert!(refusal.contains("the key mails-"), "{refusal}");
    let refusal = read().1.into_shards(&out, vec![Till::default()]).unwrap_err();
    assert!(refusal.to_string().contains("the key mails-"), "{refusal}");
    let (till, conversion) = read();
    conversion.into_memory(&out, till).unwrap();
    assert_whole(Form::Memory, &out);
}
