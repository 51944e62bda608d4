//! Large uploads at the same time.

use std::net::TcpStream;

use super::*;
use crate::support::eventually;

const TOKEN: &str = "authorization: Bearer ada";

/// Its values need more than a mebibyte.
fn objects(first: &str) -> String {
    format!("[\"{first}\"{}]", r#",{"x":1}"#.repeat(4000))
}

fn begin(node: &Single, request: &str, body: &str) -> TcpStream {
    let (mut stream, length) = (connect(&node.address), format!("content-length: {}", body.len()));
    stream.write_all((head(request, &[TOKEN, &length]) + body).as_bytes()).unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn large_requests_share_a_budget_that_anonymous_callers_cannot_take() {
    for framework in FRAMEWORKS {
        let node = Single::start(&[("upload_bytes_max", "1MiB")]).await;
        let login =
            Login::new(async |headers| Ok(headers.bearer()?.to_owned())).with_anonymous("POST", "/open");
        let raft = node.raft.clone().with_login(login).with_query_requests(|_: String, key: String| Ok(key));
        serve(framework, raft);
        let status = |request| node.send(request, &[TOKEN], &objects("pass")).status;
        let await_status = |request, expected| eventually(|| (status(request) == expected).then_some(()));
        let query = |kind, body: &str| node.send("POST /raft/v1/query", &[TOKEN, kind], body);
        let text = format!("{:?}", "k".repeat(30_000));

        let anonymous = begin(&node, "POST /open", &objects("hold"));
        await_status("POST /open", 503);
        // A text is charged with its real size, and not with the most that a body can become.
        let _text = begin(&node, "POST /hold", &format!("[\"hold\",{text}]"));
        assert_eq!([status("POST /hold"), query(JSON, &text).status, status("POST /hold")], [200; 3]);

        let known = begin(&node, "POST /hold", &objects("hold"));
        await_status("POST /hold", 503);
        for refusal in
            [query(JSON, &text), query("content-type: application/jsonl", &format!("{{\"body\":{text}}}"))]
        {
            assert!(
                refusal.json()["done"] == "no" && refusal.body.contains("upload_bytes_max"),
                "{refusal:?}"
            );
        }
        assert_eq!(node.send("POST /hold", &[TOKEN], "[1]").status, 200, "a small request never waits");
        drop((anonymous, known));
        await_status("POST /open", 200);
        await_status("POST /hold", 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_unfinished_bodies_of_anonymous_callers_leave_room_for_users() {
    let node = Single::start(&[]).await;
    let login = Login::new(async |headers| Ok(headers.bearer()?.to_owned())).with_anonymous("POST", "/open");
    serve(Framework::Actix, node.raft.clone().with_login(login));
    let (body, mut stalled) = (format!("[{:?}]", "k".repeat(2_000_000)), Vec::new());
    while send_bytes(&node, "POST /open", &[], body.as_bytes()).status == 200 {
        let mut stream = connect(&node.address);
        let _ = stream.write_all((head("POST /open", &["content-length: 2090000"]) + &body).as_bytes());
        stalled.push(stream);
        assert!(stalled.len() < 500, "the budget has no end");
    }
    assert_eq!(send_bytes(&node, "POST /hold", &[TOKEN], body.as_bytes()).status, 200);
}
