//! Links to peers that hang, are slow, or disappear, and addresses without a node.

use std::{
    future::{pending, poll_fn},
    io::{Read, Write},
    net::TcpListener,
    task::Poll,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, future::join_all};
use raft_actor::{
    message::Envelope,
    transport::{Transport, TransportError},
};
use raft_actor_testkit::suite::transport::Collector;
use raft_net_http::{FrameLimits, HttpTransport};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::TcpStream,
    sync::oneshot,
    time::{sleep, timeout},
};
use tokio_tungstenite::{
    WebSocketStream, accept_hdr_async,
    tungstenite::{
        handshake::server::{Request, Response},
        http::HeaderValue,
    },
};

use crate::support::{CLUSTER, ONE, PATIENCE, Server, TWO, error_of, large, numbered, received, transport};

/// Returns a transport that gives up after half a second if a peer accepts no data.
fn impatient() -> HttpTransport {
    transport(CLUSTER, ONE).with_send_timeout(Duration::from_millis(500))
}

/// Starts a peer that accepts one link and then runs `then`. Returns its address.
async fn peer<F>(then: impl FnOnce(WebSocketStream<TcpStream>) -> F + Send + 'static) -> String
where
    F: Future<Output = ()> + Send,
{
    let listener = tokio::net::TcpListener::bind(crate::ports::reserve()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        drop(listener);
        let answer = |_: &Request, mut response: Response| {
            response.headers_mut().insert("raft-from-node", HeaderValue::from(2));
            response.headers_mut().insert("raft-release", HeaderValue::from_static("0.2.0"));
            Ok(response)
        };
        then(accept_hdr_async(stream, answer).await.unwrap()).await;
    });
    address
}

/// Starts a peer that reads this many MiB, and then nothing more. Its connection stays open.
async fn peer_that_stops_after(mebibytes: usize) -> String {
    peer(move |mut socket| async move {
        for _ in 0..mebibytes {
            sleep(Duration::from_millis(50)).await;
            socket.get_mut().read_exact(&mut vec![0; 1 << 20]).await.unwrap();
        }
        pending::<()>().await;
    })
    .await
}

#[tokio::test]
async fn a_link_breaks_if_the_peer_accepts_no_data() {
    let error_after = |mebibytes: usize, mut batch: Vec<Envelope>| async move {
        let address = peer_that_stops_after(mebibytes).await;
        let mut link = impatient().connect(TWO, &address).await.unwrap();
        let sent = timeout(PATIENCE, link.send(&mut batch)).await.expect("`send` returns in time");
        sent.unwrap_err().to_string()
    };
    // The data is in one message, or in many.
    let one = [0, 3].map(|mebibytes| error_after(mebibytes, vec![large(30)]));
    let many = [0, 3].map(|mebibytes| error_after(mebibytes, vec![large(1); 30]));
    let (one, many) = tokio::join!(join_all(one), join_all(many));
    for error in one.into_iter().chain(many) {
        assert!(error.contains("the other node has accepted no data for 500ms"), "{error}");
    }
}

#[tokio::test]
async fn a_link_breaks_if_the_peer_does_not_respond_to_a_ping() {
    // The peer's kernel buffers small messages, although the peer reads nothing.
    let mut link = impatient().connect(TWO, &peer_that_stops_after(0).await).await.unwrap();
    let error = error_of(&mut link).await;
    assert!(error.contains("the other node has not responded to a ping for 500ms"), "{error}");
}

#[tokio::test]
async fn a_slow_peer_has_enough_time() {
    let address = peer(|mut socket| async move {
        while let Some(Ok(_)) = socket.next().await {
            sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    let sender = transport(CLUSTER, ONE).with_send_timeout(Duration::from_secs(1));
    let mut link = sender.connect(TWO, &address).await.unwrap();
    let started = Instant::now();
    link.send(&mut vec![large(1); 24]).await.unwrap();
    assert!(started.elapsed() > Duration::from_secs(1), "the peer is slow enough for this test");
}

/// Returns the address of a path to `target` that carries 80 KB/s for seven seconds, and is fast afterwards.
async fn slow_path(target: String) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut from_sender, mut to_sender) = listener.accept().await?.0.into_split();
        let (mut from_peer, mut to_peer) = TcpStream::connect(target).await?.into_split();
        tokio::spawn(async move { copy(&mut from_peer, &mut to_sender).await });
        let mut buffer = vec![0; 4000];
        for _ in 0..140 {
            let length = from_sender.read(&mut buffer).await?;
            to_peer.write_all(&buffer[..length]).await?;
            sleep(Duration::from_millis(50)).await;
        }
        copy(&mut from_sender, &mut to_peer).await
    });
    address
}

