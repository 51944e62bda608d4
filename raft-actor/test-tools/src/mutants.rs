//! Known bugs as patch files, to check that the tests find them.
//!
//! A patch looks like a diff, but without line numbers and comments. The lines before the first hunk describe
//! the bug, and name a command with tests that must fail. In each hunk, the removed lines and the context
//! lines must occur exactly once in the file. So a patch still applies after changes elsewhere in the file.

use std::{collections::BTreeMap, fs, io, path::Path};

/// The folder with the patches, relative to the root of the repository.
pub const FOLDER: &str = "raft-actor/test-tools/mutants";

/// A known bug.
#[derive(Clone, Debug)]
pub struct Mutant {
    /// The name of the patch file, without `.patch`.
    pub name: String,
    /// The bug, in one sentence.
    pub bug: String,
    /// The command that must fail if the sources have this bug.
    pub caught_by: String,
    /// A text that the output of the failed command must contain. It can be empty.
    pub fails_with: String,
    hunks: Vec<Hunk>,
}

/// Replaces lines in one file.
#[derive(Clone, Debug)]
struct Hunk {
    file: String,
    old: String,
    new: String,
}

impl Mutant {
    /// Reads all patches of the repository at `root`, sorted by name.
    ///
    /// # Errors
    ///
    /// Returns a message that names the first patch that cannot be read.
    pub fn all(root: &Path) -> Result<Vec<Mutant>, String> {
        let entries = fs::read_dir(root.join(FOLDER)).map_err(|error| format!("{FOLDER}: {error}"))?;
        let mut mutants = Vec::new();
        for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let text = fs::read_to_string(&path).map_err(|error| format!("{name}: {error}"))?;
            mutants.push(Mutant::parse(&name, &text)?);
        }
        mutants.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(mutants)
    }

    /// Parses a patch.
    ///
    /// # Errors
    ///
    /// Returns a message that says what is missing or wrong.
    pub fn parse(name: &str, text: &str) -> Result<Mutant, String> {
        let header = |key: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(key));
            value.map(str::to_owned).ok_or_else(|| format!("{name}: there is no line `{key}...`"))
        };
        let (bug, caught_by) = (header("Bug: ")?, header("Caught by: ")?);
        let fails_with = header("Fails with: ").unwrap_or_default();
        let mut file = "";
        let mut hunks: Vec<Hunk> = Vec::new();
        for line in text.lines().skip_while(|line| !line.starts_with("--- a/")) {
            if let Some(path) = line.strip_prefix("+++ b/") {
                file = path;
            } else if line == "@@" {
                hunks.push(Hunk { file: file.to_owned(), old: String::new(), new: String::new() });
            } else if !line.starts_with("--- a/") {
                let hunk = hunks.last_mut().ok_or_else(|| format!("{name}: `@@` is missing"))?;
                let (kind, line) = line.split_at_checked(1).unwrap_or_default();
                if !matches!(kind, " " | "-" | "+") {
                    return Err(format!("{name}: a line of a hunk starts with neither ` `, `-` nor `+`"));
                }
                if kind != "+" {
                    hunk.old.extend([line, "\n"]);
                }
                if kind != "-" {
                    hunk.new.extend([line, "\n"]);
                }
            }
        }
        if hunks.is_empty() {
            return Err(format!("{name}: the patch changes nothing"));
        }
        Ok(Mutant { name: name.to_owned(), bug, caught_by, fails_with, hunks })
    }

    /// Returns the paths of the files that the patch changes, relative to the root of the repository.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.hunks.iter().map(|hunk| hunk.file.as_str())
    }

    /// Returns the new content of each file that the patch changes. `read` returns the present content of a
    /// file.
    ///
    /// # Errors
    ///
    /// Returns a message with the first hunk that does not apply.
    pub fn apply(
        &self,
        read: impl Fn(&str) -> io::Result<String>,
    ) -> Result<BTreeMap<String, String>, String> {
        let mut changed: BTreeMap<String, String> = BTreeMap::new();
        for Hunk { file, old, new } in &self.hunks {
            let text = match changed.remove(file) {
                Some(text) => text,
                None => read(file).map_err(|error| format!("{}: {file}: {error}", self.name))?,
            };
            let starts_line = |at: usize| at == 0 || text.as_bytes()[at - 1] == b'\n';
            let places: Vec<usize> =
                text.match_indices(old).map(|(at, _)| at).filter(|at| starts_line(*at)).collect();
            let [at] = places[..] else {
                let count = places.len();
                return Err(format!("{}: {file} has these lines {count} times, not once:\n{old}", self.name));
            };
            changed.insert(file.clone(), [&text[..at], new, &text[at + old.len()..]].concat());
        }
        Ok(changed)
    }
}
