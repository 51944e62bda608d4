//! A rolling restart under load fails no request, neither on the other nodes nor through haproxy.
//!
//! `RESTARTS` sets the number of restarts. Default: 3.

use std::{
    env, fs,
    net::TcpStream,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use raft_harness::{ports, process::Process};

use super::{
    PROGRAM,
    harness::{Cluster, agent, wait_until},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The path and the body of a write, and those of a read.
type Requests = [(&'static str, &'static str); 2];

/// Clients that send requests to one address until they are dropped.
struct Clients {
    is_running: Arc<AtomicBool>,
    threads: Vec<thread::JoinHandle<Vec<String>>>,
    successes: Arc<AtomicU64>,
}

impl Clients {
    fn start(address: &str, requests: Requests) -> Clients {
        let (is_running, successes) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicU64::new(0)));
        let start = |(path, body): (&str, &'static str)| {
            let (url, agent) = (format!("http://{address}{path}"), agent(TIMEOUT));
            let (is_running, successes) = (is_running.clone(), successes.clone());
            thread::spawn(move || {
                let mut errors = Vec::new();
                while is_running.load(Ordering::Relaxed) {
                    let response = agent.post(&url).content_type("application/json").send(body);
                    match response.map(|mut it| (it.status().as_u16(), it.body_mut().read_to_string())) {
                        Ok((200, Ok(_))) => _ = successes.fetch_add(1, Ordering::Relaxed),
                        other => errors.push(format!("{url}: {other:?}")),
                    }
                    thread::sleep(Duration::from_millis(5));
                }
                errors
            })
        };
        let [write, read] = requests;
        let threads = [write, write, write, read].map(start).into();
        Clients { is_running, threads, successes }
    }

    fn wait_for_progress(&self) {
        let before = self.successes.load(Ordering::Relaxed);
        wait_until(TIMEOUT, "responses", || self.successes.load(Ordering::Relaxed) > before + 8);
    }

    fn assert_no_errors(mut self) {
        self.wait_for_progress();
        self.is_running.store(false, Ordering::Relaxed);
        let errors = Vec::from_iter(self.threads.drain(..).flat_map(|thread| thread.join().unwrap()));
        assert!(errors.is_empty(), "{errors:#?}");
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.is_running.store(false, Ordering::Relaxed);
    }
}

/// Starts haproxy with the file of the book, after `adapt` has changed it. A check can take long, so that a
/// busy machine takes no node out of service.
fn start_proxy(cluster: &Cluster, address: &str, adapt: fn(String) -> String) -> Process {
    let mut config = adapt(include_str!("../../../docs/deploy/haproxy.cfg").replace("check 2s", "check 1m"));
    for node in cluster.nodes() {
        config = config.replace(&format!("127.0.0.1:700{node}\n"), &format!("{}\n", cluster.address(node)));
    }
    let file = cluster.path("haproxy.cfg");
    fs::write(&file, config.replace("127.0.0.1:7000", address)).unwrap();
    let path = format!("{}:/usr/sbin", env::var("PATH").unwrap_or_default());
    let proxy = Process::spawn(Command::new("haproxy").env("PATH", path).arg("-f").arg(file)).unwrap();
    wait_until(TIMEOUT, "haproxy to listen", || TcpStream::connect(address).is_ok());
    proxy
}

fn wait_until_ready(cluster: &Cluster, node: usize) {
    let url = format!("http://{}/readyz", cluster.address(node));
    wait_until(TIMEOUT, "readiness", || agent(TIMEOUT).get(&url).call().is_ok_and(|it| it.status() == 200));
}

fn restart_under_load(mut cluster: Cluster, requests: Requests) {
    cluster.flags.push("--drain-period-ms=2000".to_owned());
    cluster.nodes().for_each(|node| cluster.start(node));
    cluster.nodes().for_each(|node| wait_until_ready(&cluster, node));
    let address = ports::reserve().to_string();
    let without_retries =
        |it: String| it.replace("inter 1s fall 2", "inter 150ms fall 4") + "    retries 0\n";
    let _proxy = start_proxy(&cluster, &address, without_retries);
    let through_proxy = Clients::start(&address, requests);
    let restarts = env::var("RESTARTS").map_or(3, |count| count.parse().expect("RESTARTS is a number"));
    for node in cluster.nodes().cycle().take(restarts) {
        let others = cluster.nodes().filter(|other| *other != node);
        let direct = Vec::from_iter(others.map(|other| Clients::start(&cluster.address(other), requests)));
        direct.iter().for_each(Clients::wait_for_progress);
        assert_eq!(cluster.signal(node, "TERM").code(), Some(0));
        cluster.start(node);
        wait_until_ready(&cluster, node);
        direct.into_iter().for_each(Clients::assert_no_errors);
    }
    through_proxy.assert_no_errors();
}

#[test]
#[ignore = "needs haproxy"]
fn a_rolling_restart_fails_no_request() {
    let requests =
        [("/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#), ("/v3/kv/range", r#"{"key":"YQ=="}"#)];
    restart_under_load(Cluster::new(PROGRAM, 3), requests);
}

#[test]
#[ignore = "needs haproxy"]
fn a_rolling_restart_with_shards_fails_no_request() {
    let mut cluster = Cluster::new(PROGRAM, 3);
    cluster.subcommand = "serve-sharded";
    cluster.flags = ["--groups=2", "--shards=8"].map(str::to_owned).into();
    let write = ("/raft/v1/write", r#"{"put":{"key":"a","value":"b"}}"#);
    restart_under_load(cluster, [write, ("/raft/v1/query", r#"{"get":{"key":"a"}}"#)]);
}

#[test]
#[ignore = "needs haproxy"]
fn a_request_that_begins_after_a_crash_reaches_another_node() {
    let (mut cluster, address) = (Cluster::started(PROGRAM, 3), ports::reserve().to_string());
    cluster.nodes().for_each(|node| wait_until_ready(&cluster, node));
    // With this, the checks never notice the crash.
    let _proxy = start_proxy(&cluster, &address, |it| it.replace("fall 2", "fall 1000"));
    let follower = cluster.wait_for_leader(TIMEOUT) % 3 + 1;
    cluster.kill(follower);
    for _ in 0..6 {
        let request = agent(TIMEOUT).post(format!("http://{address}/v3/kv/put"));
        assert_eq!(request.send(r#"{"key":"YQ==","value":"Yg=="}"#).unwrap().status(), 200);
    }
}
