//! Replays the commands and requests in `transcript.txt`, and compares the output with that of the first
//! release. To record the file, set `UPDATE=1`, and `FIRST_RELEASE` to that release's `example-app`. Then
//! run `cargo test --workspace --test slow first_release::`.

use std::{
    env,
    ffi::OsString,
    fs,
    net::TcpListener,
    process::{Command, Stdio},
};

use raft_harness::{ports, process::Process};
use serde_json::Value;
use tempfile::TempDir;

use super::{REFERENCE, TIMEOUT};
use crate::{
    PROGRAM,
    harness::{agent, wait_until},
};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/first_release/transcript.txt");

/// The numbers in fields with these suffixes depend on timing, chance or the storage format.
const VOLATILE: [&str; 9] =
    ["index", "term", "bytes", "time", "sequence", "lag", "inflight", "genesis", "incarnations"];

#[test]
fn the_output_equals_that_of_the_first_release() {
    let mut recorded = fs::read_to_string(FILE).unwrap();
    if let Some(program) = env::var_os("FIRST_RELEASE")
        && env::var_os("UPDATE").is_some_and(|update| update == "1")
    {
        recorded = replay(program, &recorded);
        fs::write(FILE, &recorded).unwrap();
    }
    // Clients of the first release ignore this additional field.
    let actual = replay(PROGRAM.into(), &recorded).replace(r#""done":"maybe","#, "");
    let pairs = recorded.split("\n> ").zip(actual.split("\n> ")).filter(|(old, new)| old != new);
    let differences: String = pairs.map(|(old, new)| format!("expected: {old}\nactual: {new}\n\n")).collect();
    assert!(recorded == actual, "{differences}");
}

fn replay(program: OsString, transcript: &str) -> String {
    // The other members never respond, so node 1 stays the leader.
    let peers = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let mut addresses = vec![ports::reserve().to_string()];
    addresses.extend(peers.iter().map(|peer| peer.local_addr().unwrap().to_string()));
    let names = || ["NODE", "PEER_A", "PEER_B", "PEER_C"].into_iter().zip(&addresses);
    let (directory, address) = (tempfile::tempdir().unwrap(), addresses[0].clone());
    let mut script = Script { program, directory, address, node: None, listeners: Vec::new() };
    let mut result = String::new();
    for step in transcript.lines().filter_map(|line| line.strip_prefix("> ")) {
        let output = script.step(&names().fold(step.to_owned(), |text, (name, it)| text.replace(name, it)));
        let output = names().fold(output, |text, (name, it)| text.replace(it, name));
        result += &format!("> {step}\n");
        result.extend(output.lines().map(|line| normalize(line, step.starts_with("shape ")) + "\n"));
    }
    result
}

struct Script {
    program: OsString,
    directory: TempDir,
    address: String,
    /// The listeners stop with the node.
    node: Option<Process>,
    listeners: Vec<(Process, Box<dyn Iterator<Item = String>>)>,
}

impl Script {
    fn step(&mut self, step: &str) -> String {
        let (verb, rest) = step.split_once(' ').unwrap_or((step, ""));
        match verb {
            "shape" => self.step(rest),
            "GET" | "POST" => self.request(verb, rest).unwrap(),
            "serve" => {
                let mut command = self.command(step);
                self.node = Some(
                    Process::spawn(command.args(["--config", REFERENCE]).stdin(Stdio::piped())).unwrap(),
                );
                let is_ready = || self.request("GET", "/readyz").is_ok_and(|text| text.starts_with("200"));
                wait_until(TIMEOUT, "the node to be ready", is_ready);
                String::new()
            }
            "close-stdin" => {
                let mut node = self.node.take().unwrap();
                node.stdin = None;
                node.wait_for_exit(TIMEOUT).to_string()
            }
            "events" => {
                let mut process = Process::spawn(self.command(step).stdout(Stdio::piped())).unwrap();
                let mut lines = process.lines().map(Result::unwrap);
                let first = lines.next().unwrap();
                self.listeners.push((process, Box::new(lines)));
                first
            }
            // Shows the first line with each word, from the oldest listener.
            "find-events" => {
                let (process, lines) = self.listeners.remove(0);
                let lines: Vec<String> = lines.collect();
                let found = rest.split(' ').filter_map(|word| lines.iter().find(|line| line.contains(word)));
                found.fold(process.wait_for_exit(TIMEOUT).to_string(), |text, line| text + "\n" + line)
            }
            _ => {
                let (line, count) = step.split_once(" | head -").unwrap_or((step, "100"));
                let output = self.command(line).output().unwrap();
                let text = String::from_utf8(output.stdout).unwrap();
                let lines = text.lines().take(count.parse().unwrap());
                lines.fold(output.status.to_string(), |text, line| text + "\n" + line)
            }
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(line.split(' ')).current_dir(&self.directory).stderr(Stdio::null());
        command
    }

    /// Sends `PATH [HEADER:VALUE...] [BODY]`.
    fn request(&self, method: &str, line: &str) -> Result<String, ureq::Error> {
        let (head, body) = line.split_at(line.find('{').unwrap_or(line.len()));
        let mut words = head.split_whitespace();
        let request = ureq::http::Request::builder().method(method);
        let request = request.uri(format!("http://{}{}", self.address, words.next().unwrap()));
        let headers = words.filter_map(|word| word.split_once(':'));
        let request = headers.fold(request, |request, (name, value)| request.header(name, value));
        let mut response = agent(TIMEOUT).run(request.body(body)?)?;
        Ok(format!("{}\n{}", response.status(), response.body_mut().read_to_string()?))
    }
}

/// Masks volatile values in JSON. With `only_shape`, also masks each number in a text.
fn normalize(line: &str, only_shape: bool) -> String {
    if let Ok(mut value) = serde_json::from_str(line) {
        mask(&mut value, false);
        return value.to_string();
    }
    let masks = only_shape && !line.starts_with("exit status");
    let mut characters: Vec<_> =
        line.chars().map(|c| if masks && c.is_ascii_digit() { '#' } else { c }).collect();
    characters.dedup_by(|a, b| a == b && "# ".contains(*a));
    characters.into_iter().collect()
}

fn mask(value: &mut Value, is_volatile: bool) {
    match value {
        Value::Number(_) if is_volatile => *value = 0.into(),
        Value::String(text) if is_volatile => *text = "*".to_owned(),
        Value::Array(items) => items.iter_mut().for_each(|item| mask(item, is_volatile)),
        Value::Object(fields) => {
            let is_snapshot = fields.contains_key("size_bytes");
            for (name, field) in fields {
                let differs = ["error", "message"].contains(&name.as_str()) || is_snapshot && name == "id";
                mask(field, is_volatile || differs || VOLATILE.iter().any(|suffix| name.ends_with(suffix)));
            }
        }
        _ => {}
    }
}
