//! Generators and browsers use the example `tickets`. `.ci/run other_languages` installs them.

mod default_clients;
mod proxies;
mod python_recipe;
mod typescript;

use std::{
    collections::BTreeMap,
    fs, io,
    net::{Shutdown, TcpListener, TcpStream},
    process::{Command, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use raft_harness::{
    Processes, any_program::raftctl, browser::Browser, http::agent, mock, process::Process, wait_for,
    wait_until,
};
use raft_service::raft_actor_client::Operator;

use crate::programs::program;

const TIMEOUT: Duration = Duration::from_secs(90);
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/tickets");

fn start(nodes: &mut Processes, node: usize) {
    let mut command = Command::new(program("tickets"));
    command.args(nodes.node_flags(node, 3)).arg("--insecure");
    nodes.spawn(node, command).unwrap();
}

fn await_health(nodes: &Processes) {
    raftctl(&nodes.addresses().join(","), &["health", "--wait", "1m"]).unwrap();
}

/// `options` are those of `raftctl`. On a busy machine, the nodes can start later than one call waits.
fn create_cluster(nodes: &Processes, options: &[&str]) {
    wait_for(TIMEOUT, "the cluster", || raftctl(&nodes.address(1), &[options, &["init"]].concat()).ok());
}

fn cluster() -> Processes {
    let mut nodes = Processes::new(3);
    nodes.nodes().for_each(|node| start(&mut nodes, node));
    create_cluster(&nodes, &[]);
    await_health(&nodes);
    nodes
}

fn start_template(nodes: &mut Processes, node: usize, flags: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_template"));
    command.args(nodes.node_flags(node, nodes.nodes().count())).args(flags);
    command.args(["--api-users=ada=ada-token,ada=new-token", "--webhook=stderr"]);
    let certs = nodes.path(&format!("certs/node-{node}"));
    command.arg(if certs.exists() { format!("--certs={}", certs.display()) } else { "--insecure".into() });
    nodes.spawn(node, command).unwrap();
}

/// Returns a healthy cluster of the template, and the URL of each node.
fn template(count: usize, has_tls: bool, flags: &[&str]) -> (Processes, Vec<String>) {
    let mut nodes = Processes::new(count);
    let certs = nodes.path("certs").display().to_string();
    let operator = format!("--certs={certs}/operator");
    let options = Vec::from_iter(has_tls.then_some(&*operator));
    if has_tls {
        let names = ["--node=1=127.0.0.1", "--node=2=127.0.0.1", "--node=3=127.0.0.1"];
        let new = ["raftctl", "certs", "new", "--cluster=1", &certs].into_iter().chain(names);
        raftctl::commands::run(new.map(Into::into), &mut Vec::new()).unwrap();
    }
    nodes.nodes().for_each(|node| start_template(&mut nodes, node, flags));
    create_cluster(&nodes, &options);
    raftctl(&nodes.address(1), &[&options[..], &["health", "--wait", "1m"]].concat()).unwrap();
    let urls =
        nodes.addresses().iter().map(|it| format!("http{}://{it}", if has_tls { "s" } else { "" })).collect();
    (nodes, urls)
}

/// Runs shell commands in the directory of the cluster. `NODE` is the URL of a node.
fn run(nodes: &Processes, script: &str) {
    let mut command = Command::new("bash");
    command.args(["-ec", script]).current_dir(nodes.path("")).env("EXAMPLES", EXAMPLES);
    let output = command.env("NODE", format!("http://{}", nodes.address(1))).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{script}\n{text}");
}

#[test]
#[ignore = "needs openapi-python-client"]
fn a_generated_python_client_applies_each_write_once_under_leader_kills() {
    let mut nodes = cluster();
    run(&nodes, "openapi-python-client generate --fail-on-warning --url $NODE/raft/v1/openapi.json");
    let mut python = Command::new("python3");
    python.arg(format!("{EXAMPLES}/buy.py")).arg("1000").args(nodes.addresses()).stdout(Stdio::piped());
    let mut python = Process::spawn(python.env("PYTHONPATH", nodes.path("service-client"))).unwrap();
    let (operator, mut expected) = (Operator::new(nodes.addresses(), TIMEOUT), 1..);
    for ticket in python.lines().map(|line| line.unwrap().parse::<u32>().unwrap()) {
        assert_eq!(Some(ticket), expected.next());
        if ticket % 100 == 50 {
            // The client waits while the nodes start, so that it does not finish before the last kill.
            let leader = wait_for(TIMEOUT, "a leader", || operator.cluster().ok()?.leader).0 as usize;
            nodes.kill(leader);
            python.signal("STOP");
            start(&mut nodes, leader);
            await_health(&nodes);
            python.signal("CONT");
        }
    }
    assert!(python.wait_for_exit(TIMEOUT).success());
    assert_eq!(expected.next(), Some(1001));
    assert_eq!(operator.query(&serde_json::json!({ "show": "opera" })).unwrap(), 1000);
}

#[test]
#[ignore = "needs openapi-typescript, tsc and schemathesis"]
fn typescript_types_compile_and_schemathesis_finds_no_mismatch() {
    let nodes = cluster();
    run(&nodes, "openapi-typescript $NODE/raft/v1/openapi.json -o api.ts; cp $EXAMPLES/buy.ts .");
    run(&nodes, "tsc --strict --noEmit buy.ts");
    // A random key can repeat, and the document allows the status 422 for that.
    let config = r#"checks.positive_data_acceptance.expected-statuses = ["200", "422"]"#;
    fs::write(nodes.path("schemathesis.toml"), config).unwrap();
    run(&nodes, "schemathesis run $NODE/raft/v1/openapi.json --checks all --seed 1 --max-examples 200");
}

/// Follows the feed with the book's function, and with a plain `EventSource`. It reports what both have.
fn page(nodes: &Processes, balancer: &str) -> String {
    let urls = Vec::from_iter(nodes.addresses().iter().map(|it| format!("http://{it}/sales")));
    let follow = fs::read_to_string(format!("{EXAMPLES}/follow.js")).unwrap();
    format!(
        "<!doctype html><script>{follow}
        const [urls, seen, old] = [{urls:?}, [], []];
        let opened = 0;
        EventSource = class extends EventSource {{
            constructor(url) {{
                super(url);
                this.addEventListener('position', () => opened++, {{ once: true }});
            }}
        }};
        TextDecoderStream = class extends TransformStream {{
            constructor(isNew = true) {{
                const decode = chunk => (opened += isNew, isNew = false, new TextDecoder().decode(chunk));
                super({{ transform: (chunk, stream) => stream.enqueue(decode(chunk)) }});
            }}
        }};
        follow(urls, '', ticket => seen.push(ticket));
        new EventSource('http://{balancer}/sales').onmessage = message => old.push(JSON.parse(message.data));
        const report = () =>
            fetch(`/report${{location.pathname}}/${{Math.min(opened, 2)}};${{seen}};${{old}}`);
        setInterval(report, 200);
        </script>"
    )
}

/// Forwards each connection to a node as soon as it runs.
fn balancer(node: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            let server = wait_for(TIMEOUT, "the node", || TcpStream::connect(&node).ok());
            for (mut from, mut to) in [(&client, &server), (&server, &client)]
                .map(|(from, to)| (from.try_clone().unwrap(), to.try_clone().unwrap()))
            {
                thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
            }
        }
    });
    address
}

