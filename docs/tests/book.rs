//! Checks the pages: code blocks match their source files, links have a target, the summary lists every page,
//! and the names on a page exist in the source.

pub(crate) mod pages;

use std::collections::{BTreeMap, BTreeSet};

use pages::{Page, anchors_of, fences_of, headings_of, includes_of, links_of, names_of, shown_in};

/// Panics with a list of all problems, if there are any.
#[track_caller]
pub(crate) fn report(problems: Vec<String>) {
    if !problems.is_empty() {
        panic!("{} problem(s):\n{}", problems.len(), problems.join("\n"));
    }
}

/// `<!-- code: FILE#ANCHOR -->` before a block names its source, relative to `docs/`. With `UPDATE=1`, this
/// test copies the sources into the pages.
#[test]
fn every_code_block_equals_its_source() {
    for page in pages::all() {
        pages::assert_current(&page.path, &pages::with_current_code(&page));
    }
}

#[test]
fn every_rust_block_names_its_source() {
    let mut problems = Vec::new();
    for page in pages::book_and_appendices().into_iter().chain([pages::read("README.md")]) {
        for fence in fences_of(&page.text).into_iter().filter(|fence| fence.language.starts_with("rust")) {
            let is_included = fence.text.lines().all(|line| line.trim().starts_with("{{#include"));
            if fence.source.is_none() && !is_included {
                problems.push(format!(
                    "{}:{}: write `<!-- code: FILE#ANCHOR -->` on the line before this block",
                    page.path, fence.line
                ));
            }
        }
    }
    report(problems);
}

#[test]
fn every_include_shows_a_part_that_is_not_empty() {
    let mut problems = Vec::new();
    for page in pages::book() {
        for include in includes_of(&page.text) {
            let part =
                pages::part_of(&page.beside(&include.file), include.anchor.as_deref().unwrap_or_default());
            if part.trim().is_empty() {
                problems.push(format!("{}:{}: {} is empty", page.path, include.line, include.file));
            }
        }
    }
    report(problems);
}

#[test]
fn every_anchor_is_shown_on_a_page() {
    let shown: BTreeSet<(String, String)> = pages::all().iter().flat_map(shown_in).collect();
    let mut problems = Vec::new();
    for source in pages::sources() {
        for name in anchors_of(&source.text).into_keys() {
            if !shown.contains(&(source.path.clone(), name.clone())) {
                problems.push(format!("{}: no page shows the anchor `{name}`", source.path));
            }
        }
    }
    report(problems);
}

#[test]
fn every_link_has_a_target() {
    let mut problems = Vec::new();
    for page in pages::all() {
        for link in links_of(&page.text) {
            if let Some(reason) = problem_with(&page, &link.target) {
                problems.push(format!("{}:{}: {} {reason}", page.path, link.line, link.target));
            }
        }
    }
    report(problems);
}

/// Returns why a link works in the repository, but not in the built book.
fn problem_in_built_book(page: &Page, target: &str) -> Option<&'static str> {
    let file = target.split('#').next().unwrap_or_default();
    if file.is_empty() || file.contains(':') {
        return None;
    }
    let path = page.beside(file);
    let Some(inside) = path.strip_prefix("docs/src/") else {
        return Some("leaves the book; write the path from the root of the repository in backticks");
    };
    // mdBook builds `README.md` as `index.html`, but adapts only the links in the summary.
    let directory = inside.strip_suffix("README.md").filter(|_| page.path != "docs/src/SUMMARY.md")?;
    let has_redirect = pages::read("docs/book.toml").text.contains(&format!("\"/{directory}README.html\""));
    (!has_redirect).then_some("needs a redirect to index.html in docs/book.toml")
}

#[test]
fn every_link_works_in_the_built_book() {
    let mut problems = Vec::new();
    for page in pages::book() {
        for link in links_of(&page.text) {
            if let Some(reason) = problem_in_built_book(&page, &link.target) {
                problems.push(format!("{}:{}: {} {reason}", page.path, link.line, link.target));
            }
        }
    }
    report(problems);
    let page = pages::read("docs/src/start.md");
    for target in ["../book.toml", "../../CHANGELOG.md#013", "README.md"] {
        assert!(problem_in_built_book(&page, target).is_some(), "{target}");
    }
}

#[test]
fn every_path_in_the_book_exists() {
    let packages = ["docs/", "example-app/", "raft-actor/", "raft-net-http/", "raft-storage-file/"];
    let mut problems = Vec::new();
    for page in pages::book_and_appendices() {
        for name in names_of(&page.text) {
            let is_path = packages.iter().any(|package| name.text.starts_with(package));
            if is_path && !pages::root().join(&name.text).exists() {
                problems.push(format!("{}:{}: `{}` does not exist", page.path, name.line, name.text));
            }
        }
    }
    report(problems);
}

#[test]
fn the_book_leaves_old_releases_to_the_page_beside_the_changelog() {
    let is_old = |word: &&str| word.starts_with("0.1.") && *word != raft_actor::FRAMEWORK_VERSION;
    let mut problems = Vec::new();
    for page in pages::book() {
        if page.path.contains("/guides/") && page.text.contains("UPGRADING.md") {
            problems.push(format!("{}: a guide must not need UPGRADING.md", page.path));
        }
        let words = page.text.split(|it: char| it != '.' && !it.is_ascii_digit());
        for release in words.map(|word| word.trim_end_matches('.')).filter(is_old) {
            problems.push(format!("{}: move the text about {release} to UPGRADING.md", page.path));
        }
    }
    report(problems);
}

