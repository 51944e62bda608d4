//! The Rust client, `raftctl` and a browser as users of the template.

use std::{
    error::Error,
    fs,
    future::ready,
    process,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use raft_harness::{Processes, any_program::raftctl, browser::Browser, mock, wait_for, wait_until};
use raft_service::{Client, ClientConfig, ConnectOptions, Interface, connect};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(90);

fn start(nodes: &mut Processes, node: usize, flags: &[&str]) {
    let mut command = process::Command::new(env!("CARGO_BIN_EXE_template"));
    command.args(nodes.node_flags(node, nodes.nodes().count())).args(flags);
    let certs = nodes.path(&format!("certs/node-{node}"));
    command.arg("--webhook=stderr").envs(certs.exists().then_some(("RAFT_CERTS", certs)));
    nodes.spawn(node, command).unwrap();
}

/// A hold that runs twice has the output `taken`.
fn hold(seat: &str) -> Value {
    json!({ "type": "hold", "seat": seat, "seconds": 600 })
}

type Command = Value;
type Output = Value;
type Query = Value;
type Answer = Value;

async fn log_in(
    addresses: Vec<String>,
    ca_directory: &str,
    file: String,
) -> Result<Client<Interface<Command, Output, Query, Answer>>, Box<dyn Error>> {
    let config = ClientConfig::default().with_deadline(TIMEOUT);
    // ANCHOR: login
    let options = ConnectOptions::from(config).with_certificates(ca_directory)?;
    let options = options.with_login(move || ready(fs::read_to_string(&file)));
    let client = connect::<Interface<Command, Output, Query, Answer>>(addresses, options).await?;
    // ANCHOR_END: login
    Ok(client)
}

#[test]
fn each_write_counts_once_over_tls_across_kills_and_a_refreshed_token() {
    let mut nodes = Processes::new(3);
    let path = |name| nodes.path(name).display().to_string();
    let (certs, operator, public, token) =
        (path("certs"), path("certs/operator"), path("public"), path("token"));
    let names = ["--node=1=127.0.0.1", "--node=2=127.0.0.1", "--node=3=127.0.0.1"];
    let new = ["raftctl", "certs", "new", "--cluster=1", &certs].into_iter().chain(names);
    raftctl::commands::run(new.map(Into::into), &mut Vec::new()).unwrap();
    fs::create_dir(&public).unwrap();
    fs::copy(path("certs/client/ca.pem"), path("public/ca.pem")).unwrap();
    fs::write(&token, "old\n").unwrap();
    nodes.nodes().for_each(|node| start(&mut nodes, node, &["--api-users=ada=old,ada=new"]));
    let all = nodes.addresses().join(",");
    wait_for(TIMEOUT, "the cluster", || raftctl(&all, &["--certs", &operator, "init"]).ok());

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(log_in(nodes.addresses(), &public, token.clone())).unwrap();
    let (count, is_done) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let tasks = [(); 8].map(|()| {
        let (client, count, is_done) = (client.clone(), count.clone(), is_done.clone());
        runtime.spawn(async move {
            while !is_done.load(Relaxed) {
                let seat = count.fetch_add(1, Relaxed).to_string();
                assert_eq!(client.write(hold(&seat)).await, Ok(json!({ "type": "held" })));
            }
        })
    });
    // One of them leads. The restarted nodes know only the new token.
    for node in nodes.nodes() {
        raftctl(&all, &["--certs", &operator, "health", "--wait", "1m"]).unwrap();
        let before = count.load(Relaxed);
        wait_until(TIMEOUT, "further writes", || count.load(Relaxed) > before + 20);
        nodes.kill(node);
        fs::write(nodes.path("next"), "new").and_then(|()| fs::rename(nodes.path("next"), &token)).unwrap();
        start(&mut nodes, node, &["--api-users=ada=new"]);
    }
    is_done.store(true, Relaxed);
    tasks.into_iter().for_each(|task| runtime.block_on(task).unwrap());

    raftctl(&all, &["--certs", &operator, "health", "--wait", "1m"]).unwrap();
    let as_ada = |command, request: Value| {
        raftctl(&all, &["--certs", &public, command, "--login-file", &token, &request.to_string()]).unwrap()
    };
    assert!(as_ada("write", hold("A1")).contains("held") && as_ada("write", hold("A1")).contains("taken"));
    assert!(as_ada("query", json!({ "type": "seat", "seat": "A1" })).contains("yours"));
    let refusal = raftctl(&all, &["--certs", &operator, "write", &hold("A2").to_string()]).unwrap_err();
    assert_eq!(refusal.exit_code(), 1, "{refusal}");
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_page_of_another_origin_follows_the_events_of_its_user() {
    let page =
        format!("<!doctype html><script>{}</script>", include_str!("../../examples/tickets/follow.js"));
    let origin = format!("http://{}", mock::always("200 OK\r\ncontent-type: text/html", &page));
    let (mut nodes, browser) = (Processes::new(1), Browser::start());
    start(&mut nodes, 1, &["--api-users=ada=ada,bob=bob", "--insecure", "--origins", &origin]);
    let address = nodes.address(1);
    raftctl(&address, &["health", "--wait", "1m"]).unwrap();
    for (user, seat) in [("bob", "B1"), ("ada", "A: \u{2028}1")] {
        let token = nodes.path("token").display().to_string();
        fs::write(&token, user).unwrap();
        for request in [hold(seat), json!({ "type": "confirm", "seat": seat })] {
            raftctl(&address, &["write", "--login-file", &token, &request.to_string()]).unwrap();
        }
    }
    browser.command("url", &json!({ "url": origin }));
    // The first token has expired.
    let options = "() => ({ headers: { authorization: `Bearer ${tokens.shift()}` } })";
    let follow = format!("follow(['http://{address}/events'], 0, show, {options})");
    let first =
        browser.run(&format!("const tokens = ['old', 'ada']; return new Promise(show => {{ {follow} }})"));
    assert_eq!(first, json!({ "type": "sold", "ticket": 2, "seat": "A: \u{2028}1", "user": "ada" }));
}
