//! Reads pages and sources, and finds what the checks need: code blocks, includes, anchors, links, headings
//! and names.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// A text file, with its path from the root of the workspace.
pub(crate) struct Page {
    pub(crate) path: String,
    pub(crate) text: String,
}

impl Page {
    /// Converts a path that is relative to this page into a path from the root.
    pub(super) fn beside(&self, relative: &str) -> String {
        let mut parts: Vec<&str> = self.path.split('/').collect();
        parts.pop();
        for part in relative.split('/') {
            match part {
                "" | "." => {}
                ".." => drop(parts.pop()),
                name => parts.push(name),
            }
        }
        parts.join("/")
    }
}

/// An include in a page, with its line number.
pub(super) struct Include {
    pub(super) file: String,
    pub(super) anchor: Option<String>,
    pub(super) line: usize,
}

pub(super) struct Link {
    pub(super) target: String,
    pub(super) line: usize,
}

pub(crate) struct Fence {
    /// The file and the anchor in the `<!-- code: ... -->` comment on the previous line.
    pub(crate) source: Option<(String, String)>,
    pub(crate) language: String,
    pub(crate) text: String,
    pub(crate) line: usize,
}

pub(super) struct Name {
    pub(super) text: String,
    pub(super) line: usize,
}

pub(crate) fn root() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().expect("the package is in the root directory of the workspace").to_owned()
}

pub(crate) fn read(path: &str) -> Page {
    let text = std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    Page { path: path.to_owned(), text }
}

/// The pages of the book.
pub(super) fn book() -> Vec<Page> {
    walk("docs/src", &["md"])
}

/// The pages of the book, and those about designs, formats, examples and tests, which lie beside their code.
pub(super) fn book_and_appendices() -> Vec<Page> {
    let appendices = [
        "UPGRADING.md",
        "docs/deploy/README.md",
        "docs/sqlite/README.md",
        "example-app/API.md",
        "example-app/composed/README.md",
        "example-app/etcd-clients.md",
        "raft-actor/DESIGN.md",
        "raft-actor/raft-in-code.md",
        "raft-actor/tests/README.md",
        "raft-actor/tests/figure-2.md",
        "raft-actor/trace-format.md",
        "raft-net-http/DESIGN.md",
        "raft-net-http/FORMAT.md",
        "example-app/benches/README.md",
        "raft-storage-file/DESIGN.md",
        "raft-storage-file/FORMAT.md",
    ];
    book().into_iter().chain(appendices.map(read)).collect()
}

/// Returns all pages: the book, the READMEs, and the files in the root directory.
pub(super) fn all() -> Vec<Page> {
    walk("", &["md"])
}

pub(super) fn pictures() -> Vec<Page> {
    walk("docs/src", &["svg"])
}

/// Returns all files from which a page may show code.
pub(super) fn sources() -> Vec<Page> {
    walk("", &["rs", "toml"])
}

fn walk(directory: &str, endings: &[&str]) -> Vec<Page> {
    let mut pages = Vec::new();
    gather(&root().join(directory), endings, &mut pages);
    pages.sort_by(|one, other| one.path.cmp(&other.path));
    pages
}

fn gather(directory: &Path, endings: &[&str], pages: &mut Vec<Page>) {
    for entry in std::fs::read_dir(directory).expect("every directory can be listed") {
        let path = entry.expect("every directory can be listed").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            if !matches!(name.as_str(), "target" | ".git") {
                gather(&path, endings, pages);
            }
        } else if path.extension().is_some_and(|ending| endings.iter().any(|wanted| ending == *wanted)) {
            let text = std::fs::read_to_string(&path).expect("the file is UTF-8");
            let inside = path.strip_prefix(root()).expect("the file is below the root directory");
            pages.push(Page { path: inside.to_string_lossy().replace('\\', "/"), text });
        }
    }
}

/// Finds `{{#include file:anchor}}`, which must be on its own line.
pub(super) fn includes_of(text: &str) -> Vec<Include> {
    let mut includes = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let Some(inside) = line.trim().strip_prefix("{{#include ") else { continue };
        let inside = inside.trim_end_matches("}}").trim();
        let (file, anchor) = match inside.split_once(':') {
            Some((file, anchor)) => (file, Some(anchor.to_owned())),
            None => (inside, None),
        };
        includes.push(Include { file: file.to_owned(), anchor, line: number + 1 });
    }
    includes
}

