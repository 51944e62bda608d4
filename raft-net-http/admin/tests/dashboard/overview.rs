//! The overview of several groups in a real browser.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use raft_actor::{
    GroupId, ShardId,
    shards::MapChange,
    status::{Alarm, Impact},
};
use raft_actor_client::{CallerRole, tokens};
use raft_net_http::{RequestGuard, Tokens};
use serde_json::{Value, json};

use super::Browser;
use crate::support::{Nodes, PATIENCE, Queue, change_map};

const ENTER: &str = "\u{e007}";

impl Browser {
    /// Waits until a script returns this value.
    #[track_caller]
    fn wait_for(&self, script: &str, expected: &Value) {
        let until = Instant::now() + PATIENCE;
        loop {
            let actual = self.run(&format!("return {script}"));
            if actual == *expected {
                return;
            }
            assert!(Instant::now() < until, "{script} is {actual}, but should be {expected}");
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until the visible elements with this selector have exactly these texts.
    #[track_caller]
    fn wait_for_all(&self, selector: &str, texts: &[&str]) {
        let visible =
            format!("[...document.querySelectorAll('{selector}')].filter(e => e.checkVisibility())");
        self.wait_for(&format!("{visible}.map(e => e.textContent)"), &json!(texts));
    }

    fn follow(&self, link: &str) {
        self.tab_to(link);
        self.press(ENTER);
    }
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_overview_shows_a_dead_group_a_stuck_move_a_map_without_a_leader_and_its_own_age() {
    let browser = Browser::start();
    let (mut nodes, node) = Nodes::start_sharded();
    let map = actix_web::rt::System::new().block_on(node.map()).unwrap();
    let shards_of = |group| map.placements().filter(move |(_, it)| it.group.0 == group).map(|(id, _)| id.0);
    browser.open(&nodes.address(1));
    browser.wait_for_headline("All 4 groups have a leader.");
    browser.wait_for_all("#outage, #next", &[]);
    browser.wait_for_all("#totals a", &["3 machines", "4 groups", "12 shards", "0 moves"]);
    browser.wait_for_all("#machines [data-name=replicas]", &["3", "2", "3"]);
    browser.wait_for_all("#machines .framework", &[raft_actor::FRAMEWORK_VERSION; 3]);
    browser.wait_for_all("#machines [data-name=shards]", &["8", "4", "8"]);
    browser.wait_for_all("#groups small", &["shard map", "4 shards", "4 shards", "4 shards"]);
    browser.wait_for_all("#groups li:last-child .leader", &["3"]);
    browser.tab_to("Group 2");
    browser.run("getSelection().selectAllChildren(document.activeElement)");

    nodes.stop(3);
    browser.wait_for_text("#meaning", "No member of group 3 responds. 4 shards are unavailable.");
    browser.wait_for_all("#unavailable dt", &["4 of 12 shards", "1 of 4 groups", "1 of 3 machines"]);
    browser.wait_for_all("#unavailable div + div dd", &["group 3", "node 3"]);
    browser.wait_for_text("#advice", "There is no quorum in group 3. Start node 3 with its data.");
    browser.wait_for_all("#groups .out h3", &["Group 3 4 shards"]);
    let unavailable = "[...document.querySelectorAll('#shards .out')].map(e => Number(e.textContent))";
    browser.wait_for(unavailable, &json!(Vec::from_iter(shards_of(3))));
    let kept = browser.run("return [document.activeElement.textContent, String(getSelection())]");
    assert_eq!(kept, json!(["Group 2", "Group 2"]), "updates keep the focus and the selection");

    // The move can't end, and it goes from the higher id to the lower one.
    let shard = shards_of(3).next().unwrap();
    change_map(&node, &MapChange::Move { shard: ShardId(shard), to: GroupId(2) });
    let moving = ["From group 3 to group 2", &format!("shard {shard}"), "waits for group 3"];
    browser.wait_for_all("#moves li > *", &moving);
    browser.wait_for_all("#groups small", &["shard map", "4 shards", "4 shards", "4 shards"]);
    browser.run("document.querySelector('#find').focus()");
    shard.to_string().chars().for_each(|digit| browser.press(&digit.to_string()));
    let found = format!("Shard {shard} is in group 3. It is moving to group 2. It is unavailable.");
    browser.wait_for_text("#found", &found);

    nodes.stop(2);
    browser.wait_for_all("#unavailable dt", &["8 of 12 shards", "3 of 4 groups", "2 of 3 machines"]);
    browser.wait_for_all("#groups .out h3", &["Group 0 shard map", "Group 1 4 shards", "Group 3 4 shards"]);
    browser.wait_for_all("#moves li > span", &["waits for groups 0, 3"]);
    browser.resize(360);
    assert_eq!(browser.run("return [innerWidth, document.documentElement.scrollWidth]"), json!([360, 360]));
    browser.assert_clean();

    nodes.stop(1);
    browser.wait_for_headline("Node 1 does not respond to this page.");
    browser.wait_for_text("#meaning", "The data is old");
    browser.wait_for_text("#from", "old data from");
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn links_lead_to_each_group_and_back_and_a_hidden_tab_does_not_poll() {
    let browser = Browser::start();
    let nodes = Nodes::start_groups(2, 0, &[&[1], &[2]]);
    browser.open(&nodes.address(1));
    browser.wait_for_headline("All 2 groups have a leader.");
    browser.wait_for_all("h2", &["Machines", "Groups"]);
    browser.follow("Group 2");
    browser.wait_for_headline("Group 2: Node 2 leads. If this node fails, the group stops.");
    assert_eq!(browser.run("return location.href"), format!("http://{}/raft/?group=2", nodes.address(2)));
    browser.follow("All groups");
    browser.wait_for_headline("All 2 groups have a leader.");
    browser.assert_clean();

    // Headless browsers differ in whether they ever hide a tab.
    let hide = |is_hidden: bool| {
        browser.run(&format!(
            "Object.defineProperty(document, 'hidden', {{ value: {is_hidden}, configurable: true }});
            document.dispatchEvent(new Event('visibilitychange'))"
        ))
    };
    hide(true);
    browser.wait_for("document.title", &json!("Cluster 7"));
    browser.wait_for_text("#from", "old data from");
    browser.run("performance.clearResourceTimings()");
    thread::sleep(Duration::from_millis(2500));
    assert_eq!(browser.run("return performance.getEntriesByType('resource').length"), 0);
    hide(false);
    browser.wait_for_text("#from", "live from node 2");

    // The way back also exists on a node that does not run the group.
    browser.command("url", &json!({ "url": format!("http://{}/raft/?group=2", nodes.address(1)) }));
    browser.wait_for_text("#meaning", "node 1 does not run group 2");
    browser.wait_for_all("#all", &["All groups"]);
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_viewer_with_a_token_gets_the_page_of_the_only_group_and_alarms_stay_text() {
    let browser = Browser::start();
    let (token, line) = tokens::create(CallerRole::Viewer).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, line).unwrap();
    let guard = RequestGuard::local().with_tokens(Tokens::load(&file).unwrap());
    let mut nodes = Nodes::listen(1, 0, None);
    nodes.run_process_with(1, |admin| {
        let alarm = async || vec![Alarm::new(Impact::Warning, "odd", "<img src=x> Run `<b>fix</b>`.")];
        admin.with_guard(guard).with_alarms(alarm)
    });
    nodes.run_group(1, 4, &[1], Queue::default());
    browser.open(&nodes.address(1));
    browser.wait_for_text("#question", "This page needs a token");
    browser.run(&format!("document.activeElement.value = '{token}'"));
    browser.press(ENTER);
    browser.wait_for_headline("Node 1 leads.");
    assert_eq!(browser.run("return location.search"), "?group=4");
    browser.wait_for_all("#all", &[]);

    nodes.run_group(1, 5, &[1], Queue::default());
    browser.wait_for_all("#all", &["All groups"]);
    browser.follow("All groups");
    browser.wait_for_headline("All 2 groups have a leader. Warning: odd.");
    browser.wait_for_all("#advice li", &["Node 1: <img src=x> Run <b>fix</b>."]);
    browser.wait_for_all("#advice li *", &["<b>fix</b>"]);
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_long_state_does_not_wrap_the_addresses() {
    let browser = Browser::start();
    let (nodes, _node) = Nodes::start_sharded();
    browser.open(&nodes.address(1));
    browser.resize(1280);
    browser.wait_for_headline("All 4 groups have a leader.");
    let lines = browser.run(
        "document.querySelector('#machines .state').textContent = 'has a warning, '.repeat(20);
         const range = new Range();
         range.selectNodeContents(document.querySelector('#machines .address'));
         return range.getClientRects().length",
    );
    assert_eq!(lines, 1);
}
