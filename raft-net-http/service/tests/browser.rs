//! A page from another origin uses a public API in a real browser.

mod forms;

use raft_harness::{browser::Browser, mock, wait_until};
use raft_service::{
    Error, ErrorKind, EventStream, LastEventId, Service,
    actix_web::{HttpRequest, HttpResponse, middleware::DefaultHeaders},
    testing::Cluster,
    web,
};
use serde_json::{Value, json};

use crate::{
    board::Board,
    sharded::until,
    support::{TIMEOUT, connect, exchange},
};

const COOKIE: &str = "user=7f3a";

/// `call` returns the status, 0 if the browser hides the response, or `failed`.
const PAGE: &str = "<!doctype html><script>
    const call = (url, options) =>
        fetch(url, { method: 'POST', credentials: 'include', signal: AbortSignal.timeout(20000), ...options })
            .then(response => response.status, () => 'failed');
    const feeds = [];
    function follow(url) {
        const feed = { seen: [], opened: 0 }, source = new EventSource(url, { withCredentials: true });
        source.onopen = () => feed.opened++;
        source.onmessage = event => feed.seen.push(JSON.parse(event.data));
        source.addEventListener('behind', () => feed.seen.push('behind'));
        feeds.push(feed);
    }
</script>";

async fn login(password: String) -> HttpResponse {
    match password.as_str() {
        "sesame" => HttpResponse::Ok().insert_header(("set-cookie", format!("{COOKIE}; HttpOnly"))).finish(),
        _ => HttpResponse::Unauthorized().finish(),
    }
}

fn check_login(request: &HttpRequest) -> Result<(), Error> {
    let is_known = request.headers().get("cookie").is_some_and(|cookie| cookie == COOKIE);
    if is_known { Ok(()) } else { Err(Error::new(ErrorKind::Unauthenticated, "log in")) }
}

async fn post(raft: Service<Board>, request: HttpRequest, text: String) -> Result<String, Error> {
    check_login(&request)?;
    Ok(raft.write(text).await?.to_string())
}

async fn feed(raft: Service<Board>, request: HttpRequest, after: LastEventId) -> Result<EventStream, Error> {
    check_login(&request)?;
    Ok(EventStream::new(raft.follow::<String>(after.number()).await, |event| Some(event.value)))
}

fn start(origin: String) -> Cluster<Service<Board>> {
    Cluster::start(async move |settings| {
        let raft = Service::builder(Board::default()).settings(settings).start().await?;
        let origin = origin.clone();
        tokio::spawn(raft.clone().with_public_routes("/api").with_client_routes().serve(move |app| {
            let cors = DefaultHeaders::new()
                .add(("access-control-allow-origin", origin.as_str()))
                .add(("access-control-allow-credentials", "true"));
            let api = web::scope("/api")
                .route("/login", web::post().to(login))
                .route("/post", web::post().to(post))
                .route("/feed", web::get().to(feed));
            app.service(api.wrap(cors));
        }));
        Ok(raft)
    })
}

fn call(browser: &Browser, address: &str, path: &str, options: &Value) -> Value {
    browser.run(&format!("return call('http://{address}{path}', {options})"))
}

async fn assert_the_framework_is_closed(browser: &Browser, raft: &Service<Board>, address: &str) {
    let (write, snapshot, command) = ("/raft/v1/write", "/raft/v1/snapshot", r#""forged""#);
    // The first snapshot precedes all commands.
    let applied = raft.node().status().await.applied_index;
    let as_json = json!({ "body": command, "headers": { "content-type": "application/json" } });
    assert_eq!(call(browser, address, write, &as_json), "failed");
    assert_eq!(call(browser, address, "/raft/v1/status", &json!({ "method": "GET" })), "failed");
    // These requests have no preflight, so only the node can refuse them.
    assert_eq!(call(browser, address, write, &json!({ "mode": "no-cors", "body": command })), 0);
    assert_eq!(call(browser, address, snapshot, &json!({ "mode": "no-cors" })), 0);

    let is_written = |board: &Board| board.1.contains_key("forged");
    let expect_effects = async |expected: bool| {
        until(async || raft.read(is_written).await.inspect(|it| assert_eq!(*it, expected)).is_ok()).await;
        let latest = raft.node().status().await.snapshot;
        assert_eq!(latest.is_some_and(|it| it.last.index >= applied), expected);
    };
    expect_effects(false).await;
    // The same requests work without a browser.
    let json = ["content-type: application/json"];
    for (path, headers, body) in [(write, &json[..], command), (snapshot, &[], "")] {
        until(async || exchange(connect(address), &format!("POST {path}"), headers, body).status == 200)
            .await;
    }
    expect_effects(true).await;
}

#[tokio::test]
#[ignore = "needs Chromium and chromedriver"]
async fn a_page_of_another_origin_follows_the_feed_across_a_kill_and_reaches_only_public_routes() {
    let origin = format!("http://{}", mock::always("200 OK\r\ncontent-type: text/html", PAGE));
    let (mut cluster, browser) = (start(origin.clone()), Browser::start());
    browser.command("url", &json!({ "url": origin }));
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    let address = cluster.address(follower);
    let send = |path: &str, body: &str| call(&browser, &address, path, &json!({ "body": body }));
    assert_eq!(send("/api/login", "wrong"), 401);
    assert_eq!(send("/api/post", "anonymous"), 401);
    assert_eq!(send("/api/login", "sesame"), 200);

    for id in [leader, follower] {
        browser.run(&format!("follow('http://{}/api/feed?after=0')", cluster.address(id)));
    }
    let texts = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    let post = |texts: &[&str]| {
        texts.iter().for_each(|text| wait_until(TIMEOUT, "a write", || send("/api/post", text) == 200));
    };
    let expect = |texts: &[&str]| {
        let last = json!(texts.last());
        let has_arrived = format!("return feeds.every(feed => feed.seen.includes({last}))");
        wait_until(TIMEOUT, "the last event", || browser.run(&has_arrived) == true);
        assert_eq!(browser.run("return feeds.map(feed => feed.seen)"), json!([texts, texts]));
    };
    post(&texts[..3]);
    expect(&texts[..3]);
    cluster.kill(leader);
    post(&texts[3..6]);
    cluster.restart(leader);
    post(&texts[6..]);
    expect(&texts);
    assert_eq!(browser.run("return feeds[0].opened > 1"), true, "the browser has reconnected");

    assert_the_framework_is_closed(&browser, cluster.node(follower), &address).await;
}
