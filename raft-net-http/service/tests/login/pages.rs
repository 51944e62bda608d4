//! Pages of other origins, and the connections that their visitors take.

use std::{
    env,
    io::Write,
    path::Path,
    process::{Command, Stdio},
};

use raft_harness::{browser::Browser, mock, process::Process};
use serde_json::json;

use super::*;
use crate::support::{head, read_until, settings};

const APP: &str = "origin: https://app.example";
const ALLOWED: &str = "access-control-allow-origin: https://app.example";

#[test]
fn a_listed_origin_can_read_each_response_and_others_are_refused() {
    for framework in FRAMEWORKS {
        let cluster = cluster(Form::Memory, framework, login(Arc::default()));
        let send = |request, headers: &[&str]| exchange(connect(&cluster.address(1)), request, headers, "");
        let asks = ["access-control-request-method: POST", "access-control-request-headers: idempotency-key"];
        for request in ["OPTIONS /raft/v1/write", "OPTIONS /me"] {
            let Response { status, head, .. } = send(request, &[APP, asks[0], asks[1]]);
            let parts =
                [ALLOWED, "allow-methods: POST", "allow-headers: idempotency-key", "credentials: true"];
            assert!(status == 204 && parts.iter().all(|it| head.contains(it)), "{head}");
        }
        for (request, token, status) in [
            ("GET /me", ADA, 200),
            ("GET /me", "a: b", 401),
            ("GET /me", "authorization: Bearer down.1", 503),
            ("GET /fail", ADA, 504),
            ("GET /api/rooms/7", "a: b", 200),
            ("GET /raft/v1/openapi.json", ADA, 200),
            (WRITE, ADA, 415),
        ] {
            let response = send(request, &[APP, token]);
            assert!(response.status == status && response.head.contains(ALLOWED), "{request} {response:?}");
            assert!(response.head.contains("vary: origin") && response.head.contains("expose-headers: "));
        }
        let cookie = "cookie: token=ada.1";
        for other in ["https://app.example.org", "http://app.example", "null", "https://localhost:1"] {
            for request in ["POST /api/rooms/7", "GET /api/rooms/7", "OPTIONS /me", WRITE] {
                let refusal = send(request, &[&format!("origin: {other}"), cookie, asks[0]]);
                assert!(refusal.status == 403 && !refusal.head.contains("access-control"), "{refusal:?}");
            }
        }
        for (origin, site, status) in [
            ("origin: http://localhost", "a: b", 200),
            ("origin: https://proxy.example", "sec-fetch-site: same-origin", 200),
            ("origin: http://localhost", "sec-fetch-site: cross-site", 403),
        ] {
            assert_eq!(send("POST /api/rooms/7", &[origin, site, cookie]).status, status, "{origin} {site}");
        }
        assert_eq!(send("GET /me", &["cookie: token=ada.1; token=bob.1"]).status, 401);
        let refusal = send("GET /raft/v1/status", &[APP, ADA]);
        assert!(refusal.status == 403 && !refusal.head.contains("access-control"), "{refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_streams_of_callers_leave_connections_for_operators() {
    if let Ok(task) = env::var("CROWDED_TASK") {
        let (data, address): (&Path, &str) = serde_json::from_str(&task).unwrap();
        let settings = settings(data, &[("address", address)]);
        serve((Form::Memory, Framework::Actix), settings, login(Arc::default())).await.unwrap();
        return pending().await;
    }
    let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit -n 256 && exec "$0" "$@""#]).arg(env::current_exe().unwrap());
    command.args(["--exact", "login::pages::the_streams_of_callers_leave_connections_for_operators"]);
    command.env("CROWDED_TASK", serde_json::to_string(&(directory.path(), &address)).unwrap());
    let _node = Process::spawn(command.stdout(Stdio::null())).unwrap();
    let follow = |_| {
        let mut stream = connect(&address);
        stream.write_all(head("GET /ticks", &[ADA]).as_bytes()).unwrap();
        read_until(&mut stream, "\r\n\r\n");
        stream
    };
    assert!(!call(&address, "GET /raft/v1/cluster", &[], "").body.contains("connections_full"));
    let _streams = Vec::from_iter((0..256).map(follow));
    let refusal = exchange(connect(&address), QUERY, &[APP, ADA, JSON], BALANCE);
    assert!(refusal.status == 503 && refusal.head.contains(ALLOWED), "{refusal:?}");
    let metrics = call(&address, "GET /metrics", &[], "").body;
    let value =
        |name| metrics.lines().find_map(|it| it.strip_prefix(name)?.parse::<f64>().ok()).expect(&metrics);
    let limit = value("raft_client_connections_max ");
    assert!(limit > 10.0 && value("raft_client_connections ") >= limit, "{metrics}");
    assert!(call(&address, "GET /raft/v1/cluster", &[], "").body.contains("connections_full"));
    assert_eq!(call(&address, "POST /reset", &[], "").parts(), (200, "reset"));
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn in_a_browser_only_a_listed_origin_writes_with_a_token_or_a_cookie() {
    let page = "<!doctype html><script>document.cookie = 'token=ada.1'</script>";
    let [listed, other] =
        [(); 2].map(|()| format!("http://{}", mock::always("200 OK\r\ncontent-type: text/html", page)));
    let cluster = cluster(Form::Memory, Framework::Axum, login(Arc::default()).with_origins([&listed]));
    let (browser, address) = (Browser::start(), cluster.address(1));
    call(&address, QUERY, &[ADA, JSON], BALANCE);
    let write = |key: u32, token: &str, credentials: &str| {
        let headers =
            json!({ "content-type": "application/json", "idempotency-key": key, "authorization": token });
        let options =
            json!({ "method": "POST", "headers": headers, "body": DEPOSIT, "credentials": credentials });
        let show = "async it => `${it.status} ${it.headers.has('raft-from-node')}`, () => 'failed'";
        let script = format!("return fetch('http://{address}/raft/v1/write', {options}).then({show})");
        eventually(|| Some(browser.run(&script)).filter(|it| !it.to_string().contains("50")))
    };
    browser.command("url", &json!({ "url": listed }));
    assert_eq!(write(1, "Bearer ada.1", "omit"), "200 true");
    assert_eq!(write(2, "", "include"), "200 true");
    assert_eq!(write(3, "Bearer wrong", "omit"), "401 false");
    browser.command("url", &json!({ "url": other }));
    assert_eq!([write(4, "Bearer ada.1", "omit"), write(5, "", "include")], ["failed", "failed"]);
    assert_eq!(call(&address, QUERY, &[ADA, JSON], BALANCE).body, "20\n");
}
