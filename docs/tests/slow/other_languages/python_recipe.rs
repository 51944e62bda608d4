//! Runs the Python blocks of the guide against the template.

use std::{
    fs,
    net::{TcpListener, TcpStream},
    process::Command,
    thread,
};

use raft_harness::{
    Processes,
    http::{read_until, send},
    mock, ports,
    process::Process,
    wait_until,
};

use super::{TIMEOUT, run, start_template, template};

const GUIDE: &str = include_str!("../../../src/guides/languages.md");

/// Returns the code block of the guide that contains `words`.
fn block(words: &str) -> &'static str {
    let found = GUIDE.split("```").skip(1).step_by(2).find(|block| block.contains(words));
    found.and_then(|block| block.split_once('\n')).expect("the guide has this block").1
}

fn cluster_without_tls() -> Processes {
    let (nodes, _) = template(3, false, &[]);
    run(&nodes, "openapi-python-client generate --fail-on-warning --url $NODE/raft/v1/openapi.json");
    nodes
}

/// Returns the guide's program, with further `arguments` for `write_once`.
fn recipe(nodes: &Processes, urls: &str, arguments: &str) -> Command {
    let partial = format!("import functools\nwrite_once = functools.partial(write_once, {arguments})\n");
    let parts = [block("def write_once"), &partial, block("API_URLS")];
    let mut python = Command::new("python3");
    python.args(["-c", &parts.concat()]).current_dir(nodes.path("")).env("PYTHONPATH", "service-client");
    python.envs([("API_URLS", urls), ("API_TOKEN", "ada-token"), ("no_proxy", "*")]).env_remove("API_CA");
    python
}

/// A hold that runs twice has the output `taken`.
#[track_caller]
fn assert_holds_once(python: &mut Command) {
    let output = python.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "held\nyours\n", "{errors}");
}

/// Returns the key in the exception.
#[track_caller]
fn assert_fails(python: &mut Command, cause: &str) -> String {
    let errors = String::from_utf8(python.output().unwrap().stderr).unwrap();
    let last = errors.lines().last().and_then(|it| it.strip_prefix("WriteError: the write with the key "));
    last.filter(|it| it.contains(cause)).expect(&errors)[..36].to_owned()
}

/// Also returns the URLs of the nodes.
fn cluster_with_tls() -> (Processes, String) {
    let (nodes, urls) = template(3, true, &[]);
    let download = block("--cacert");
    assert!(download.contains("10.0.0.1:7001"), "the test replaces this address");
    run(&nodes, &download.replace("10.0.0.1:7001", &nodes.address(1)));
    run(&nodes, &format!("pip() {{ :; }}\n{}", block("pip install")));
    (nodes, urls.join(" "))
}

#[test]
#[ignore = "needs openapi-python-client"]
fn the_recipe_works_with_tls_and_names_a_missing_ca_and_a_wrong_token() {
    let (mut nodes, urls) = cluster_with_tls();
    assert_fails(&mut recipe(&nodes, &urls, "seconds=1"), "CERTIFICATE_VERIFY_FAILED");
    let ca = ("API_CA", "certs/client/ca.pem");
    assert_fails(recipe(&nodes, &urls, "").envs([ca, ("API_TOKEN", "wrong")]), "the token is unknown");
    nodes.kill(1);
    assert_holds_once(recipe(&nodes, &urls, "").envs([ca]));
}

