//! The code that the guides show. Each module runs as a test.
//!
//! `guides/as_shown.sh` lets CI compile the same samples with only the dependencies of the README.

mod custom_storage;
mod dates;
mod feed;
mod fees;
mod frameworks;
mod indexes;
mod reads;
mod recipes;
mod reminders;
mod retries;
mod simulator;
mod spans;
#[expect(unreachable_pub, reason = "the page shows it as part of the reader's own crate")]
pub(crate) mod state_machine;
mod time;
mod versions;

/// Compares the failure that a page shows in a `text` block with the one that has just been found.
/// `UPDATE=1 cargo test -p docs` writes the new one into the page.
#[track_caller]
fn assert_shown(page: &str, failure: &str) {
    let path = format!("{}/src/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).expect("the page exists");
    let (before, rest) = text.split_once("```text\nseed").expect("the page shows a failure");
    let (shown, after) = rest.split_once("\n```").expect("the block has an end");
    if std::env::var_os("UPDATE").is_some_and(|update| update == "1") {
        let updated = format!("{before}```text\n{failure}\n```{after}");
        return std::fs::write(&path, updated).expect("the page can be written");
    }
    assert_eq!(
        format!("seed{shown}"),
        failure,
        "{page} shows the current failure; to update it, run UPDATE=1 cargo test -p docs"
    );
}