#[test]
fn only_the_table_of_releases_names_commits() {
    // Other hashes and ids on the pages are longer, have only digits, or are cut off with `[..]`.
    let is_commit = |word: &&str| {
        matches!(word.len(), 7..=12 | 40)
            && word.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
            && word.contains(char::is_alphabetic)
            && word.contains(char::is_numeric)
    };
    let (mut in_table, mut problems) = (Vec::new(), Vec::new());
    for page in pages::all() {
        for (number, line) in (1..).zip(page.text.lines()) {
            let line = line.replace("[..]", "cut");
            for commit in line.split(|it: char| !it.is_alphanumeric()).filter(is_commit) {
                if page.path == "UPGRADING.md" && line.starts_with("| 0.") {
                    in_table.push(commit.to_owned());
                } else {
                    problems.push(format!("{}:{number}: replace {commit} with a release number", page.path));
                }
            }
        }
    }
    report(problems);
    assert_eq!(in_table[..3], ["ab98203", "9cbe1214", "5a2a2d02"]);
}

/// Returns why a link has no target. Ignores links to other sites.
fn problem_with(page: &Page, target: &str) -> Option<&'static str> {
    if target.contains("://") || target.starts_with("mailto:") {
        return None;
    }
    let (file, fragment) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.path.clone() } else { page.beside(file) };
    let absolute = pages::root().join(&path);
    if !absolute.exists() {
        return Some("does not exist");
    }
    if fragment.is_empty() {
        return None;
    }
    let text = std::fs::read_to_string(absolute).unwrap_or_default();
    let found = headings_of(&text).iter().any(|heading| heading == fragment);
    (!found).then_some("has no such heading")
}

#[test]
fn a_link_without_a_target_is_reported() {
    let page = pages::read("docs/src/start.md");
    for target in ["missing.md", "#missing", "tutorial/three-nodes.md#missing"] {
        assert!(problem_with(&page, target).is_some(), "{target}");
    }
    for target in ["tutorial/three-nodes.md", "#kill-the-leader", "concepts/inside-a-node.md#on-a-follower"] {
        assert_eq!(problem_with(&page, target), None, "{target}");
    }
}

#[test]
fn the_summary_lists_every_page_once() {
    let summary = pages::book().into_iter().find(|page| page.path == "docs/src/SUMMARY.md");
    let summary = summary.expect("the book has a summary");
    let mut listed: BTreeMap<String, usize> = BTreeMap::new();
    for link in links_of(&summary.text) {
        *listed.entry(summary.beside(&link.target)).or_default() += 1;
    }
    let pages = pages::book();
    let existing: BTreeSet<&str> =
        pages.iter().map(|page| page.path.as_str()).filter(|path| *path != summary.path).collect();
    let mut problems = Vec::new();
    problems.extend(
        existing
            .iter()
            .filter(|path| !listed.contains_key(**path))
            .map(|path| format!("{path} is not listed")),
    );
    problems.extend(
        listed
            .keys()
            .filter(|path| !existing.contains(path.as_str()))
            .map(|path| format!("{path} does not exist")),
    );
    problems.extend(
        listed.iter().filter(|(_, times)| **times > 1).map(|(path, _)| format!("{path} is listed twice")),
    );
    report(problems);
}

#[test]
fn every_picture_has_a_title_and_a_description_and_is_shown() {
    let shown: BTreeSet<String> = pages::all()
        .iter()
        .flat_map(|page| links_of(&page.text).into_iter().map(|link| page.beside(&link.target)))
        .collect();
    let mut problems = Vec::new();
    for picture in pages::pictures() {
        for part in ["<title>", "<desc>", "viewBox"] {
            if !picture.text.contains(part) {
                problems.push(format!("{}: has no {part}", picture.path));
            }
        }
        if !shown.contains(&picture.path) {
            problems.push(format!("{}: no page shows it", picture.path));
        }
    }
    report(problems);
}

/// Where the files are that the architecture page names.
const SOURCES: [&str; 4] = ["", "raft-actor/src", "raft-storage-file/src", "raft-net-http"];

#[test]
fn every_name_on_the_architecture_page_and_in_the_glossary_exists_in_the_source() {
    let sources: Vec<Page> = pages::sources();
    let words: BTreeSet<&str> = sources
        .iter()
        .filter(|source| source.path.contains("/src/"))
        .flat_map(|source| source.text.split(|c: char| c != '_' && !c.is_alphanumeric()))
        .collect();
    // The storage tool is the only program that is not named after its package.
    let packages = ["Cargo.lock", "raft-storage-file/Cargo.toml"].map(|path| pages::read(path).text);
    let mut problems = Vec::new();
    for page in ["ARCHITECTURE.md", "docs/src/reference/glossary.md"].map(pages::read) {
        for name in names_of(&page.text) {
            let file = name.text.contains('/') || [".rs", ".md"].iter().any(|end| name.text.ends_with(end));
            let package = pages::root().join(&name.text).join("Cargo.toml").exists()
                || packages.iter().any(|it| it.contains(&format!("name = \"{}\"", name.text)));
            let exists = match (file, package) {
                (true, _) => SOURCES.iter().any(|base| pages::root().join(base).join(&name.text).exists()),
                (false, true) => true,
                (false, false) => {
                    name.text.split("::").all(|part| words.contains(part.trim_end_matches("()")))
                }
            };
            if !exists {
                problems.push(format!("{}:{}: `{}` is not in the source", page.path, name.line, name.text));
            }
        }
    }
    report(problems);
}
