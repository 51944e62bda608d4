//! Sends puts and linearizable reads to etcd over gRPC.

use h2::client::SendRequest;
use http::{Request, Uri};
use raft_service::{
    tokio::{self, net::TcpStream},
    web::Bytes,
};

use crate::Result;

/// One HTTP/2 connection, which concurrent calls share.
#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Bytes>,
    put: Uri,
    range: Uri,
}

impl Connection {
    pub async fn open(address: &str) -> Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // With a large window, flow control does not delay responses.
        let (sender, connection) =
            h2::client::Builder::new().initial_connection_window_size(1 << 24).handshake(stream).await?;
        tokio::spawn(connection);
        let uri = |method: &str| format!("http://{address}/etcdserverpb.KV/{method}").parse();
        Ok(Connection { sender, put: uri("Put")?, range: uri("Range")? })
    }

    pub async fn put(&self, key: &str, value: &str) -> Result<()> {
        self.call(&self.put, encode(key, value)).await
    }

    /// A `RangeRequest` has the end of the range in place of the value. Without it, etcd reads a single key.
    pub async fn get(&self, key: &str) -> Result<()> {
        self.call(&self.range, encode(key, "")).await
    }

    async fn call(&self, uri: &Uri, message: Bytes) -> Result<()> {
        let request = Request::post(uri.clone()).header("content-type", "application/grpc");
        let request = request.header("te", "trailers").body(())?;
        let (response, mut stream) = self.sender.clone().ready().await?.send_request(request, false)?;
        stream.send_data(message, true)?;
        let (head, mut body) = response.await?.into_parts();
        while let Some(chunk) = body.data().await {
            body.flow_control().release_capacity(chunk?.len())?;
        }
        // A response without a message has its status in the headers.
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        match trailers.get("grpc-status") {
            Some(status) if status == "0" => Ok(()),
            _ => Err(format!("a request to etcd has failed: {trailers:?}").into()),
        }
    }
}

/// Returns a `PutRequest` in protobuf, after the compression flag and the length that gRPC adds.
fn encode(key: &str, value: &str) -> Bytes {
    let mut frame = Vec::with_capacity(key.len() + value.len() + 16);
    frame.extend([0; 5]);
    for (tag, field) in [(0x0a, key), (0x12, value)].into_iter().filter(|(_, field)| !field.is_empty()) {
        frame.push(tag);
        let mut length = field.len();
        while length >= 0x80 {
            frame.push(length as u8 | 0x80);
            length >>= 7;
        }
        frame.push(length as u8);
        frame.extend(field.as_bytes());
    }
    let length = frame.len() as u32 - 5;
    frame[1..5].copy_from_slice(&length.to_be_bytes());
    frame.into()
}
