//! Mutant schemata: one build contains all bugs, and an environment variable selects one.
//!
//! A function gets a copy of its body for each bug that changes it. The sources have rustfmt's layout, so the
//! indentation shows where a body ends.

use std::{collections::BTreeMap, io};

use raft_test_tools::mutants::Mutant;

/// The environment variable with the name of the active bug. Child processes of a test inherit it.
pub(crate) const VARIABLE: &str = "MUTANT";

/// Returns the new content of each file that a bug changes. `read` returns the original content.
pub(crate) fn combine(
    mutants: &[Mutant],
    read: impl Fn(&str) -> io::Result<String>,
) -> Result<BTreeMap<String, String>, String> {
    let mut variants: BTreeMap<String, Vec<(&str, String)>> = BTreeMap::new();
    for mutant in mutants {
        for (file, text) in mutant.apply(&read)? {
            variants.entry(file).or_default().push((&mutant.name, text));
        }
    }
    let mut files = BTreeMap::new();
    for (file, variants) in variants {
        let original = read(&file).map_err(|error| format!("{file}: {error}"))?;
        files.insert(file, merge(&original, &variants)?);
    }
    Ok(files)
}

fn merge(original: &str, variants: &[(&str, String)]) -> Result<String, String> {
    let original = split(original);
    let mut merged = original.clone();
    for (name, text) in variants {
        let variant = split(text);
        if !variant.iter().step_by(2).eq(original.iter().step_by(2)) {
            return Err(format!("{name}: a patch may change only the bodies of functions"));
        }
        let is_active = format!(
            "{{ static IS_ACTIVE: ::std::sync::OnceLock<bool> = ::std::sync::OnceLock::new(); \
             *IS_ACTIVE.get_or_init(|| ::std::env::var({VARIABLE:?}).is_ok_and(|it| it == {name:?})) }}"
        );
        for ((body, old), new) in merged.iter_mut().zip(&original).zip(&variant) {
            if old != new {
                *body = format!("if {is_active} {{\n{new}}} else {{\n{body}}}\n");
            }
        }
    }
    Ok(merged.concat())
}

/// Splits a file into parts. Those at odd positions are the bodies of functions, without their braces.
///
/// If a function returns `impl Trait`, the copies of its body could have different types. So the bodies of
/// its closures count instead.
fn split(text: &str) -> Vec<String> {
    let (mut parts, mut part) = (Vec::new(), String::new());
    let mut end: Option<String> = None;
    for line in text.split_inclusive('\n') {
        if parts.len() % 2 == 1 && end.take_if(|end| line.starts_with(&*end)).is_some() {
            parts.push(std::mem::take(&mut part));
        }
        part.push_str(line);
        if parts.len() % 2 == 1 {
            continue;
        }
        let is_qualifier =
            |word: &str| word.starts_with("pub") || word.starts_with("crate::") || word == "async";
        let keyword = line.split_whitespace().find(|word| !is_qualifier(word));
        if keyword == Some("fn") || line.ends_with("| {\n") {
            end = Some(format!("{}}}", &line[..line.len() - line.trim_start().len()]));
        }
        if line.ends_with(";\n")
            || line.ends_with("}\n")
            || line.contains("-> impl ")
            || line.contains("-> Result<impl ")
        {
            end = None;
        } else if end.is_some() && line.ends_with("{\n") {
            parts.push(std::mem::take(&mut part));
        }
    }
    parts.push(part);
    parts
}