#[test]
#[ignore = "needs openapi-python-client and haproxy"]
fn the_recipe_waits_behind_haproxy_until_a_node_is_ready() {
    let (mut nodes, proxy) = (cluster_without_tls(), ports::reserve().to_string());
    nodes.nodes().for_each(|node| nodes.kill(node));
    let mut config = include_str!("../../../deploy/haproxy.cfg").replace("127.0.0.1:7000", &proxy);
    for node in nodes.nodes() {
        config = config.replace(&format!("127.0.0.1:700{node}"), &nodes.address(node));
    }
    fs::write(nodes.path("haproxy.cfg"), config + "    option httplog\n    log stdout local0\n").unwrap();
    let mut haproxy = Command::new("haproxy");
    haproxy
        .arg("-f")
        .arg(nodes.path("haproxy.cfg"))
        .stdout(fs::File::create(nodes.path("requests")).unwrap());
    let _haproxy = Process::spawn(&mut haproxy).unwrap();
    wait_until(TIMEOUT, "the proxy", || TcpStream::connect(&proxy).is_ok());

    let url = format!("http://{proxy}");
    assert_fails(&mut recipe(&nodes, &url, "seconds=1"), "status 503: <html>");
    let refusals = || fs::read_to_string(nodes.path("requests")).unwrap().matches(" 503 ").count();
    let (before, mut python) = (refusals(), recipe(&nodes, &url, ""));
    let client = thread::spawn(move || assert_holds_once(&mut python));
    wait_until(TIMEOUT, "retries", || refusals() > before + 1);
    nodes.nodes().for_each(|node| start_template(&mut nodes, node, &[]));
    client.join().unwrap();
}

/// Returns the URL of a server that forwards each write to a node, and then responds only with `status`.
fn losing_responses(node: String, status: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let (head, body) = (read_until(&mut stream, "\r\n\r\n"), read_until(&mut stream, "}"));
            let is_kept =
                |line: &&str| ["Host", "Auth", "Idem", "Content-Type"].iter().any(|it| line.starts_with(it));
            let headers: String = head.split_inclusive('\n').filter(is_kept).collect();
            wait_until(TIMEOUT, "the write", || {
                send(&node, "POST /raft/v1/write", &headers, &body).starts_with("HTTP/1.1 200")
            });
            mock::send(&mut stream, status, "");
        }
    });
    url
}

#[test]
#[ignore = "needs openapi-python-client"]
fn the_recipe_repeats_its_key_after_a_408() {
    let nodes = cluster_without_tls();
    let failing = ["408 Request Timeout", "502 Bad Gateway"].map(|it| losing_responses(nodes.address(1), it));
    assert_holds_once(&mut recipe(&nodes, &format!("{} http://{}", failing.join(" "), nodes.address(2)), ""));
}

#[test]
#[ignore = "needs openapi-python-client"]
fn the_key_of_a_failed_write_gets_its_output_later() {
    let nodes = cluster_without_tls();
    let failing = losing_responses(nodes.address(1), "408 Request Timeout");
    let key = assert_fails(&mut recipe(&nodes, &failing, "seconds=1"), "status 408");
    let url = format!("http://{}", nodes.address(2));
    assert_holds_once(&mut recipe(&nodes, &url, &format!("key='{key}'")));
}

#[test]
#[ignore = "needs openapi-python-client"]
fn each_write_counts_once_over_tls_across_kills_and_a_refreshed_token() {
    let (mut nodes, urls) = cluster_with_tls();
    // Each attempt has the other token. A hold that runs twice has the output `taken`.
    let load = "tokens = itertools.cycle(['ada-token', 'new-token'])\n\
        refresh = lambda request: request.headers.update({'authorization': f'Bearer {next(tokens)}'})\n\
        for client in clients: client.get_httpx_client().event_hooks['request'].append(refresh)\n\
        for seat in itertools.takewhile(lambda _: not os.path.exists('done'), itertools.count()):\n    \
        hold = CommandHold(type_='hold', seat=str(seat), seconds=600)\n    \
        assert write_once(clients, hold).type_ == 'held'\n    \
        print(file=open('progress', 'a'))\n";
    let mut python = Command::new("python3");
    python.args(["-c", &[block("def write_once"), block("API_URLS"), load].concat()]);
    let recipe = recipe(&nodes, &urls, "");
    python
        .envs(recipe.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .current_dir(nodes.path(""));
    let python = Process::spawn(python.env("API_CA", "certs/client/ca.pem")).unwrap();
    let progress = nodes.path("progress");
    let await_writes = || {
        let count = || fs::metadata(&progress).map_or(0, |it| it.len());
        let before = count();
        wait_until(TIMEOUT, "further writes", || count() > before + 20);
    };
    // One of them leads.
    for node in nodes.nodes() {
        await_writes();
        nodes.kill(node);
        await_writes();
        start_template(&mut nodes, node, &[]);
    }
    fs::write(nodes.path("done"), "").unwrap();
    assert!(python.wait_for_exit(TIMEOUT).success());
}
