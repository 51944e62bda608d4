//! Scheduled backups in a bucket of `rclone serve s3`.

use std::{env, net::TcpStream, process::Stdio};

use raft_harness::{mock, ports, process::Process};

use super::*;

const KEY_ID: &str = "IDOFTHETESTKEY";
const SECRET_KEY: &str = "secret-of-the-test-key";

/// With static keys, the client never looks for credentials. It contacts only `address`, without a proxy.
pub(super) fn bucket_at(address: &str, root: &Path) -> Place {
    let variables = [
        ("AWS_ACCESS_KEY_ID", KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        // This name overrides the other names of the endpoint.
        ("AWS_ENDPOINT_URL_S3", &format!("http://{address}")),
        ("AWS_ALLOW_HTTP", "true"),
        ("NO_PROXY", "127.0.0.1"),
        ("AWS_PROXY_URL", ""),
    ];
    let variables = variables.map(|(name, value)| (name, value.to_owned())).into();
    Place { to: "s3://bucket/orders".to_owned(), files: root.join("bucket/orders"), variables }
}

fn in_bucket(test: impl FnOnce(&Place, &Process)) {
    with_server(&[], |address, root, server| test(&bucket_at(address, root), server));
}

pub(super) fn with_server(options: &[String], test: impl FnOnce(&str, &Path, &Process)) {
    let (root, address) = (tempfile::tempdir().unwrap(), ports::reserve().to_string());
    fs::create_dir(root.path().join("bucket")).unwrap();
    let mut rclone = Command::new(env::var_os("RCLONE").unwrap_or("rclone".into()));
    rclone.args(["serve", "s3", "--config=/dev/null", "--dir-cache-time=0", "--addr", &address]);
    rclone.arg(format!("--auth-key={KEY_ID},{SECRET_KEY}")).arg(root.path()).stderr(Stdio::null());
    let server = Process::spawn(rclone.args(options)).unwrap();
    wait_until(TIMEOUT, "rclone to listen", || TcpStream::connect(&address).is_ok());
    test(&address, root.path(), &server);
}

#[test]
#[ignore = "needs rclone"]
fn a_deleted_cluster_returns_from_a_bucket() {
    in_bucket(|place, _| a_deleted_cluster_returns(place));
}

#[test]
#[ignore = "needs rclone"]
fn a_deleted_sharded_cluster_returns_from_a_bucket() {
    in_bucket(|place, _| a_deleted_sharded_cluster_returns(place));
}

#[test]
#[ignore = "needs rclone"]
fn init_restores_from_a_bucket_and_leaves_no_download() {
    for subcommand in ["serve", "serve-sharded"] {
        in_bucket(|place, _| {
            wait_for_new_backup(&place.start(subcommand, 1, &[]));
            let mut cluster = place.cluster(subcommand, 3, &["--join", "--cluster-id=2"]);
            cluster.nodes().for_each(|node| cluster.start(node));
            let refusal = raftctl(&cluster, "init").unwrap_err();
            let last = refusal.rsplit(' ').next().unwrap().trim_end_matches('`');
            assert_eq!(
                raftctl(&cluster, &format!("init --restore {last}")).unwrap(),
                "created the cluster\n"
            );
            let names =
                Vec::from_iter(fs::read_dir(cluster.data(1)).unwrap().map(|it| it.unwrap().file_name()));
            assert!(!format!("{names:?}").contains(".restore"), "{names:?}");
        });
    }
}

#[test]
#[ignore = "needs rclone"]
fn a_bucket_loses_only_the_old_backups_of_this_cluster() {
    with_server(&[], |address, root, _| {
        let (to, files) = ("s3://bucket/zürich a+b".to_owned(), root.join("bucket/zürich a+b"));
        only_the_old_backups_of_this_cluster_are_deleted(&Place { to, files, ..bucket_at(address, root) });
    });
}

#[test]
#[ignore = "needs rclone"]
fn a_bucket_can_have_a_private_ca() {
    let certs = tempfile::tempdir().unwrap();
    let file = |name: &str| certs.path().join(name).display().to_string();
    let new = ["raftctl", "certs", "new", "--cluster=1", "--node=1=127.0.0.1", &file("")];
    raftctl::commands::run(new.map(Into::into), &mut Vec::new()).unwrap();
    let options = ["cert", "key"].map(|name| format!("--{name}={}", file(&format!("node-1/{name}.pem"))));
    with_server(&options, |address, root, _| {
        let mut place = bucket_at(address, root);
        place.variables.push(("AWS_ENDPOINT_URL_S3", format!("https://{address}")));
        place.variables.push(("AWS_CA_BUNDLE", file("node-1/ca.pem")));
        place.start("serve", 1, &[]).wait_for_log(1, SAVED);
    });
}

#[test]
#[ignore = "needs rclone"]
fn a_backup_of_several_parts_is_restored() {
    in_bucket(|place, _| {
        let mut cluster = place.cluster("serve", 1, &["--backup-interval=1d"]);
        let (flags, value) = (std::mem::take(&mut cluster.flags), "v".repeat(1 << 20));
        cluster.start(1);
        cluster.wait_for_leader(TIMEOUT);
        (0..17).for_each(|key| assert_eq!(cluster.put(1, &key.to_string(), &value).0, 200));
        cluster.flags = flags;
        cluster.restart();
        cluster.wait_for_log(1, SAVED);
        cluster.kill(1);
        fs::remove_dir_all(cluster.data(1)).unwrap();
        cluster.flags = vec!["--restore".to_owned(), place.newest()];
        cluster.start(1);
        repeat(&cluster, "health --ignore-warnings");
        assert!(cluster.get(1, "16") == Some(value));
    });
}

#[test]
#[ignore = "needs rclone"]
fn a_bucket_that_hangs_raises_an_alarm_but_delays_neither_writes_nor_a_stop() {
    in_bucket(|place, server| {
        let mut cluster = place.start("serve", 1, &[]);
        wait_for_no_alarm(&cluster);
        server.signal("STOP");
        wait_for_alarm(&cluster, "the attempt has not finished");
        (0..50).for_each(|key| assert_eq!(cluster.put(1, &key.to_string(), "value").0, 200));
        assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
        cluster.start(1);
        wait_for_alarm(&cluster, "the attempt has not finished");
        assert_eq!(cluster.get(1, "49").as_deref(), Some("value"));
        server.signal("CONT");
        wait_for_no_alarm(&cluster);
    });
}

#[test]
fn no_secret_reaches_the_log_the_status_or_an_error() {
    // Amazon repeats the key id and the session token, which need not come from a variable.
    let body = format!("<Error><Code>SignatureDoesNotMatch</Code>{KEY_ID} {SECRET_KEY} a-token</Error>");
    let (root, address) = (tempfile::tempdir().unwrap(), mock::always("403 Forbidden", &body));
    let mut place = bucket_at(&address, root.path());
    let cluster = place.start("serve", 1, &["--log=trace"]);
    let mut outputs =
        vec![wait_for_alarm(&cluster, "403 Forbidden (SignatureDoesNotMatch)"), metrics(&cluster)];
    cluster.wait_for_log(1, "cannot save a backup");
    outputs.push(cluster.log(1));
    let mut refuses = |place: &Place, restore: &str, cause: &str| {
        let refusal = place.check(restore).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
        outputs.push(refusal);
    };
    refuses(&place, "s3://bucket/orders/one.backup", "SignatureDoesNotMatch");
    refuses(&place, &format!("s3://{KEY_ID}:{SECRET_KEY}@bucket/one.backup"), "must not contain `@`");
    place.variables.push(("AWS_ENDPOINT_URL_S3", format!("http://user:a-token@{address}")));
    refuses(&place, "", "the endpoint in AWS_ENDPOINT_URL must not contain `@`");
    // Without a URL in `restore`, the check sends no request.
    let mut keyless = bucket_at(&address, root.path());
    keyless
        .variables
        .extend(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, String::new())));
    refuses(&keyless, "", "is set without credentials");
    for secret in [KEY_ID, SECRET_KEY, "a-token"] {
        assert_eq!(outputs.iter().flat_map(|output| output.lines()).find(|line| line.contains(secret)), None);
    }
}

