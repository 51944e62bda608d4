//! A real browser. It needs `chromedriver` and Chromium or Chrome.

use std::{
    io::{BufRead, BufReader},
    process::{ChildStdout, Command, Stdio},
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{ports, process::Process};

/// A browser without a window. `chromedriver` controls it over HTTP:
/// <https://www.w3.org/TR/webdriver2/#endpoints>.
pub struct Browser {
    session: String,
    _driver: Process,
    /// The driver would stop if it could not write.
    _output: BufReader<ChildStdout>,
    _profile: TempDir,
}

impl Browser {
    pub fn start() -> Browser {
        // With port 0, the driver takes a free port for IPv6, and exits if that one is in use for IPv4.
        let port = ports::reserve().port();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}")).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut driver = Process::spawn(&mut command).expect("chromedriver is on the path");
        let mut output = BufReader::new(driver.stdout.take().expect("the output is a pipe"));
        let mut printed = String::new();
        while !printed.contains("started successfully") {
            assert_ne!(output.read_line(&mut printed).expect("text"), 0, "chromedriver exits: {printed}");
        }
        let profile = tempfile::tempdir().expect("a directory");
        let directory = format!("--user-data-dir={}", profile.path().display());
        let options = [
            "--headless=new",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            &directory,
        ];
        let capabilities = json!({
            // The certificates of a test come from its own CA.
            "acceptInsecureCerts": true,
            "goog:chromeOptions": { "args": options },
            "goog:loggingPrefs": { "browser": "ALL" },
        });
        let url = format!("http://127.0.0.1:{port}/session");
        let session = send(&url, &json!({ "capabilities": { "alwaysMatch": capabilities } }));
        let session = format!("{url}/{}", session["sessionId"].as_str().expect("the session has an id"));
        Browser { session, _driver: driver, _output: output, _profile: profile }
    }

    pub fn command(&self, path: &str, body: &Value) -> Value {
        send(&format!("{}/{path}", self.session), body)
    }

    /// Runs a script in the page, and returns its result.
    pub fn run(&self, script: &str) -> Value {
        self.command("execute/sync", &json!({ "script": script, "args": [] }))
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // This also ends the browser.
        let _ = ureq::delete(&self.session).call();
    }
}

fn send(url: &str, body: &Value) -> Value {
    let agent = ureq::Agent::config_builder().http_status_as_error(false).build().new_agent();
    let mut response = agent.post(url).send_json(body).expect("chromedriver answers");
    let mut answer: Value = response.body_mut().read_json().expect("the answer is JSON");
    assert!(response.status().is_success(), "{url} {body}: {answer}");
    answer["value"].take()
}
