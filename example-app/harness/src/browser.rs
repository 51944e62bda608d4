//! A real browser. It needs `chromedriver` and Chromium or Chrome.

use std::{
    io::{BufRead, BufReader},
    process::{ChildStdout, Command, Stdio},
    time::Duration,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{poll, ports, process::Process};

/// How long to wait for a text. This is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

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

    /// Returns the text of the first element that matches, with plain spaces.
    pub fn text(&self, selector: &str) -> String {
        let text: Value = self.run(&format!("return document.querySelector({selector:?})?.textContent"));
        text.as_str().unwrap_or_default().replace('\u{a0}', " ")
    }

    #[track_caller]
    pub fn wait_for_text(&self, selector: &str, start: &str) {
        self.wait(selector, start, |text| text.starts_with(start));
    }

    #[track_caller]
    pub fn wait_for_part(&self, selector: &str, part: &str) {
        self.wait(selector, part, |text| text.contains(part));
    }

    #[track_caller]
    fn wait(&self, selector: &str, wanted: &str, holds: impl Fn(&str) -> bool) {
        let found = poll(TIMEOUT, Duration::from_millis(50), || holds(&self.text(selector)).then_some(()));
        assert!(found.is_some(), "{selector} is {:?}, and lacks {wanted:?}", self.text(selector));
    }

    /// Clicks as a user does, so the element must be visible.
    pub fn click(&self, selector: &str) {
        let found: Value = self.command("element", &json!({ "using": "css selector", "value": selector }));
        let id: Option<&str> = found.as_object().and_then(|it| it.values().next()?.as_str());
        self.command(&format!("element/{}/click", id.expect("the element has an id")), &json!({}));
    }

    pub fn resize(&self, width: u32) {
        let size = json!({ "width": width, "height": 900, "deviceScaleFactor": 2, "mobile": true });
        let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": size });
        self.command("goog/cdp/execute", &command);
    }

    /// Presses a key. WebDriver has a character for each key that writes no text.
    pub fn press(&self, key: &str) {
        let press = ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
        self.command("actions", &json!({ "actions": [{ "type": "key", "id": "keys", "actions": press }] }));
    }

    /// Presses the tabulator until the element with the focus has this name.
    pub fn tab_to(&self, name: &str) {
        for _ in 0..50 {
            self.press("\u{e004}");
            let focus =
                "const e = document.activeElement; return e.getAttribute('aria-label') ?? e.textContent";
            if self.run(focus).as_str().is_some_and(|focus| focus.starts_with(name)) {
                return;
            }
        }
        panic!("the keyboard does not reach {name:?}");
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
