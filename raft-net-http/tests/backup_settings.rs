//! The settings of scheduled backups. Nothing here opens a bucket.

use raft_net_http::settings::{DEFINITIONS, Sources};

use crate::settings::{SMALLEST, load};

#[test]
fn an_invalid_value_is_refused_with_its_cause() {
    for (name, value, cause) in [
        ("backup_to", "gs://bucket", "must begin with s3://"),
        ("backup_to", "s3:/bucket", "must begin with s3://"),
        ("backup_to", "s3://", "s3://bucket/path"),
        ("restore", "s3://bucket/../file", "s3://bucket/path"),
        ("backup_interval", "0s", "at least one"),
        ("backup_interval", "1500ms", "whole number of seconds"),
        ("backup_interval", "60", "unit"),
        ("backup_keep", "0", "at least 1"),
    ] {
        let problems = load(SMALLEST, &[], &[(name, value)]).expect_err(value).problems;
        assert!(
            problems.len() == 1 && problems[0].contains(name) && problems[0].contains(cause),
            "{problems:?}"
        );
    }
    let settings = load(SMALLEST, &[], &[("backup_to", " 's3://bucket/a/' ")]).unwrap();
    assert_eq!(settings.raft.backup_to.as_deref(), Some("s3://bucket/a"));
    let inside = load(SMALLEST, &[], &[("backup_to", "./d/backups")]).unwrap().check().unwrap_err();
    assert!(inside.to_string().contains("is in the data directory"), "{inside}");
}

#[test]
fn the_advice_skips_future_dates_and_names_an_older_backup_with_more_entries() {
    let directory = tempfile::tempdir().unwrap();
    for (year, index) in [(2020, 900), (2021, 3), (2999, 4)] {
        let name = format!("cluster1-{year}0101T000000Z-index{index}-node1.backup");
        std::fs::write(directory.path().join(name), "").unwrap();
    }
    let settings = load(SMALLEST, &[], &[("restore", directory.path().to_str().unwrap())]).unwrap();
    let advice = settings.check().unwrap_err().to_string();
    assert!(advice.contains("index900-node1.backup has more log entries"), "{advice}");
    assert!(advice.trim_end().ends_with("20210101T000000Z-index3-node1.backup"), "{advice}");
}

#[test]
fn credentials_in_a_url_are_never_printed() {
    for url in ["s3://id:sesame@bucket", "s3://id:a/sesame${x}@bucket", "https://host/file?signature=sesame"]
    {
        for name in ["backup_to", "restore"] {
            let flags = [(name.to_owned(), url.to_owned())].into();
            let outputs = [
                load(SMALLEST, &[], &[(name, url)]).unwrap_err().to_string(),
                load(&format!("{name} = {url}"), &[], &[]).unwrap_err().to_string(),
                Sources { flags, ..Sources::default() }.describe(DEFINITIONS).unwrap(),
            ];
            assert!(outputs.iter().all(|it| !it.contains("sesame")), "{outputs:?}");
        }
    }
}
