//! The dashboard's page of the tables, in a real browser.

use std::{fs, path::PathBuf};

use raft_harness::{any_program::raftctl, browser::Browser};
use raft_service::raft_actor_client::{CallerRole, tokens};
use serde_json::json;

use super::metering::{Site, secure};

const MARKUP: &str = "<img src=x onerror=\"document.title='changed'\"><b>bold</b> `code`";

fn search(browser: &Browser, parts: &[&str]) {
    let fill = "document.querySelectorAll('[name=part]').forEach((input, n) => input.value = parts[n] ?? '')";
    browser.run(&format!("const parts = {}; {fill}", json!(parts)));
    browser.click("#search button");
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_page_of_the_tables_shows_rows_as_text_by_page_prefix_and_index() {
    let (mut site, browser) = (Site::start(|_| {}), Browser::start());
    site.write(json!({ "Register": [0, 70, 0] }));
    for (tenant, id, subject) in [("acme", i64::MAX, MARKUP), ("acme", 8, "x"), ("other", 1, "x")] {
        site.write(json!({ "Record": [tenant, id, subject] }));
    }
    browser.resize(390);
    browser.command("url", &json!({ "url": format!("http://{}/raft/", site.address(1)) }));
    browser.wait_for_text("#tables:not([hidden])", "Tables");
    browser.click("#tables");
    browser.wait_for_part("#tables", "by_subjectindex of events");

    browser.click("[value=users]");
    browser.wait_for_text("#note", "Page 1 has 50 rows");
    browser.click("#next");
    browser.wait_for_text("#note", "Page 2 has 20 rows");
    assert_eq!(browser.text("#rows tbody tr"), "500050@example.org");
    browser.click("#previous");
    browser.wait_for_text("#note", "Page 1 has 50 rows");
    search(&browser, &["x"]);
    browser.wait_for_part("#failure:not([hidden])", "x");

    browser.click("[value=events]");
    browser.wait_for_text("#note", "Page 1 has 3 rows");
    search(&browser, &["acme"]);
    browser.wait_for_text("#note", "Page 1 has 2 rows");
    browser.click("[value=by_subject]");
    search(&browser, &["acme", MARKUP]);
    browser.wait_for_text("#note", "Page 1 has 1 row,");
    let row: String = browser.text("#rows tbody");
    assert!(row.contains(MARKUP) && row.contains(&i64::MAX.to_string()), "{row}");
    let page = "return [document.querySelectorAll('#rows div *').length, document.title, \
                document.documentElement.scrollWidth]";
    assert_eq!(browser.run(page), json!([0, "Tables", 390]));

    site.upgrade(1);
    browser.wait_for_part("#tables", "waits for version 2");
    site.cluster.kill(1);
    browser.wait_for_text("#from", "old data from");
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_page_of_the_tables_shows_rows_only_to_an_operator() {
    let directory = tempfile::tempdir().unwrap();
    let (root, certs): (PathBuf, PathBuf) = (directory.path().to_owned(), directory.path().join("certs"));
    let new = "raftctl certs new --cluster 1 --node 1=127.0.0.1 --node 2=127.0.0.1 --node 3=127.0.0.1";
    raftctl::commands::run(new.split(' ').map(Into::into).chain([certs.clone().into()]), &mut Vec::new())
        .unwrap();
    let [viewer, operator] = [CallerRole::Viewer, CallerRole::Operator].map(|it| tokens::create(it).unwrap());
    fs::write(root.join("tokens"), format!("{}\n{}\n", viewer.1, operator.1)).unwrap();
    let (site, browser) = (Site::start(move |settings| secure(settings, &root)), Browser::start());
    let client: String = certs.join("client").display().to_string();
    raftctl(&site.address(1), &["--certs", &client, "write", r#"{"Register":[0,2,0]}"#]).unwrap();

    let enter = |token: &str| {
        browser.wait_for_text("dialog[open] h2", "This page needs a token");
        browser.run(&format!("form.elements.token.value = {token:?}"));
        browser.click("#yes");
    };
    browser.command("url", &json!({ "url": format!("https://{}/raft/tables.html", site.address(1)) }));
    enter(&viewer.0);
    browser.wait_for_part("#tables", "users");
    browser.click("[value=users]");
    browser.wait_for_part("#failure", "needs the role operator");
    assert_eq!(browser.text("#rows"), "");
    enter(&operator.0);
    browser.wait_for_part("#rows", "0001@example.org");
}
