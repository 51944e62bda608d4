//! The dashboard in a real browser, while real processes freeze, die and lose their network.

use std::time::Duration;

use raft_harness::{any_program::raftctl, browser::Browser, network::Network, wait_for};
use serde_json::{Value, json};

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
};

const TIMEOUT: Duration = Duration::from_secs(60);
const ESCAPE: &str = "\u{e00c}";

/// Collects each contradiction that the page draws, however briefly.
const WATCH: &str = r"
    window.faults = [];
    window.verdicts = [];
    const text = selector => document.querySelector(selector).textContent;
    new MutationObserver(() => {
        const headline = text('h1'), isLost = headline.startsWith('The connection');
        const leaders = [...document.querySelectorAll('#ring .node.leader .num')].map(it => it.textContent);
        const marks = [document.body.classList.contains('lost'), !text('#from').startsWith('live')];
        const isScene = !document.querySelector('#scene').hidden;
        const title = document.title;
        if (marks.some(it => it !== isLost) || !title.startsWith(headline)) faults.push(title);
        const isUnnamed = !isLost && !isScene && leaders.some(id => !headline.includes(`Node ${id} leads`));
        if (leaders.length > 1 || isUnnamed) faults.push(`${leaders} and ${headline}`);
        if (verdicts.at(-1) !== headline) verdicts.push(headline);
    }).observe(document.body, { subtree: true, childList: true, attributeFilter: ['class'] });";

fn open(browser: &Browser, cluster: &Cluster, node: usize) {
    browser.command("url", &json!({ "url": format!("http://{}/raft/", cluster.address(node)) }));
    browser.wait_for_text("#from", "live");
    browser.run(WATCH);
}

fn assert_no_contradiction(browser: &Browser) {
    assert_eq!(browser.run("return faults"), json!([]));
}

fn lead(cluster: &Cluster, node: usize) {
    let arguments: [&str; 3] = ["leader", "move", &node.to_string()];
    wait_until(TIMEOUT, "a transfer", || raftctl(&cluster.address(node), &arguments).is_ok());
}

fn next_leader(cluster: &Cluster, old: usize) -> usize {
    wait_for(TIMEOUT, "another leader", || cluster.leader().filter(|it| *it != old))
}