/// Returns the text between `ANCHOR: name` and `ANCHOR_END: name` for each name, without the marks of other
/// anchors. Joins the parts of a name that occurs several times.
pub(super) fn anchors_of(source: &str) -> BTreeMap<String, String> {
    let mut anchors = BTreeMap::<String, String>::new();
    let mark = |line: &str, mark: &str| {
        let comment = line.trim().strip_prefix("//").or_else(|| line.trim().strip_prefix('#'))?;
        comment.trim().strip_prefix(mark).map(|name| name.trim().to_owned())
    };
    for (number, line) in source.lines().enumerate() {
        let Some(name) = mark(line, "ANCHOR:") else { continue };
        let inside = source
            .lines()
            .skip(number + 1)
            .take_while(|line| mark(line, "ANCHOR_END:").as_ref() != Some(&name));
        let inside =
            inside.filter(|line| mark(line, "ANCHOR:").is_none() && mark(line, "ANCHOR_END:").is_none());
        let ends = source.lines().any(|line| mark(line, "ANCHOR_END:").as_ref() == Some(&name));
        let inside: Vec<&str> = inside.collect();
        let part = if ends { inside.join("\n") } else { String::new() };
        anchors.entry(name).and_modify(|earlier| *earlier += &format!("\n{part}")).or_insert(part);
    }
    anchors
}

/// Returns the file, as a path from the root, and the anchor in a `<!-- code: FILE#ANCHOR -->` line.
fn source_named_by(line: &str) -> Option<(String, String)> {
    let name = line.strip_prefix("<!-- code: ")?.strip_suffix(" -->")?;
    let (file, anchor) = name.split_once('#').unwrap_or((name, ""));
    let docs = Page { path: "docs/book.toml".to_owned(), text: String::new() };
    Some((docs.beside(file), anchor.to_owned()))
}

/// Returns all files and anchors that a page shows.
pub(super) fn shown_in(page: &Page) -> Vec<(String, String)> {
    let included = includes_of(&page.text).into_iter();
    let included = included.map(|one| (page.beside(&one.file), one.anchor.unwrap_or_default()));
    included.chain(page.text.lines().filter_map(source_named_by)).collect()
}

/// Returns a file, or the part that an anchor marks. Removes the marks and the common indentation.
pub(crate) fn part_of(file: &str, anchor: &str) -> String {
    let text = read(file).text;
    // Treat the whole file as an anchor without a name.
    let whole = format!("// ANCHOR: \n{text}\n// ANCHOR_END: ");
    let part = anchors_of(&whole).remove(anchor).unwrap_or_default();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let shared = part.lines().filter(|line| !line.trim().is_empty()).map(indent).min().unwrap_or(0);
    let lines = part.lines().map(|line| line.get(shared..).unwrap_or_default());
    lines.collect::<Vec<&str>>().join("\n").trim_end().to_owned()
}

/// Returns the page with the current source in each marked block.
pub(super) fn with_current_code(page: &Page) -> String {
    let mut text = String::new();
    let mut lines = page.text.split_inclusive('\n');
    while let Some(line) = lines.next() {
        text += line;
        let Some((file, anchor)) = source_named_by(line.trim_end()) else { continue };
        let part = part_of(&file, &anchor);
        assert!(!part.is_empty(), "{}: {file} has no part `{anchor}`", page.path);
        let fence = lines.next().filter(|line| line.starts_with("```"));
        text += fence.unwrap_or_else(|| panic!("{}: no block follows {line}", page.path));
        text += &part;
        text += "\n```\n";
        lines.by_ref().find(|line| line.trim_end() == "```");
    }
    text
}

/// Fails if a page differs from the expected text. If `UPDATE` is set, writes the expected text instead.
#[track_caller]
pub(crate) fn assert_current(path: &str, expected: &str) {
    let text = read(path).text;
    if text == expected {
        return;
    }
    if std::env::var_os("UPDATE").is_some_and(|update| update == "1") {
        return std::fs::write(root().join(path), expected).expect("the page can be written");
    }
    let same = text.lines().zip(expected.lines()).take_while(|(one, other)| one == other).count();
    let line = expected.lines().nth(same).unwrap_or_default();
    panic!("{path}:{}: expected `{line}`; run UPDATE=1 cargo test -p docs", same + 1);
}

/// Returns the lines of a page outside its code blocks, with their numbers.
fn prose_of(text: &str) -> Vec<(usize, &str)> {
    let mut inside = false;
    let mut prose = Vec::new();
    for (number, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            inside = !inside;
        } else if !inside {
            prose.push((number + 1, line));
        }
    }
    prose
}

/// Removes the text between backticks from a line.
fn without_code(line: &str) -> String {
    line.split('`').step_by(2).collect::<Vec<&str>>().join("`")
}

