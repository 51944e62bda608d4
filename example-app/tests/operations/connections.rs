//! Misbehaving clients must not harm a node.

use std::{fs, io::Write, net::TcpStream, time::Duration};

use super::{PROGRAM, harness::Cluster};

/// Starts a cluster of one node, whose process has this limit (see `ulimit` of the shell).
fn node_with_limit(ulimit: &str) -> Cluster {
    let mut cluster = Cluster::new(PROGRAM, 1);
    let shell = ["sh", "-c", &format!("ulimit {ulimit}; exec \"$@\""), "sh"];
    cluster.under.insert(1, shell.map(str::to_owned).to_vec());
    // Use small log files, so that the log soon has to open new ones.
    cluster.flags = ["--segment-bytes", "65536"].map(str::to_owned).to_vec();
    cluster.start(1);
    cluster.wait_for_leader(Duration::from_secs(20));
    cluster
}

#[test]
fn clients_cannot_use_up_the_file_descriptors_of_the_log() {
    let cluster = node_with_limit("-n 200");
    let value = "v".repeat(8000);
    let put = |number: usize| cluster.put(1, &format!("key {number}"), &value).0;
    // This opens a connection, which later puts reuse.
    assert_eq!(put(0), 200);
    let unfinished = |_| {
        let mut client = TcpStream::connect(cluster.address(1)).expect("the node accepts connections");
        let sent =
            client.write_all(b"POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\n{");
        sent.expect("the request can be sent");
        client
    };
    let _clients: Vec<TcpStream> = (0..250).map(unfinished).collect();
    for number in 1..50 {
        assert_eq!(put(number), 200);
    }
}

#[test]
fn a_node_raises_its_limit_on_open_files() {
    let cluster = node_with_limit("-Sn 100");
    let limits =
        fs::read_to_string(format!("/proc/{}/limits", cluster.process(1))).expect("the program runs");
    let line =
        limits.lines().find_map(|line| line.strip_prefix("Max open files")).expect("the limit is listed");
    let words: Vec<&str> = line.split_whitespace().collect();
    assert_ne!(words[0], "100");
    assert_eq!(words[0], words[1], "the soft limit equals the hard limit");
}
