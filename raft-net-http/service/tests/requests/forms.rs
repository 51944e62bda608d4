//! Headers, bodies and connections in other forms than the usual one.

use super::*;
use crate::support::read_until;

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_each_retry_appends_again_applies_once() {
    for framework in FRAMEWORKS {
        let (node, mut count) = (start(framework, &[]).await, 0);
        for request in [WRITE, "POST /once"] {
            let write = |key: &str| node.send(request, &[JSON, &format!("idempotency-key: {key}")], ADD);
            let long = "k".repeat(255);
            // The last two are not repetitions of the first two.
            for key in ["a", "b, c", r#""d, \"""#, &long, "a,a", "a, a, b"] {
                count += 1;
                for attempt in 1..=3 {
                    assert_eq!(write(&vec![key; attempt].join(", ")).body, format!("{count}\n"), "{key}");
                }
            }
            assert_eq!(write("a\r\nidempotency-key: a").status, 400);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_repeated_header_is_misread() {
    let node = start(Framework::Actix, &[]).await;
    let session = node.send("POST /raft/v1/session", &[JSON], "{}").json()["session"].to_string();
    let usual = [("raft-session", &*session), ("raft-sequence", "1"), ("raft-lowest-awaited", "1")];
    for (name, first) in usual.into_iter().chain([("raft-cluster-id", "1"), ("raft-group", "0")]) {
        let others = usual.iter().filter(|it| it.0 != name).map(|(name, value)| format!("{name}: {value}"));
        for repeated in
            [format!("{first}, 0"), format!("{first}, {first}"), format!("{first}\r\n{name}: 999")]
        {
            let headers = Vec::from_iter(others.clone().chain([format!("{name}: {repeated}")])).join("\r\n");
            let refusal = node.send(WRITE, &[JSON, &headers], ADD);
            assert!(refusal.status == 400 && refusal.body.contains(name), "{headers}: {refusal:?}");
        }
    }
    assert_eq!(node.send(WRITE, &["content-type: application/json, application/json"], ADD).status, 415);
    assert_eq!(node.send(WRITE, &[JSON, "raft-cluster-id: 1", "raft-cluster-id: 1"], ADD).body, "1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_form_that_no_route_reads() {
    let utf16 = |mark: &[u8]| [mark, &Vec::from_iter(ADD.encode_utf16().flat_map(u16::to_le_bytes))].concat();
    let forms: [(&str, &[u8], &str); 10] = [
        ("content-encoding: gzip", b"\x1f\x8b\x08\0", r#"Content-Encoding \"gzip"#),
        ("content-encoding: br", b"\x0b\x11\x80{}", r#"Content-Encoding \"br"#),
        ("a: b", b"\x1f\x8b\x08\0", "compressed with gzip"),
        ("a: b", &utf16(b"\xff\xfe"), "UTF-16"),
        ("a: b", &utf16(b""), "UTF-16"),
        ("a: b", b"{\"type\":\"Add\",\"key\":\"\xe9\",\"amount\":1", "not valid UTF-8"),
        ("a: b", b"type=Add&key=a", "URL-encoded form"),
        ("a: b", b"--boundary\r\n", "multipart"),
        ("a: b", b"'{type:Add}'", "single quotes"),
        ("a: b", b"<add/>", "XML"),
    ];
    for framework in FRAMEWORKS {
        let node = start(framework, &[]).await;
        for (request, kind) in
            [(WRITE, JSON), ("POST /once", JSON), (WRITE, "content-type: application/jsonl")]
        {
            for (header, body, name) in forms {
                let refusal = send_bytes(&node, request, &[kind, header, "idempotency-key: 1"], body);
                assert!(
                    refusal.status == 400 && refusal.body.contains(name),
                    "{request} {kind}: {refusal:?}"
                );
            }
        }
        let lines = format!("\nwrong\n{{\"body\":{ADD}}}\n");
        assert!(
            node.send(WRITE, &["content-type: application/jsonl"], &lines).body.contains(r#""result":1"#)
        );
        assert!(node.send(WRITE, &[JSON], "").body.contains("is empty"));
        assert!(node.send(WRITE, &[JSON, forms[0].0], r#"{"type":"Sub"}"#).body.contains("unknown variant"));
        let packed = "content-type: application/vnd.raft-actor.msgpack";
        assert!(send_bytes(&node, WRITE, &[packed], forms[0].1).body.contains("gzip"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_json_reads_and_fails_like_the_client_routes() {
    let (marked, float) = (format!("\u{feff}{ADD}"), ADD.replace('1', "1.0"));
    for framework in FRAMEWORKS {
        let node = start(framework, &[("body_bytes_max", "99")]).await;
        for (key, body) in [&marked, &float, &"1".repeat(100), &ADD.replace("key", "kay")].iter().enumerate()
        {
            let send = |request| node.send(request, &[JSON, &format!("idempotency-key: {key}")], body);
            let (ours, own) = (send(WRITE), send("POST /once"));
            match key < 2 {
                true => assert_eq!([ours.status, own.status], [200; 2], "{own:?}"),
                false => assert_eq!((own.status, own.json()), (ours.status, ours.json())),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_stalls_gets_a_json_error() {
    let nodes = [start(Framework::Actix, &[]).await, start(Framework::Axum, &[]).await];
    let streams = nodes.each_ref().map(|node| {
        let mut stream = connect(&node.address);
        stream.write_all((head("POST /hold", &["content-length: 9"]) + "[").as_bytes()).unwrap();
        stream
    });
    for refusal in streams.map(receive) {
        assert!(refusal.status == 408 && refusal.json()["done"] == "no", "{refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_to_an_offered_upgrade_announces_the_close() {
    let node = Single::start(&[]).await;
    let login = Login::new(async |headers| Ok(headers.bearer()?.to_owned()));
    serve(Framework::Actix, node.raft.clone().with_login(login));
    let (offer, token) =
        ("connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\n", "authorization: Bearer a\r\n");
    for (request, token) in [("GET /livez", ""), ("POST /taken", token), ("POST /taken", "")] {
        for offer in [offer, ""] {
            let mut stream = connect(&node.address);
            write!(stream, "{request} HTTP/1.1\r\nhost: localhost\r\n{offer}{token}\r\n").unwrap();
            let head = read_until(&mut stream, "\r\n\r\n");
            assert_eq!(head.contains("connection: close"), !offer.is_empty(), "{head}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reason_of_an_application_reaches_its_client_from_every_check() {
    let refusal = |reason| Error::new(ErrorKind::Forbidden, "no").with_reason(reason);
    for framework in FRAMEWORKS {
        let node = Single::start(&[]).await;
        let login =
            Login::new(async move |it| it.bearer().map(str::to_owned).map_err(|_| refusal("of_login")));
        let raft =
            node.raft.clone().with_login(login).with_command_check(move |_, _| Err(refusal("of_check")));
        let raft = raft.with_write_requests(|_: String, command: Command| Ok(command));
        serve(framework, raft.with_query_requests(move |_: String, ()| Err(refusal("of_query"))));
        let (token, lines) = ("authorization: Bearer a", "content-type: application/jsonl");
        for (request, headers, body, reason) in [
            ("POST /taken", &[][..], "", "of_login"),
            ("POST /taken", &[token], "", "room_taken"),
            (WRITE, &[token, JSON, "idempotency-key: 1"], ADD, "of_check"),
            ("POST /raft/v1/query", &[token, JSON], "null", "of_query"),
            ("POST /raft/v1/query", &[token, lines], r#"{"body":null}"#, "of_query"),
        ] {
            let body = node.send(request, headers, body).body;
            assert!(body.contains(&format!(r#""done":"no","reason":"{reason}""#)), "{body}");
        }
    }
}