/// Finds the targets of all links and pictures: `](target)`.
pub(super) fn links_of(text: &str) -> Vec<Link> {
    let mut links = Vec::new();
    for (line, prose) in prose_of(text) {
        for rest in without_code(prose).split("](").skip(1) {
            let target = rest.split([')', ' ']).next().unwrap_or_default().to_owned();
            links.push(Link { target, line });
        }
        // The picture for narrow pages.
        if let Some((_, rest)) = prose.split_once(" srcset=\"") {
            let target = rest.split('"').next().unwrap_or_default().to_owned();
            links.push(Link { target, line });
        }
    }
    links
}

/// Returns the link fragments of a page's headings.
pub(super) fn headings_of(text: &str) -> Vec<String> {
    let headings = prose_of(text).into_iter().filter(|(_, line)| line.starts_with('#'));
    let slug = |heading: &str| -> String {
        let kept = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(|(_, line)| slug(line)).collect()
}

/// Returns the fenced code blocks of a page.
pub(crate) fn fences_of(text: &str) -> Vec<Fence> {
    let mut fences: Vec<Fence> = Vec::new();
    let mut inside = false;
    let mut source = None;
    for (number, line) in text.lines().enumerate() {
        match line.trim_start().strip_prefix("```") {
            Some(_) if inside => inside = false,
            Some(language) => {
                inside = true;
                let language = language.trim().to_owned();
                fences.push(Fence { source: source.take(), language, text: String::new(), line: number + 1 });
            }
            None if inside => {
                let fence = fences.last_mut().expect("a code block has started");
                fence.text.push_str(line);
                fence.text.push('\n');
            }
            None => source = source_named_by(line),
        }
    }
    fences
}

/// Finds text between backticks that looks like a name or a path in the source.
pub(super) fn names_of(text: &str) -> Vec<Name> {
    let mut names = Vec::new();
    for (line, prose) in prose_of(text) {
        for name in prose.split('`').skip(1).step_by(2) {
            let plain = |c: char| c.is_alphanumeric() || matches!(c, '_' | ':' | '/' | '.' | '-' | '(' | ')');
            if !name.is_empty() && name.chars().all(plain) {
                names.push(Name { text: name.to_owned(), line });
            }
        }
    }
    names
}

mod tests {
    use super::*;

    #[test]
    fn an_anchor_does_not_contain_the_marks_of_other_anchors() {
        let source =
            "a\n// ANCHOR: one\nb\n// ANCHOR: two\nc\n// ANCHOR_END: two\nd\n// ANCHOR_END: one\ne\n";
        let anchors = anchors_of(source);
        assert_eq!(anchors["one"], "b\nc\nd");
        assert_eq!(anchors["two"], "c");
        assert_eq!(anchors_of(&source.repeat(2))["two"], "c\nc");
        assert_eq!(anchors_of("// ANCHOR: open\nx\n")["open"], "", "an anchor without an end is empty");
    }

    #[test]
    fn links_in_code_are_ignored_and_headings_become_fragments() {
        let page = "# What *is* it?\n[a](b.md#c) `[no](x)` ![p](q.svg)\n```\n[no](y)\n```\n";
        let targets: Vec<String> = links_of(page).into_iter().map(|link| link.target).collect();
        assert_eq!(targets, ["b.md#c", "q.svg"]);
        assert_eq!(headings_of(page), ["what-is-it"]);
    }

    #[test]
    fn a_relative_path_becomes_a_path_from_the_root() {
        let page = Page { path: "docs/src/start.md".into(), text: String::new() };
        assert_eq!(page.beside("../tests/main.rs"), "docs/tests/main.rs");
        assert_eq!(page.beside("actors.svg"), "docs/src/actors.svg");
    }

    #[test]
    fn a_block_that_differs_from_its_source_is_replaced() {
        let block =
            |code: &str| format!("a\n<!-- code: tutorial/shop-1.rs#readme -->\n```rust\n{code}\n```\nb\n");
        let page = Page { path: "docs/src/start.md".into(), text: block("old\ncode") };
        let part = part_of("docs/tutorial/shop-1.rs", "readme");
        assert!(part.starts_with("store::tables! {"), "{part}");
        assert_eq!(with_current_code(&page), block(&part));
    }

    #[test]
    fn includes_code_blocks_and_names_are_found() {
        let page = "`Term` and `a b`\n```rust\n{{#include ../x.rs:open}}\n```\n```rust\nlet own = 1;\n```\n";
        let include = includes_of(page).remove(0);
        assert_eq!(
            (include.file.as_str(), include.anchor.as_deref(), include.line),
            ("../x.rs", Some("open"), 3)
        );
        let fences: Vec<String> = fences_of(page).into_iter().map(|fence| fence.text).collect();
        assert_eq!(fences, ["{{#include ../x.rs:open}}\n", "let own = 1;\n"]);
        let names: Vec<String> = names_of(page).into_iter().map(|name| name.text).collect();
        assert_eq!(names, ["Term"]);
    }
}
