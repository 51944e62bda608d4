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
    browser.wait_for_text("#note", "Page 1 has 1 row whose key begins with acme <img");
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
fn different_keys_look_different_and_each_finds_its_own_row() {
    let (site, browser) = (Site::start(|_| {}), Browser::start());
    let tenants =
        ["A1", "A1 ", "A1\u{a0}", " ", "", "\0x", "\u{202e}abc", "a\nb", "a b", "'A1 '", "é", "e\u{301}"];
    for (number, tenant) in tenants.iter().enumerate() {
        site.write(json!({ "Record": [tenant, 1, format!("subject {number}.")] }));
    }
    browser.command("url", &json!({ "url": format!("http://{}/raft/tables.html", site.address(1)) }));
    browser.wait_for_part("#tables", "events");
    browser.click("[value=events]");
    browser.wait_for_text("#note", "Page 1 has 12 rows");
    let shown = browser
        .run("return [...document.querySelectorAll('#rows td:first-child')].map(it => it.textContent)");
    let shown: Vec<&str> =
        shown.as_array().unwrap().iter().map(|it| it.as_str().unwrap().strip_suffix(" 1").unwrap()).collect();
    let expected = [
        "''",
        r"'\u0000x'",
        "' '",
        r"'\u0027A1 \u0027'",
        "A1",
        "'A1 '",
        r"'A1\u00a0'",
        r"'a\u000ab'",
        "'a b'",
        r"'e\u0301'",
        "é",
        r"'\u202eabc'",
    ];
    assert_eq!(shown, expected);
    for (word, number) in shown.into_iter().zip([4, 5, 3, 9, 0, 1, 2, 7, 8, 11, 10, 6]) {
        search(&browser, &[word]);
        browser.wait_for_text("#note", &format!("Page 1 has 1 row whose key begins with {word},"));
        assert!(browser.text("#rows").contains(&format!("subject {number}.")), "{word}");
    }
    search(&browser, &["", "1"]);
    browser.wait_for_text("#failure", "Fill in part 1 too.");
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_page_of_the_tables_dates_its_rows_marks_events_and_keeps_its_place() {
    let (mut site, browser) = (Site::stock(), Browser::start());
    site.run(json!({ "Add": 70 }));
    [1, 2].into_iter().for_each(|id| _ = site.run(json!({ "Rename": [id, "a"] })));
    let waiting = || site.raftctl(&["--json", "outbox", "list", "mails"]).ok();
    crate::support::eventually(|| waiting().filter(|it| it.matches("\"key\"").count() == 1));
    browser.command("url", &json!({ "url": format!("http://{}/raft/tables.html", site.address(1)) }));
    browser.wait_for_part("#tables", "mails");
    browser.click("[value=mails]");
    browser.wait_for_text("#rows tbody tr:last-child td:nth-child(2)", "waiting");
    assert_eq!(browser.text("#rows tbody td:nth-child(2)"), "delivered");

    browser.run("scrollTo(0, 0)");
    browser.click("[value=by_tag]");
    assert_eq!(browser.text("#parts"), "Part 1 of the index: textshop of items: u8id of items: u32");
    search(&browser, &["t1"]);
    browser.wait_for_text("#note", "Page 1 has 50 rows whose key begins with t1");
    browser.click("#next");
    browser.wait_for_text("#note", "Page 2 has 20 rows");
    browser.command("refresh", &json!({}));
    browser.wait_for_text("#note", "Page 2 has 20 rows whose key begins with t1");
    browser.wait_for_text("#from", "rows from ");
    let header =
        "scrollTo(0, 9999); return [scrollY > 0, document.querySelector('.sea').getBoundingClientRect().top]";
    assert_eq!(browser.run(header), json!([true, 0]));

    site.cluster.kill(1);
    browser.wait_for_text("#from", "old data from");
    assert_eq!(browser.run("return getComputedStyle(result).filter"), "grayscale(1)");
    browser.click("#again");
    browser.wait_for_text("#failure", "The node did not respond");
    site.cluster.restart(1);
    site.table("get ids").unwrap();
    browser.click("#again");
    browser.wait_for_text("#note", "Page 2 has 20 rows");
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
