//! Servers that are not healthy nodes.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
};

/// Starts a server that calls `respond` with the first line of each request. Returns its address.
pub fn serve(respond: impl Fn(&str, &mut TcpStream) + Send + Sync + 'static) -> String {
    serve_on("127.0.0.1", respond)
}

/// Does the same on another address of this machine.
pub fn serve_on(host: &str, respond: impl Fn(&str, &mut TcpStream) + Send + Sync + 'static) -> String {
    let (listener, respond) = (TcpListener::bind((host, 0)).unwrap(), Arc::new(respond));
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, respond) = (BufReader::new(stream.unwrap()), respond.clone());
            thread::spawn(move || {
                let lines = stream.by_ref().lines().map_while(Result::ok);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                if stream.read_exact(&mut vec![0; length.unwrap_or(0)]).is_ok() && !head.is_empty() {
                    respond(&head[0], stream.get_mut());
                }
            });
        }
    });
    address
}

/// Sends a response that ends with the connection. `head` begins with the status.
pub fn send(stream: &mut TcpStream, head: &str, body: &str) {
    // The client may have given up.
    let _ = stream.write_all(format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}").as_bytes());
}

pub fn always(head: &str, body: &str) -> String {
    let (head, body) = (head.to_owned(), body.to_owned());
    serve(move |_, stream| send(stream, &head, &body))
}

/// Returns the addresses of servers that want a login. The targets of their redirects accept everything.
pub fn proxies() -> Vec<String> {
    let redirect = |status| {
        serve(move |request, stream| match request.contains("/login") {
            true => send(stream, "200 OK", r#"{"leader":1,"header":{"revision":"5"}}"#),
            false => send(stream, &format!("{status} x\r\nlocation: /login?secret"), ""),
        })
    };
    let mut proxies = Vec::from([301, 302, 303, 307, 308].map(redirect));
    proxies.push(always("200 OK\r\ncontent-type: text/html", "<html>Please log in</html>"));
    proxies.push(always("200 OK\r\ncontent-type: application/json", r#"{"login":"required"}"#));
    proxies.push(always("200 OK\r\ncontent-type: text/plain", ""));
    proxies.push(always("200 OK\r\ncontent-type: text/plain", "Please log in"));
    proxies
}

/// Clears the screen, sets the title, and reverses the text after it.
pub const ESCAPES: &str = "a\x1b[2J\x1b]0;title\x07\r\x08\x7f\u{9b}1m\u{202e}z";

#[track_caller]
pub fn assert_printable(text: &str) {
    assert!(!text.contains(|it: char| it != '\n' && it.is_control() || it == '\u{202e}'), "{text:?}");
}
