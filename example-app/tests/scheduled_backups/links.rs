//! A bucket behind a proxy that causes the faults of real links and servers.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Instant,
};

use raft_harness::mock;

use super::{
    bucket::{bucket_at, with_server},
    *,
};

const FAILED: &str = "cannot save a backup";

enum Fault {
    Refuse(&'static str),
    /// The server performs the request, but the client gets this status.
    LoseResponse(&'static str),
    /// The connection breaks after this many bytes of the response.
    Break(usize),
}

/// `fault` gets the head of each request.
fn behind_proxy(fault: impl Fn(&str) -> Option<Fault> + Send + Sync + 'static, test: impl FnOnce(&Place)) {
    with_server(&[], |server, root, _| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let place = bucket_at(&listener.local_addr().unwrap().to_string(), root);
        let shared = Arc::new((server.to_owned(), fault));
        thread::spawn(move || {
            for (client, shared) in listener.incoming().map(|it| (it.unwrap(), shared.clone())) {
                thread::spawn(move || forward(client, &shared.0, &shared.1));
            }
        });
        test(&place);
    });
}

fn forward(client: TcpStream, server: &str, fault: &impl Fn(&str) -> Option<Fault>) -> std::io::Result<()> {
    let (mut client, mut head) = (BufReader::new(client), String::new());
    while client.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    client.read_exact(&mut body)?;
    let (fault, mut response) = (fault(&head), Vec::new());
    if !matches!(fault, Some(Fault::Refuse(_))) {
        let mut server = TcpStream::connect(server)?;
        write!(server, "{}\r\nconnection: close\r\n\r\n", head.trim_end())?;
        server.write_all(&body).and_then(|()| server.read_to_end(&mut response))?;
    }
    // rclone sends a range with the status 200.
    if head.contains("\nrange: ") && response.starts_with(b"HTTP/1.1 200") {
        response[9..12].copy_from_slice(b"206");
    }
    match fault {
        Some(Fault::Refuse(status) | Fault::LoseResponse(status)) => mock::send(client.get_mut(), status, ""),
        Some(Fault::Break(bytes)) => client.get_mut().write_all(&response[..bytes.min(response.len())])?,
        None => client.get_mut().write_all(&response)?,
    }
    Ok(())
}

fn assert_first_attempt_succeeds(place: &Place) {
    let cluster = place.start("serve", 1, &["--backup-interval=1d"]);
    wait_until(3 * TIMEOUT, "an attempt", || [SAVED, FAILED].iter().any(|it| cluster.log(1).contains(it)));
    assert!(!cluster.log(1).contains(FAILED), "{}", cluster.log(1));
}

#[test]
#[ignore = "needs rclone"]
fn an_upload_outlasts_an_outage_and_a_part_that_takes_over_a_minute() {
    let began = OnceLock::new();
    let fault = move |head: &str| {
        head.contains("partNumber=").then_some(())?;
        if began.get_or_init(Instant::now).elapsed() < Duration::from_secs(4) {
            return Some(Fault::Refuse("503 Slow Down"));
        }
        thread::sleep(Duration::from_secs(62));
        None
    };
    behind_proxy(fault, assert_first_attempt_succeeds);
}

#[test]
#[ignore = "needs rclone"]
fn a_bucket_can_demand_checksums_or_refuse_them() {
    for demands in [true, false] {
        let fault = move |head: &str| {
            let is_wrong = head.contains("partNumber=") && head.contains("\nx-amz-checksum-") != demands;
            is_wrong.then_some(Fault::Refuse("400 Bad Request"))
        };
        behind_proxy(fault, assert_first_attempt_succeeds);
    }
}

#[test]
#[ignore = "needs rclone"]
fn a_download_continues_after_more_breaks_than_the_library_retries() {
    static BREAKS: AtomicBool = AtomicBool::new(false);
    let fault = |head: &str| {
        // The thirteenth connection brings the end of the file.
        (BREAKS.load(Ordering::Relaxed) && head.starts_with("GET")).then_some(Fault::Break(10_000))
    };
    behind_proxy(fault, |place| {
        let (old, value) = (place.start("serve", 1, &[]), "v".repeat(115_000));
        assert_eq!(old.put(1, "key", &value).0, 200);
        wait_for_new_backup(&old);
        drop(old);
        let mut new = place.cluster("serve", 1, &[]);
        new.flags = vec![format!("--restore={}", place.newest())];
        BREAKS.store(true, Ordering::Relaxed);
        new.start(1);
        wait_until(3 * TIMEOUT, "the restore", || new.status(1).is_some() || new.log(1).contains("ERROR"));
        repeat(&new, "health --ignore-warnings");
        assert!(new.get(1, "key") == Some(value));
    });
}

#[test]
fn a_restore_exits_with_75_only_if_a_restart_can_help() {
    let (root, closed) = (tempfile::tempdir().unwrap(), raft_harness::ports::reserve().to_string());
    let servers =
        [(mock::always("503 Slow Down", ""), 75), (closed, 75), (mock::always("403 Forbidden", ""), 1)];
    let clusters = servers.map(|(address, code)| {
        // With self-repair, a restart can always help, because a leader may appear.
        let flags = ["--restore=s3://bucket/a", "--self-repair=false"];
        let mut cluster = bucket_at(&address, root.path()).cluster("serve", 1, &flags);
        cluster.start(1);
        (cluster, code)
    });
    for (mut cluster, code) in clusters {
        assert_eq!(cluster.wait_for_end(1, 3 * TIMEOUT), Ok(Some(code)), "{}", cluster.log(1));
    }
}

#[test]
#[ignore = "needs rclone"]
fn retention_follows_an_upload_without_a_response_and_reports_what_stays() {
    static ALLOWS_DELETES: AtomicBool = AtomicBool::new(false);
    let fault = |head: &str| match (head.split(' ').next(), head.contains("uploadId=")) {
        (Some("POST"), true) => Some(Fault::LoseResponse("404 Not Found")),
        (Some("DELETE"), false) if !ALLOWS_DELETES.load(Ordering::Relaxed) => {
            Some(Fault::Refuse("403 Forbidden"))
        }
        _ => None,
    };
    behind_proxy(fault, |place| {
        let cluster = place.start("serve", 1, &["--backup-interval=5s", "--backup-keep=1"]);
        let refusal = "Old backups pile up: cannot delete cluster1-";
        wait_until(TIMEOUT, "the alarm", || repeat(&cluster, "status").contains(refusal));
        assert!(metrics(&cluster).contains("alarm=\"backups_not_deleted\""));
        ALLOWS_DELETES.store(true, Ordering::Relaxed);
        wait_until(TIMEOUT, "one backup", || place.names("cluster").len() == 1);
        repeat(&cluster, "health");
    });
}