/// Returns the sentences and the note about their gaps. No election has fewer votes than a quorum of five.
fn history(browser: &Browser) -> Value {
    let story: String = browser.text("#story");
    assert!(!story.contains("with the vote of"), "{story}");
    json!([story, browser.text("#gaps")])
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_dashboard_marks_everything_as_old_until_it_has_new_data() {
    let (mut cluster, browser) = (Cluster::started(PROGRAM, 5), Browser::start());
    lead(&cluster, 3);
    cluster.kill(4);
    open(&browser, &cluster, 1);
    browser.wait_for_text("h1", "Node 3 leads. Node 4 does not respond.");
    browser.wait_for_text("#advice", "Node 4 does not respond. Start it");

    cluster.freeze(1);
    browser.wait_for_text("h1", "The connection to node 1 is lost.");
    let noticed: String = browser.run("return new Date().toLocaleTimeString('en-GB')").to_string();
    lead(&cluster, 5);
    browser.click("#node-1 .num");
    let time: String = browser.text("#from").replace("old data from ", "");
    assert!(!noticed.contains(&time), "{time} is the time of the last data");
    for selector in ["#meaning", "#one-name", "#log-name", "#curves", "#ring .mid"] {
        assert!(browser.text(selector).contains(&time), "{selector} says {}", browser.text(selector));
    }
    assert_eq!(browser.run("return [...document.querySelectorAll('#actions :enabled')]"), json!([]));
    browser.press(ESCAPE);
    assert_eq!(browser.run("return document.activeElement.id"), "node-1");
    browser.resize(900);
    browser.wait_for_text("#advice", "Continue on node 2 or");
    assert_eq!(browser.run("return verdicts.splice(0).at(-1)"), "The connection to node 1 is lost.");

    cluster.kill(1);
    cluster.start(1);
    browser.wait_for_text("h1", "Node 5 leads.");
    browser.wait_for_part("#advice", "Node 4 does not respond. Start it");
    assert_eq!(browser.run("return verdicts.filter(it => it.includes('Node 3 leads'))"), json!([]));
    assert_no_contradiction(&browser);
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_dashboard_tells_each_outage_and_the_same_history_after_a_reload() {
    let (mut cluster, browser) = (Cluster::started(PROGRAM, 5), Browser::start());
    lead(&cluster, 3);
    open(&browser, &cluster, 1);
    cluster.freeze(2);
    browser.wait_for_part("#story", "Node 2 does not respond to node 3.");
    [4, 5].into_iter().for_each(|node| cluster.freeze(node));
    browser.wait_for_text("h1", "There is no leader.");
    browser.click("#start");
    browser.wait_for_part("#tour-text", "no node in the picture leads");
    browser.click("#end");
    [2, 4, 5].into_iter().for_each(|node| cluster.thaw(node));
    browser.wait_for_part("h1", "The cluster can lose two nodes.");

    // The next outage of node 2 is one of its own.
    lead(&cluster, 4);
    cluster.kill(2);
    browser.wait_for_part("#story", "Node 2 does not respond to node 4.");
    cluster.start(2);
    browser.wait_for_part("#story", "Node 2 responds to node 4 again after");
    lead(&cluster, 5);
    browser.wait_for_part("#story li", "Node 5 won term");
    assert_no_contradiction(&browser);

    // No open page knows more than a new one from here on.
    open(&browser, &cluster, 1);
    browser.wait_for_part("#gaps", "This list may lack events of node");
    wait_until(TIMEOUT, "the same history on two nodes", || {
        let [one, other] = [3, 1].map(|node| {
            open(&browser, &cluster, node);
            history(&browser)
        });
        one == other && one.to_string().contains("with the votes of nodes")
    });

    cluster.kill(5);
    let next: usize = next_leader(&cluster, 5);
    browser.wait_for_part("#story", &format!("Node 5 does not respond to node {next}."));
    assert_no_contradiction(&browser);
    open(&browser, &cluster, 1);
    browser.wait_for_part("#gaps", "5 (no contact)");
    history(&browser);
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_dashboard_offers_every_action_on_a_phone_and_keeps_the_focus() {
    let (cluster, browser) = (Cluster::started(PROGRAM, 3), Browser::start());
    let focus = |id: &str| wait_until(TIMEOUT, id, || browser.run("return document.activeElement.id") == id);
    lead(&cluster, 1);
    browser.resize(390);
    open(&browser, &cluster, 1);
    browser.wait_for_text("h1", "Node 1 leads. The cluster can lose one node.");
    browser.click("#start");
    browser.wait_for_part("#tour-text", "Node 1 leads in term");
    browser.click("#next");
    let box_of = |id: &str| format!("document.getElementById('{id}').getBoundingClientRect()");
    assert_eq!(
        browser.run(&format!("return {}.top >= {}.bottom - 1", box_of("scene"), box_of("view"))),
        true
    );
    browser.click("#end");
    focus("start");

    browser.click("#snapshots");
    browser.click("#yes");
    browser.wait_for_part("#story", "took");
    focus("snapshots");

    browser.click("#add");
    browser
        .run(&format!("form.elements.id.value = 6; form.elements.address.value = '{}'", cluster.address(2)));
    browser.click("#yes");
    browser.wait_for_text("#refusal", "node 2 already has the address");
    browser.press(ESCAPE);
    for command in ["member add 6", "member replace 2 6"] {
        let line = format!("{command} {}", cluster.address(2));
        let refusal = raftctl(&cluster.address(1), &Vec::from_iter(line.split(' '))).unwrap_err();
        assert!(refusal.to_string().contains("node 2 already has the address"), "{refusal}");
    }

    // An open question follows the cluster.
    browser.click("#node-2 .num");
    browser.click("#actions button");
    lead(&cluster, 3);
    browser.wait_for_text("#effect", "Node 2 takes over from node 3.");
    browser.click("#yes");
    browser.wait_for_text("h1", "Node 2 leads.");
    focus("one-name");
    assert_eq!(browser.run("return document.documentElement.scrollWidth"), 390);
    assert_no_contradiction(&browser);
}

mod as_root {
    use super::*;

    #[test]
    #[ignore = "needs root, ip, Chromium and chromedriver"]
    fn the_dashboard_loads_while_other_tests_build_their_networks() {
        let (cluster, browser) = (Cluster::started(PROGRAM, 1), Browser::start());
        std::thread::scope(|scope| {
            let others = scope.spawn(|| (0..40).for_each(|_| drop(Network::new(1).unwrap())));
            while !others.is_finished() {
                open(&browser, &cluster, 1);
            }
        });
    }

    #[test]
    #[ignore = "needs root, ip, Chromium and chromedriver"]
    fn the_dashboard_shows_both_sides_of_a_partition() {
        let (network, mut cluster) = (Network::new(3).unwrap(), Cluster::new(PROGRAM, 3));
        cluster.hosts = (1..=3).map(|node| network.host(node)).collect();
        cluster.under = (1..=3).map(|node| (node, network.inside(node))).collect();
        (1..=3).for_each(|node| cluster.start(node));
        lead(&cluster, 1);
        let browser = Browser::start();
        open(&browser, &cluster, 1);
        browser.wait_for_text("h1", "Node 1 leads. The cluster can lose one node.");

        let links: [(usize, usize); 4] = [(1, 2), (2, 1), (1, 3), (3, 1)];
        links.into_iter().for_each(|(from, to)| network.cut(from, to));
        browser.wait_for_text("h1", "There is no leader.");
        browser
            .wait_for_text("#advice", "Node 1 reaches no other node, so it may be the one that is cut off.");
        browser.wait_for_part("#story", "Node 1 no longer leads.");
        assert_no_contradiction(&browser);

        let next: usize = next_leader(&cluster, 1);
        open(&browser, &cluster, 2);
        browser.wait_for_text("h1", &format!("Node {next} leads. Node 1 does not respond."));
        browser.wait_for_part("#story", &format!("Node 1 does not respond to node {next}."));
        links.into_iter().for_each(|(from, to)| network.heal(from, to));
        browser.wait_for_part("#story", &format!("Node 1 responds to node {next} again"));
        assert_no_contradiction(&browser);
    }
}
