//! Long-lived requests to the routes of an application: the guard keeps them open until their token is
//! revoked.

use std::{
    fs,
    io::{self, Read, Write},
    net::TcpStream,
    sync::mpsc::{self, Receiver},
    time::Duration,
};

use actix_web::{HttpRequest, HttpResponse, body::SizedStream, rt, web};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use raft_actor_client::{CallerRole, tokens::create};
use raft_harness::http::read_until;
use raft_net_http::{RequestGuard, Tokens};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket, client::IntoClientRequest};

use crate::support::{PATIENCE, Server};

const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\n";

async fn echo_socket(request: HttpRequest, payload: web::Payload) -> actix_web::Result<HttpResponse> {
    let (response, mut session, mut messages) = actix_ws::handle(&request, payload)?;
    rt::spawn(async move {
        while let Some(Ok(actix_ws::Message::Text(text))) = messages.recv().await {
            let _ = session.text(text).await;
        }
    });
    // The task above is already waiting for a message when the guard sees the response.
    tokio::task::yield_now().await;
    Ok(response)
}

fn quiet() -> impl stream::Stream<Item = io::Result<Bytes>> {
    stream::iter([Ok(Bytes::from("first"))]).chain(stream::pending())
}

/// Starts a server behind two guards, like a route with a guard of its own. Some routes report what they do.
fn start(guard: RequestGuard) -> (Server, Receiver<&'static str>) {
    let (report, reports) = mpsc::channel();
    let server = Server::start_at(([127, 0, 0, 1], 0).into(), move |config| {
        let waiting = report.clone();
        let wait = move || {
            waiting.send("waiting").unwrap();
            std::future::pending::<String>()
        };
        let flood = move |mut payload: web::Payload| {
            let report = report.clone();
            rt::spawn(async move {
                while let Some(Ok(_)) = payload.next().await {}
                report.send("the request body has ended")
            });
            let endless = stream::repeat(Bytes::from(vec![0; 1 << 16])).map(Ok::<_, io::Error>);
            async { HttpResponse::Ok().streaming(endless) }
        };
        let routes = web::scope("")
            .route("/socket", web::to(echo_socket))
            .route("/echo", web::to(async |body: web::Payload| HttpResponse::Ok().streaming(body)))
            .route("/length", web::to(async |body: Bytes| body.len().to_string()))
            .route("/quiet", web::to(async || HttpResponse::Ok().streaming(quiet())))
            .route("/download", web::to(async || HttpResponse::Ok().body(SizedStream::new(99, quiet()))))
            .route("/wait", web::to(wait))
            .route("/flood", web::to(flood));
        config.service(routes.wrap(guard.clone()).wrap(guard));
    });
    (server, reports)
}

fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

fn open(server: &Server, request: &str, token: &str, headers: &str) -> TcpStream {
    let mut stream = connect(server);
    let head =
        format!("{request} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    stream
}

/// Returns what arrives until the server closes the connection.
fn rest(mut stream: &TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("the server closes the connection");
    text
}

fn open_socket(server: &Server, token: &str) -> WebSocket<TcpStream> {
    let mut request = "ws://localhost/socket".into_client_request().unwrap();
    request.headers_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    tungstenite::client(request, connect(server)).unwrap().0
}

fn assert_echo(socket: &mut WebSocket<TcpStream>, text: &str) {
    socket.send(Message::text(text)).unwrap();
    assert!(socket.read().unwrap() == Message::text(text));
}

#[test]
fn only_a_stream_that_the_application_accepts_outlives_the_limits_of_a_body() {
    let limits = RequestGuard::local().with_body_timeout(Duration::from_millis(300)).with_body_budget(1000);
    let (server, _) = start(limits);
    let mut socket = open_socket(&server, "");
    let mut echo = open(&server, "POST /echo", "", "transfer-encoding: chunked\r\n");
    read_until(&mut echo, "\r\n\r\n");

    // This request begins later, so its timeout proves that the deadlines of the others have passed.
    let claim = open(&server, "GET /length", "", UPGRADE);
    assert!(rest(&claim).starts_with("HTTP/1.1 408"));
    let large = "a".repeat(20_000);
    for _ in 0..3 {
        assert_echo(&mut socket, &large);
        write!(echo, "{:x}\r\n{large}!\r\n", large.len() + 1).unwrap();
        read_until(&mut echo, "!");
    }

    let (server, _) = start(RequestGuard::local().with_body_budget(1000));
    let mut claim = open(&server, "GET /length", "", UPGRADE);
    claim.write_all(large.as_bytes()).unwrap();
    assert_eq!(read_until(&mut claim, "\r\n"), "HTTP/1.1 413 Payload Too Large\r\n");
}

#[test]
fn revoking_or_lowering_a_token_ends_its_requests_and_no_others() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens");
    let [(token, line), (other, other_line)] = [(); 2].map(|()| create(CallerRole::Client).unwrap());
    let raised = other_line.replace("client", "operator");
    for replacement in [String::new(), line.replace("client", "viewer"), line.replace("client", "clinet")] {
        fs::write(&file, format!("{line}\n{other_line}\n")).unwrap();
        let tokens = Tokens::load(&file).unwrap();
        let guard = RequestGuard::local().with_tokens(tokens.clone()).with_body_timeout(2 * PATIENCE);
        let (server, reports) = start(guard);
        let (mut socket, mut kept) = (open_socket(&server, &token), open_socket(&server, &other));
        assert_echo(&mut socket, "before");
        let streams = [("GET /quiet", "first\r\n"), ("GET /download", "first")].map(|(request, first)| {
            let mut stream = open(&server, request, &token, "");
            read_until(&mut stream, first);
            stream
        });
        let mut unread = open(&server, "POST /flood", &token, "transfer-encoding: chunked\r\n");
        read_until(&mut unread, "\r\n\r\n");
        let mut waiting = open(&server, "GET /wait", &token, "");
        assert_eq!(reports.recv_timeout(PATIENCE), Ok("waiting"));

        fs::write(&file, format!("{replacement}\n{raised}\n")).unwrap();
        assert_eq!(tokens.reload().is_err(), replacement.starts_with("clinet"));
        for stream in streams.iter().chain([socket.get_ref()]) {
            assert_eq!(rest(stream), "", "the response must not look complete");
        }
        assert_eq!(reports.recv_timeout(PATIENCE), Ok("the request body has ended"));
        let response = read_until(&mut waiting, "}");
        assert!(response.contains("was revoked") && response.contains(r#""done":"maybe""#), "{response}");
        assert_echo(&mut kept, "after");
    }
}
