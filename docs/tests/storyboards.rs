//! Draws the pictures of "Raft, illustrated" from runs of the core, and compares them with the pictures in
//! the book.
//!
//! Each board has a script in `docs/src/raft/scenarios`. Its `frame` commands mark the moments to draw.
//! `UPDATE=1` writes the results into the scripts, and updates the pictures and the `<picture>` elements of
//! the pages. Look at the pictures before you commit them.

mod board;
mod machine;
mod roles;
mod scene;
mod shapes;
mod style;
mod view;

use std::{fs, path::PathBuf};

use board::draw;
use raft_test_tools::script;

use super::book::{pages, report};

/// A page with a picture of a run.
struct Board {
    /// The name of the page, the script and the pictures.
    name: &'static str,
    title: &'static str,
    shows: Shows,
}

/// The information that a picture shows about each node.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Shows {
    /// The time until the node starts an election, and the votes.
    Votes,
    /// The log.
    Logs,
    /// The log, with the term of each entry.
    Terms,
}

const fn votes(name: &'static str, title: &'static str) -> Board {
    Board { name, title, shows: Shows::Votes }
}

const fn logs(name: &'static str, title: &'static str) -> Board {
    Board { name, title, shows: Shows::Logs }
}

const fn terms(name: &'static str, title: &'static str) -> Board {
    Board { name, title, shows: Shows::Terms }
}

const BOARDS: [Board; 14] = [
    votes("election", "Three nodes elect a leader"),
    votes("split-vote", "A split vote, and how it ends"),
    votes("leader-fails", "The leader fails, and another one takes over"),
    logs("write", "A write is safe once two of three disks have it"),
    logs("follower-fails", "A node that was away catches up"),
    terms("same-log", "How two logs become one again"),
    logs("partition", "A network cut: two leaders, one majority"),
    logs("newest-log", "A node that lacks a committed entry can't win"),
    terms("old-terms", "Three of five disks are not always enough"),
    votes("cut-off", "A node returns without causing an election"),
    logs("reads", "Which node knows the current value?"),
    logs("snapshots", "A snapshot replaces the beginning of the log"),
    logs("members", "A fourth node joins"),
    logs("retries", "A retry that counts once"),
];

fn directory() -> PathBuf {
    pages::root().join("docs/src/raft")
}

/// Compares a file with the expected text and returns the error, if any. With `UPDATE=1`, writes the expected
/// text instead.
fn compare(path: &str, expected: &str) -> Option<String> {
    let file = directory().join(path);
    if fs::read_to_string(&file).is_ok_and(|text| text == expected) {
        return None;
    }
    if std::env::var_os("UPDATE").is_some_and(|update| update == "1") {
        return fs::write(file, expected).err().map(|error| format!("{path}: {error}"));
    }
    Some(format!(
        "{path} is out of date; run UPDATE=1 cargo test -p docs storyboards, then check the picture"
    ))
}

/// Returns the text before and after the picture of a page.
fn around_picture(page: &str) -> Option<(&str, &str)> {
    let (before, rest) = page.split_once("<picture>")?;
    Some((before, rest.split_once("</picture>").map_or(rest, |(_, after)| after)))
}

/// Returns a page with its current picture, which has one column on narrow screens and two on others. The
/// captions become the alternative text.
fn with_picture(page: &str, Board { name, title, .. }: &Board, views: &[view::View]) -> Option<String> {
    let (before, after) = around_picture(page)?;
    let captions: Vec<&str> = views.iter().map(|view| view.caption.as_str()).collect();
    let stop = if title.ends_with('?') { "" } else { "." };
    let mut lines = vec![format!("![{title}{stop}")];
    for word in captions.join(" ").split(' ') {
        let line = lines.last_mut()?;
        if line.len() + word.len() < 118 {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    let (narrow, lines) = (format!("pictures/{name}-narrow.svg"), lines.join("\n"));
    Some(format!(
        "{before}<picture><source media=\"(max-width: 700px)\" srcset=\"{narrow}\">\n\
         {lines}](pictures/{name}.svg)</picture>{after}"
    ))
}

#[test]
fn every_picture_shows_what_the_core_does() {
    let mut problems = Vec::new();
    for board in BOARDS {
        let Board { name, title, shows } = board;
        let path = format!("scenarios/{name}.txt");
        let text = fs::read_to_string(directory().join(&path)).unwrap_or_default();
        let (ran, frames) = match (script::run(&path, &text), script::frames(&path, &text)) {
            (Ok(ran), Ok(frames)) => (ran, frames),
            (Err(error), _) | (_, Err(error)) => {
                problems.push(error.to_string());
                continue;
            }
        };
        if frames.len() % 2 == 1 || frames.len() < 4 {
            problems
                .push(format!("{path} has {} `frame` commands; a board has 4 or 6 pictures", frames.len()));
        }
        problems.extend(compare(&path, &ran));
        let views = view::views(frames);
        for (ending, columns) in [("", 2), ("-narrow", 1)] {
            let picture = draw(title, &views, shows, columns);
            problems.extend(compare(&format!("pictures/{name}{ending}.svg"), &picture));
        }
        let page = fs::read_to_string(directory().join(format!("{name}.md"))).unwrap_or_default();
        match with_picture(&page, &board, &views) {
            Some(page) => problems.extend(compare(&format!("{name}.md"), &page)),
            None => problems.push(format!("{name}.md has no `<picture>`")),
        }
    }
    problems.extend(compare("pictures/roles.svg", &roles::roles()));
    report(problems);
}

/// Returns the names and texts of the pages of "Raft, illustrated".
fn texts() -> Vec<(String, String)> {
    let files = fs::read_dir(directory()).expect("the directory of the pages exists");
    let paths = files.map(|file| file.expect("the directory can be read").path());
    let pages = paths.filter(|path| path.extension().is_some_and(|ending| ending == "md"));
    let read =
        |path: PathBuf| (path.display().to_string(), fs::read_to_string(path).expect("the page is text"));
    pages.map(read).collect()
}

#[test]
fn a_page_with_a_board_has_at_most_250_words() {
    let mut problems = Vec::new();
    for (name, text) in texts() {
        let Some((before, after)) = around_picture(&text) else { continue };
        let words = before.split_whitespace().chain(after.split_whitespace());
        let words = words.filter(|word| word.contains(char::is_alphanumeric));
        let count = words.count();
        if count > 250 {
            problems.push(format!("{name}: {count} words"));
        }
    }
    report(problems);
}

/// Checks phrases such as `` `start_election` in `raft-actor/src/core/protocol/paper/election.rs` ``.
#[test]
fn every_function_that_a_page_names_exists() {
    let (mut problems, mut count) = (Vec::new(), 0);
    for (page, text) in texts() {
        let parts: Vec<&str> = text.split('`').collect();
        for phrase in parts.windows(3).filter(|phrase| phrase[1] == " in " && phrase[2].ends_with(".rs")) {
            let (function, file) = (phrase[0], phrase[2]);
            count += 1;
            let source = fs::read_to_string(pages::root().join(file)).unwrap_or_default();
            if !source.contains(&format!("fn {function}(")) && !source.contains(&format!("fn {function}<")) {
                problems.push(format!("{page}: {file} has no function `{function}`"));
            }
        }
    }
    assert!(count >= BOARDS.len(), "each page names a function; there are only {count} names");
    report(problems);
}
