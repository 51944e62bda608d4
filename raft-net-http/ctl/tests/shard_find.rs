//! `shard find` for an application whose routing keys are binary.

use std::{net::TcpListener, process::Command, thread};

use actix_web::{App, HttpServer, rt::System};
use raft_actor::shards::shard_of;
use raft_net_http::{Endpoint, ShardApi};

use crate::support::{CLUSTER, Nodes};

#[test]
fn a_command_finds_the_shard_of_a_binary_key_and_a_text_key_gets_a_note() {
    let (nodes, node) = Nodes::start_sharded();
    let api = ShardApi::new(&node, &Endpoint::new(CLUSTER, node.id(), nodes.groups(1).inbox()));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        let server = HttpServer::new(move || App::new().configure(api.routes())).workers(1).disable_signals();
        System::new().block_on(async { server.listen(listener).unwrap().run().await })
    });
    let find = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
        let output = command.args(["--node", &address, "shard", "find"]).args(arguments).output().unwrap();
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    };

    let shards =
        |number: u64| [shard_of(&number.to_le_bytes(), 12), shard_of(number.to_string().as_bytes(), 12)];
    let number = (0..100).find(|number| shards(*number)[0] != shards(*number)[1]).unwrap();
    let ([binary, text], key) = (shards(number), number.to_string());
    let (found, note) = find(&["--command", &key]);
    assert!(found.starts_with(&format!("The command belongs to shard {binary}, in group ")), "{found}{note}");
    assert_eq!(note, "");
    assert!(find(&["--command", &key, "--json"]).0.contains(&format!(r#""shard":{binary}"#)));

    let (found, note) = find(&[&key]);
    assert!(found.starts_with(&format!("The routing key {key} belongs to shard {text}, in ")), "{found}");
    assert!(note.contains("hashes the key as text") && note.contains("`--command`"), "{note}");

    for (command, cause) in [("{", "the command is not valid JSON"), (r#""seven""#, "expected u64")] {
        let (found, error) = find(&["--command", command]);
        assert!(found.is_empty() && error.contains(cause), "{found}{error}");
    }
}
