//! A client for the JSON API that etcd and the example share.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use crate::{Result, cluster::Cluster, http::Http};

/// The key that all clients watch, in Base64. The other writes don't change it.
pub const WATCHED: &str = "bmV3cw==";

/// etcd keeps every revision, and rejects writes once it exceeds this quota.
pub const ETCD_QUOTA: &str = "--quota-backend-bytes 8589934592";

/// The precision with which a benchmark measures the time without a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the body of a put to the key with this number.
pub fn put_body(key: u32, value: &[u8]) -> Value {
    json!({ "key": STANDARD.encode(format!("key{key:08}")), "value": STANDARD.encode(value) })
}

/// Returns the revision of the change.
pub fn put(node: &Http, body: &Value) -> Result<u64> {
    revision(&node.post_json("/v3/kv/put", body)?)
}

pub fn revision(response: &Value) -> Result<u64> {
    Ok(response["header"]["revision"].as_str().ok_or("the response has no revision")?.parse()?)
}

fn find_leader(cluster: &Cluster) -> Result<usize> {
    let leads = |node: &usize| {
        let status = cluster.http(*node).post_json("/v3/maintenance/status", &json!({})).unwrap_or_default();
        status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
    };
    let mut running = cluster.voters().filter(|node| cluster.processes.running(*node).is_some());
    Ok(running.find(leads).ok_or("no node leads")?)
}

/// Waits until a running node says that it leads.
pub fn wait_for_election(cluster: &Cluster) -> Result<usize> {
    cluster.retry_every(POLL_INTERVAL, || find_leader(cluster))
}

/// Waits until a leader accepts a write. Returns that node, and the revision of the write.
pub fn wait_for_write(cluster: &Cluster) -> Result<(usize, u64)> {
    let body = json!({ "key": STANDARD.encode("ready"), "value": "" });
    cluster.retry_every(POLL_INTERVAL, || {
        let leader = find_leader(cluster)?;
        Ok((leader, put(&cluster.http(leader), &body)?))
    })
}

/// Waits until every node has applied a new write.
pub fn wait_until_caught_up(cluster: &Cluster) -> Result {
    let (_, written) = wait_for_write(cluster)?;
    let read = json!({ "key": WATCHED, "serializable": true });
    cluster.voters().try_for_each(|node| {
        cluster.retry(|| match revision(&cluster.http(node).post_json("/v3/kv/range", &read)?)? {
            own if own >= written => Ok(()),
            own => Err(format!("node {node} has the revision {own} instead of {written}").into()),
        })
    })
}

/// A connection that watches [`WATCHED`].
pub struct Watch {
    connection: TcpStream,
    received: String,
}

impl Watch {
    /// Watches from revision `first` on. 0 means the next revision.
    pub fn open(address: &str, first: u64) -> Result<Watch> {
        let mut connection = TcpStream::connect(address)?;
        connection.set_read_timeout(Some(WATCH_TIMEOUT))?;
        let body = json!({ "create_request": { "key": WATCHED, "start_revision": first } }).to_string();
        let head = format!("POST /v3/watch HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}", body.len());
        connection.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        let mut watch = Watch { connection, received: String::new() };
        watch.wait_for("\"created\"")?;
        Ok(watch)
    }

    /// Reads until a text has arrived.
    pub fn wait_for(&mut self, text: &str) -> Result {
        let mut buffer = [0; 4096];
        while !self.received.contains(text) {
            match self.connection.read(&mut buffer)? {
                0 => return Err(format!("the node has closed a watch: {}", self.received).into()),
                length => self.received += &String::from_utf8_lossy(&buffer[..length]),
            }
        }
        Ok(())
    }

    /// Waits for the events with these revisions. Fails if one is missing, or if there are more.
    pub fn expect(&mut self, revisions: &[u64]) -> Result {
        for revision in revisions {
            self.wait_for(&format!("\"mod_revision\":\"{revision}\""))?;
        }
        if self.received.matches("mod_revision").count() > revisions.len() {
            return Err(format!("a watch has received too many events: {}", self.received).into());
        }
        Ok(())
    }
}