fn firefox(nodes: &Processes, url: &str) -> Process {
    let profile = nodes.path("firefox");
    fs::create_dir(&profile).unwrap();
    // Firefox must not call its vendor.
    fs::write(profile.join("user.js"), r#"user_pref("network.dns.disabled", true);"#).unwrap();
    let mut command = Command::new("firefox-esr");
    command.args(["--headless", "--no-remote", "--profile"]).arg(&profile).arg(url).env("HOME", &profile);
    Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null())).unwrap()
}

#[test]
#[ignore = "needs Chromium, chromedriver and Firefox"]
fn a_page_misses_no_event_across_a_killed_and_a_frozen_node() {
    let (mut nodes, reports) = (cluster(), Arc::new(Mutex::new(BTreeMap::new())));
    let (page, shared) = (page(&nodes, &balancer(nodes.address(1))), reports.clone());
    let site = mock::serve(move |request, stream| {
        let report =
            request.split(' ').nth(1).and_then(|path| path.strip_prefix("/report/")?.split_once('/'));
        shared.lock().unwrap().extend(report.map(|(browser, text)| (browser.to_owned(), text.to_owned())));
        mock::send(stream, "200 OK\r\ncontent-type: text/html\r\nconnection: close", &page);
    });
    let (chromium, _firefox) = (Browser::start(), firefox(&nodes, &format!("http://{site}/firefox")));
    chromium.command("url", &serde_json::json!({ "url": format!("http://{site}/chromium") }));
    let expect = |text: &str| {
        let has_text = |browser| reports.lock().unwrap().get(browser).is_some_and(|it| it == text);
        let found = raft_harness::poll(TIMEOUT, Duration::from_millis(100), || {
            (has_text("chromium") && has_text("firefox")).then_some(())
        });
        assert!(found.is_some(), "expected {text}, but got {reports:?}");
    };
    let url = format!("http://{}/users/anna/tickets", nodes.address(3));
    let buy = |ticket: u32| {
        wait_until(TIMEOUT, "a sale", || {
            let request = agent(Duration::from_secs(3)).post(&url).header("idempotency-key", ticket);
            let response = request.content_type("application/json").send(r#"{"show":"opera","seats":1}"#);
            response.is_ok_and(|it| it.status() == 200)
        });
    };
    // The pages have only a position when their node fails.
    expect("2;;");
    nodes.kill(1);
    (1..=2).for_each(buy);
    expect("2;1,2;");
    start(&mut nodes, 1);
    expect("2;1,2;1,2");
    await_health(&nodes);
    nodes.freeze(2);
    (3..=4).for_each(buy);
    expect("2;1,2,3,4;1,2,3,4");
}