#[test]
#[ignore = "needs rclone"]
fn the_log_archive_in_a_bucket_outlasts_a_hang_and_expires() {
    in_bucket(|place, server| {
        let flags = ["--archive-interval=1s", "--backup-keep=2", "--snapshot-entries=10"];
        let cluster = place.start("serve", 1, &flags);
        let archive = Place::directory(place.files.join("archive"));
        let first = wait_for(TIMEOUT, "a file", || archive.names("cluster1-").into_iter().next());
        server.signal("STOP");
        (0..50).for_each(|key| assert_eq!(cluster.put(1, &key.to_string(), "value").0, 200));
        let await_status = |words| {
            wait_until(TIMEOUT, words, || raftctl(&cluster, "status").is_ok_and(|it| it.contains(words)))
        };
        await_status("The log archive lacks this node's entries");
        server.signal("CONT");
        await_status("and has every entry");
        // The upload that has hung can arrive after the first expiry. Several files can end at one entry.
        let index = |name: &String| name.split("-index").nth(1)?.split('-').next()?.parse::<u64>().ok();
        let lowest = |place: &Place| place.names("cluster1-").iter().filter_map(index).min();
        wait_until(TIMEOUT, "the expiry", || {
            lowest(place) > index(&first) && lowest(&archive) >= lowest(place)
        });
    });
}
