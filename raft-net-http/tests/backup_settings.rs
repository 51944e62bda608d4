//! The settings of scheduled backups. Nothing here opens a bucket.

use raft_actor::{ClusterId, LogId, NodeId, backup::Header, entry::SnapshotMeta, membership::Membership};
use raft_net_http::settings::{DEFINITIONS, Sources};

use crate::settings::{SMALLEST, load};

#[test]
fn an_invalid_value_is_refused_with_its_cause() {
    for (name, value, cause) in [
        ("backup_to", "gs://bucket", "must begin with s3://"),
        ("backup_to", "s3:/bucket", "must begin with s3://"),
        ("backup_to", "s3://", "s3://bucket/path"),
        ("restore", "s3://bucket/../file", "s3://bucket/path"),
        ("backup_to", "s3://bucket/a /b", "inner spaces"),
        ("backup_to", "s3://büçket", "s3://bucket/path"),
        ("backup_to", "nas:/export/orders", "mount a share"),
        ("backup_to", "backup@nas:orders", "mount a share"),
        ("backup_to", r"\\nas\orders", "mount a share"),
        ("backup_to", r"D:\backups", "mount a share"),
        ("backup_to", "arn:aws:s3:::orders", "s3://bucket/path"),
        ("backup_to", "s3//orders", "s3://bucket/path"),
        ("backup_to", "“s3://orders”", "typographic"),
        ("backup_to", "/mnt/a,s3://orders", "one directory"),
        ("backup_to", "/mnt/a,/mnt/b", "one directory"),
        ("backup_to", "/mnt/a, /mnt/b", "one directory"),
        ("backup_to", "/mnt/a:/mnt/b", "one directory"),
        ("backup_to", "/mnt/a\t# nightly", "comment"),
        ("backup_to", "{{ backup_dir }}", "placeholder"),
        ("backup_to", "%BACKUP_DIR%", "placeholder"),
        ("backup_to", "/mnt/<no value>", "placeholder"),
        ("backup_to", "/mnt/orders-$hostname", "variable"),
        ("backup_to", "/mnt/$HOSTNAME", "variable"),
        ("backup_to", "true", "a directory or a URL"),
        ("backup_interval", "1M", "months"),
        ("idempotency_key_lifetime", "1 M", "months"),
        ("voters", "101,102,103", "at most"),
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
fn the_check_refuses_a_file_in_the_place_of_the_log_archive() {
    let directory = tempfile::tempdir().unwrap();
    let check = |log_archive| {
        let backup_to = directory.path().to_str().unwrap();
        let flags = [("backup_to", backup_to), ("log_archive", log_archive), ("trust_loopback", "true")];
        load(SMALLEST, &[], &flags).unwrap().check().map_err(|error| error.to_string())
    };
    assert_eq!(check("true"), Ok(()));
    std::fs::write(directory.path().join("archive"), "").unwrap();
    let error = check("true").unwrap_err();
    assert!(error.contains("backup_to: ") && error.contains("/archive is not a directory"), "{error}");
    assert_eq!(check("false"), Ok(()));
}

#[test]
fn values_are_understood_as_people_type_them() {
    let read = |name, value| load(SMALLEST, &[], &[(name, value)]).expect(value).raft;
    assert_eq!(read("voter_timeout", "10M").voter_timeout.as_secs(), 600);
    for (value, meant) in [
        ("off", None),
        ("None", None),
        ("./off", Some("./off")),
        ("./a:b", Some("./a:b")),
        ("/mnt/c$/my backups\r", Some("/mnt/c$/my backups")),
        ("/mnt/NAS #2/„DOM$USERS“", Some("/mnt/NAS #2/„DOM$USERS“")),
        ("S3://bucket/zürich a+b", Some("s3://bucket/zürich a+b")),
    ] {
        assert_eq!(read("backup_to", value).backup_to.as_deref(), meant);
    }
    for (value, seconds) in [("daily", 86_400), ("@Weekly", 604_800), ("1m", 60), ("1H30M", 5400)] {
        assert_eq!(read("backup_interval", value).backup_interval.as_secs(), seconds);
    }
    assert_eq!(read("backup_keep", "30.0").backup_keep, 30);
}

#[test]
fn the_advice_names_the_newest_backup_of_each_lineage_with_its_size() {
    let directory = tempfile::tempdir().unwrap();
    let name = |year| format!("cluster1-{year}0101T000000Z-index7-node1.backup");
    let mut sizes = Vec::new();
    for (year, incarnation, bytes) in [(2019, 5, 0), (2020, 5, 900), (2021, 6, 0), (2999, 6, 0)] {
        let members = Membership::new([(NodeId(1), "a:1".to_owned())]).unwrap();
        let snapshot = SnapshotMeta {
            id: 1,
            last: LogId::ZERO,
            time: Default::default(),
            membership: Box::new(members.with_incarnation(NodeId(1), incarnation)),
            membership_log_id: LogId::ZERO,
            size_bytes: 0,
            without_state: false,
        };
        let header = Header { cluster_id: ClusterId(1), node_id: NodeId(1), snapshot }.encode().unwrap();
        sizes.push(header.len() + bytes);
        std::fs::write(directory.path().join(name(year)), [header, vec![0; bytes]].concat()).unwrap();
    }
    std::fs::write(directory.path().join(name(2018)), "damaged").unwrap();
    let place = directory.path().to_str().unwrap();
    let settings = load(SMALLEST, &[], &[("restore", place), ("join", "false")]).unwrap();
    let advice = settings.check().unwrap_err().to_string();
    for part in [
        format!("a clock is or was wrong: {place}/{} ({} bytes)", name(2021), sizes[2]),
        format!("up to entry 7: {place}/{} ({} bytes)", name(2020), sizes[1]),
        format!("{} is unreadable", name(2018)),
    ] {
        assert!(advice.contains(&part), "{advice}");
    }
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
