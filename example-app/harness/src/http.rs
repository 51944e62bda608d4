//! HTTP clients without TLS.

use std::{
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns an HTTP client that keeps its connections open, and treats every status as a response.
#[cfg(feature = "network")]
pub fn agent(timeout: Duration) -> ureq::Agent {
    let config = ureq::Agent::config_builder().timeout_global(Some(timeout));
    let config = config.max_idle_connections(256).max_idle_connections_per_host(64);
    config.http_status_as_error(false).proxy(None).build().into()
}

/// Sends a request such as `GET /path` on a new connection, and returns the whole response.
///
/// Each line of `headers` ends with CRLF. This function adds no `host` header.
pub fn send(address: impl ToSocketAddrs, request: &str, headers: &str, body: &str) -> String {
    try_send(address, request, headers, body).expect("the server responds with text")
}

/// Does the same as [`send`] for a server that may be down.
pub fn try_send(address: impl ToSocketAddrs, request: &str, headers: &str, body: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write(&mut stream, request, &format!("{headers}connection: close\r\n"), body)?;
    io::read_to_string(stream)
}

fn write(stream: &mut TcpStream, request: &str, headers: &str, body: &str) -> io::Result<()> {
    let length = body.len();
    stream.write_all(
        format!("{request} HTTP/1.1\r\n{headers}content-length: {length}\r\n\r\n{body}").as_bytes(),
    )
}

/// Reads until the received text ends with `end`.
pub fn read_until(stream: &mut impl Read, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap_or_else(|error| panic!("{error} after {text:?}"));
        text.push(byte[0].into());
    }
    text
}