#[tokio::test]
async fn a_link_stays_open_while_its_data_trickles_in() {
    // A ping waits behind the small message. With the large one, the full buffers accept nothing for long.
    let transfers = [1, 12].map(async |mebibytes| {
        let inbox = Collector::new();
        let server = Server::node_2(inbox.clone());
        let sender = transport(CLUSTER, ONE).with_send_timeout(Duration::from_secs(3));
        let mut link = sender.connect(TWO, &slow_path(server.address()).await).await.unwrap();
        link.send(&mut vec![large(mebibytes)]).await?;
        for number in 0..12 {
            sleep(Duration::from_millis(500)).await;
            link.send(&mut vec![numbered(number)]).await?;
        }
        Ok::<_, TransportError>(received(&inbox, 13).await.len())
    });
    let counts = join_all(transfers).await;
    assert!(matches!(counts[..], [Ok(13), Ok(13)]), "{counts:?}");
}

#[tokio::test]
async fn an_idle_link_stays_open() {
    let inbox = Collector::new();
    let server = Server::node_2(inbox.clone());
    let mut link = impatient().connect(TWO, &server.address()).await.unwrap();
    // The link sends a ping with the second message, because a second has passed. The third message comes
    // after the timeout of this ping, but the peer has replied in time.
    for (number, pause) in [0, 1050, 600].into_iter().enumerate() {
        sleep(Duration::from_millis(pause)).await;
        link.send(&mut vec![numbered(number as u64)]).await.unwrap();
    }
    assert_eq!(received(&inbox, 3).await, [0, 1, 2].map(numbered));
}

#[tokio::test]
async fn an_idle_link_reports_that_the_peer_has_closed_it() {
    let (close, closing) = oneshot::channel::<()>();
    let address = peer(|socket| async move {
        let _socket = socket;
        let _ = closing.await;
    })
    .await;
    let mut link = impatient().connect(TWO, &address).await.unwrap();
    let is_closed = poll_fn(|task| Poll::Ready(link.poll_closed(task).is_ready())).await;
    assert!(!is_closed);
    close.send(()).unwrap();
    let error = timeout(PATIENCE, poll_fn(|task| link.poll_closed(task))).await.unwrap();
    assert!(matches!(error, TransportError::Unreachable { peer: TWO, .. }), "{error}");
    let mut batch = vec![numbered(1)];
    link.send(&mut batch).await.unwrap_err();
    assert_eq!(batch, [numbered(1)], "a failed send does not change the batch");
    let connected = impatient().connect(TWO, &address).await;
    assert!(matches!(connected, Err(TransportError::NotListening { peer: TWO, .. })));
}

#[tokio::test]
async fn a_link_is_broken_after_a_cancelled_send() {
    let address = peer_that_stops_after(0).await;
    let mut link = transport(CLUSTER, ONE).connect(TWO, &address).await.unwrap();
    timeout(Duration::from_millis(200), link.send(&mut vec![large(30)])).await.unwrap_err();
    let error = link.send(&mut vec![numbered(1)]).await.unwrap_err().to_string();
    assert!(error.contains("an earlier send has failed or was cancelled"), "{error}");
}

#[tokio::test]
async fn a_message_that_is_too_large_for_a_frame_is_an_error() {
    let server = Server::node_2(Collector::new());
    let sender = transport(CLUSTER, ONE).with_limits(FrameLimits::default().with_frame_bytes_max(1000));
    let mut link = sender.connect(TWO, &server.address()).await.unwrap();
    let error = link.send(&mut vec![large(1)]).await.unwrap_err().to_string();
    assert!(error.contains("does not fit into a frame of at most 1000"), "{error}");
}

#[tokio::test]
async fn a_server_that_is_not_a_node_is_named_as_such() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
        let response =
            "HTTP/1.1 404 Not Found\r\ncontent-type: text/html\r\ncontent-length: 9\r\n\r\n<p>no</p>";
        stream.write_all(response.as_bytes()).unwrap();
    });
    match transport(CLUSTER, ONE).connect(TWO, &address).await.map(|_| ()) {
        Err(TransportError::Refused { reason, .. }) => {
            assert_eq!(reason, "the server there responded to /raft/v1/link with 404 Not Found");
        }
        other => panic!("{other:?}"),
    }
    serving.join().unwrap();
}

#[tokio::test]
async fn an_invalid_address_is_an_error() {
    for address in ["", "nonsense", "127.0.0.1", "127.0.0.1:99999", "a b:1", "http://x/", "\u{0}:1"] {
        let connected = transport(CLUSTER, ONE).connect(TWO, address).await;
        assert!(matches!(connected, Err(TransportError::Unreachable { .. })), "{address:?}");
    }
}

#[tokio::test]
async fn connecting_to_a_server_that_never_responds_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let sender = HttpTransport::new(CLUSTER, ONE).with_connect_timeout(Duration::from_millis(300));
    let started = Instant::now();
    let connected = timeout(PATIENCE, sender.connect(TWO, &address)).await.unwrap();
    assert!(matches!(connected, Err(TransportError::Unreachable { .. })));
    assert!(started.elapsed() >= Duration::from_millis(300));
}
