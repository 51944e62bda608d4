//! The TypeScript client of the guide, in Node and in Chromium.

use std::{fs, process::Command};

use raft_harness::{Processes, browser::Browser, mock, process::Process, wait_until};
use serde_json::json;

use super::{TIMEOUT, run, start_template, template};

/// Returns the client as JavaScript.
fn compile(nodes: &Processes) -> String {
    run(
        nodes,
        "tsc --strict --erasableSyntaxOnly --target es2022 --lib es2022,dom \
         --outDir . $EXAMPLES/../client.ts",
    );
    fs::read_to_string(nodes.path("client.js")).unwrap()
}

/// Each attempt has the other token. A hold that runs twice has the output `taken`.
const WRITES: &str = "
    async function write(urls, name, report) {
        let attempts = 0;
        const call = connect({ urls, token: () => (attempts++ % 2 ? 'ada-token' : 'new-token') });
        for (let seat = 0; ; seat++) {
            const json = { type: 'hold', seat: name + seat, seconds: 600 };
            const response = await call('/raft/v1/write', { json });
            const text = await response.text();
            if (!text.includes('held')) throw new Error(text);
            report();
        }
    }";

#[test]
#[ignore = "needs tsc, Node, Chromium and chromedriver"]
fn each_write_counts_once_over_tls_across_kills() {
    let origin = format!("http://{}", mock::always("200 OK\r\ncontent-type: text/html", "<!doctype html>"));
    let flags = ["--origins", &origin];
    let ((mut nodes, urls), browser) = (template(3, true, &flags), Browser::start());
    let script = compile(&nodes).replace("export ", "") + WRITES;
    let in_node =
        format!("{script}\nwrite({urls:?}, 'n', () => require('fs').appendFileSync('progress', '.'));");
    let mut node = Command::new("node");
    node.args(["-e", &in_node]).current_dir(nodes.path("")).env("NODE_EXTRA_CA_CERTS", "certs/client/ca.pem");
    let _node = Process::spawn(&mut node).unwrap();
    browser.command("url", &json!({ "url": origin }));
    browser.run(&format!(
        "{script}\nwindow.count = 0; write({urls:?}, 'b', () => count++).catch(it => count = `${{it}}`);"
    ));
    let progress = nodes.path("progress");
    let await_writes = || {
        let counts = || {
            let in_browser = browser.run("return count");
            [
                fs::metadata(&progress).map_or(0, |it| it.len()),
                in_browser.as_u64().unwrap_or_else(|| panic!("{in_browser}")),
            ]
        };
        let before = counts();
        wait_until(TIMEOUT, "further writes", || counts().iter().zip(before).all(|(now, it)| *now > it + 20));
    };
    // One of them leads.
    for node in nodes.nodes() {
        await_writes();
        nodes.kill(node);
        await_writes();
        start_template(&mut nodes, node, &flags);
    }
}

#[test]
#[ignore = "needs tsc and Node"]
fn a_retry_has_the_same_key_and_bytes_and_no_refusal_hides_an_unknown_outcome() {
    let nodes = Processes::new(1);
    fs::write(nodes.path("client.mjs"), compile(&nodes)).unwrap();
    fs::write(nodes.path("check.mjs"), include_str!("typescript/retries.mjs")).unwrap();
    run(&nodes, "node check.mjs");
}
