//! The dashboard in a real browser. The test needs `chromedriver` and Chromium or Chrome.

mod overview;

use std::ops::Deref;

use raft_harness::browser;
use serde_json::json;

use crate::support::{Nodes, Queue};

/// A browser with methods for the dashboard.
struct Browser(browser::Browser);

impl Deref for Browser {
    type Target = browser::Browser;

    fn deref(&self) -> &browser::Browser {
        &self.0
    }
}

impl Browser {
    fn start() -> Browser {
        Browser(browser::Browser::start())
    }

    fn open(&self, address: &str) {
        self.command("url", &json!({ "url": format!("http://{address}/raft/") }));
    }

    /// Waits until the headline starts with these words.
    fn wait_for_headline(&self, start: &str) {
        self.wait_for_text("h1", start);
    }

    /// Checks that the page has only talked to its own node, and that nothing went wrong.
    fn assert_clean(&self) {
        let urls = "return performance.getEntriesByType('resource').map(entry => entry.name)
            .filter(name => !name.startsWith(location.origin + '/raft/'))";
        assert_eq!(self.run(urls), json!([]), "the page loads only its own files");
        // On a busy machine, the browser's own start page reports a slow network.
        let log = self.command("se/log", &json!({ "type": "browser" }));
        let messages = log.as_array().expect("the log is a list").iter().map(|entry| &entry["message"]);
        let mut messages = messages.map(|message| message.as_str().expect("the message is text"));
        assert!(messages.all(|message| message.starts_with("chrome://")), "the console is empty: {log}");
    }
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_browser_shows_what_happens_and_a_keyboard_is_enough_to_change_the_leader() {
    let browser = Browser::start();
    let mut nodes = Nodes::start(3, 0);
    let leader = nodes.leader();
    let next = leader % 3 + 1;
    browser.open(&nodes.address(leader));
    browser.wait_for_headline(&format!("Node {leader} leads. The cluster can lose one node."));

    let enter = "\u{e007}";
    browser.tab_to(&format!("Node {next}, follower"));
    browser.press(enter);
    browser.wait_for_text("#facts dd:nth-of-type(2)", raft_actor::FRAMEWORK_VERSION);
    browser.tab_to("Make leader");
    browser.press(enter);
    let effect = browser.run("return document.querySelector('#effect').textContent");
    let expected = format!("Node {next} takes over from node {leader}.");
    assert!(effect.as_str().is_some_and(|effect| effect.starts_with(&expected)), "{effect}");
    // The button that confirms has the focus.
    browser.press(enter);
    browser.wait_for_headline(&format!("Node {next} leads."));

    nodes.stop(next);
    let last = nodes.leader();
    browser.wait_for_headline(&format!("Node {last} leads. Node {next} does not respond."));
    browser.wait_for_part("#story", &format!("Node {last} won term"));

    browser.resize(420);
    let sizes = browser.run("return [innerWidth, document.documentElement.scrollWidth]");
    assert_eq!(sizes, json!([420, 420]), "the page is as wide as a telephone");
    browser.assert_clean();
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_menu_selects_the_group_that_the_page_shows() {
    let browser = Browser::start();
    let nodes = Nodes::start_groups(2, 0, &[&[1]]);
    // Node 2 never starts this group.
    nodes.run_group(1, 2, &[1, 2], Queue::default());
    browser.open(&nodes.address(1));
    browser.wait_for_headline("1 of 2 groups has no leader. In 1 group, node 2 has not started");
    browser.tab_to("Group 1");
    browser.press("\u{e007}");
    browser.wait_for_headline("Group 1: Node 1 leads. If this node fails, the group stops.");
    browser.wait_for_text("#advice", "In the whole cluster: 1 of 2 groups has no leader.");
    assert_eq!(browser.run("return location.search"), "?group=1");

    let arrow_down = "\u{e015}";
    browser.tab_to("Raft group");
    browser.press(arrow_down);
    browser.wait_for_headline("Group 2: There is no leader.");
    browser.wait_for_text("#advice", "There is no quorum in group 2.");
    assert_eq!(browser.run("return location.search"), "?group=2");
    browser.assert_clean();
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_dialog_offers_no_cancel_for_a_change_that_is_on_its_way() {
    let (browser, mut nodes) = (Browser::start(), Nodes::start(1, 0));
    browser.open(&nodes.address(1));
    browser.wait_for_headline("Node 1 leads.");
    browser.run(
        "const real = fetch; fetch = (...all) => new Promise(it => { window.go = it; })
        .then(() => real(...all))",
    );
    browser.click("#snapshots");
    assert_eq!(browser.text("#no"), "Cancel");
    browser.click("#yes");
    browser.wait_for_part("#progress", "Closing this dialog does not stop the change.");
    assert_eq!(browser.text("#no"), "Close");
    browser.click("#no");

    // The late response belongs to another question.
    browser.click("#add");
    browser.run("go()");
    browser.wait_for_part("#story", "took a snapshot");
    assert_eq!((browser.run("return ask.open"), browser.text("#no")), (json!(true), "Cancel".to_owned()));
    nodes.stop(1);
    browser.wait_for_text("#yes:disabled", "Add");
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_story_lists_each_won_term() {
    let (browser, nodes) = (Browser::start(), Nodes::start(3, 0));
    browser.open(&nodes.address(1));
    browser.wait_for_part("h1", "The cluster can lose one node.");
    let operator = raft_actor_client::Operator::new([nodes.address(1)], std::time::Duration::from_secs(30));
    for _ in 0..3 {
        let leader = operator.move_leader(None).unwrap().unwrap();
        let term = operator.cluster().unwrap().nodes[&leader].status.as_ref().unwrap().term;
        browser.wait_for_part("#story", &format!("Node {leader} won term {term}"));
    }
}
