//! A TCP proxy that adds latency. It uses threads, because tokio rounds timers up to a millisecond.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

/// Returns an address that forwards to `target` until the process ends.
pub fn start(target: String, round_trip: Duration) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // If the target does not listen yet, the connection closes, and the node retries.
            let _ = TcpStream::connect(&target).and_then(|server| {
                forward(client.try_clone()?, server.try_clone()?, round_trip / 2)?;
                forward(server, client, round_trip / 2)
            });
        }
    });
    address
}

/// Reads while earlier bytes still wait, so that delays do not add up.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    // At the limit, TCP applies backpressure.
    let (sender, chunks) = mpsc::sync_channel(4096);
    thread::spawn(move || {
        let mut buffer = [0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}
