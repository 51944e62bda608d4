//! Compares an interface with a committed file that has one fact per line.

use std::{collections::BTreeSet, env, fs, path::Path};

use clap::{Arg, Command};

/// Fails unless `file` lists exactly these facts. `UPDATE=1` adds new facts, but never removes one.
///
/// The path is relative to the package of the test.
#[track_caller]
pub fn check(file: &str, facts: impl IntoIterator<Item = String>) {
    let path = Path::new(file);
    let may_add = env::var_os("UPDATE").is_some_and(|update| update == "1");
    if let Err(error) = compare(path, &facts.into_iter().collect(), may_add) {
        panic!("{}: {error}", path.display());
    }
}

pub fn compare(path: &Path, facts: &BTreeSet<String>, may_add: bool) -> Result<(), String> {
    let pinned = fs::read_to_string(path).map_err(|error| error.to_string())?;
    let pinned: BTreeSet<String> = pinned.lines().map(str::to_owned).collect();
    let (removed, added) = (lines(pinned.difference(facts)), lines(facts.difference(&pinned)));
    if !removed.is_empty() {
        return Err(format!("programs rely on these items; restore them:\n{removed}\nnew items:\n{added}"));
    }
    match (added.is_empty(), may_add) {
        (true, _) => Ok(()),
        (false, true) => fs::write(path, lines(facts.iter())).map_err(|error| error.to_string()),
        (false, false) => Err(format!("these items are new; pin them with UPDATE=1:\n{added}")),
    }
}

fn lines<'a>(facts: impl Iterator<Item = &'a String>) -> String {
    facts.map(|fact| format!("{fact}\n")).collect()
}

/// Returns the subcommands and arguments of a program, including hidden ones and aliases.
pub fn command_line(mut root: Command) -> Vec<String> {
    root.build();
    let mut facts = Vec::new();
    add_command(root.get_name(), &root, &[], &mut facts);
    facts
}

fn add_command(path: &str, command: &Command, inherited: &[&Arg], facts: &mut Vec<String>) {
    // A new required argument breaks existing calls, so it changes this fact.
    let required = command.get_arguments().filter(|argument| argument.is_required_set());
    let required: Vec<String> = required.map(|argument| names(argument).remove(0)).collect();
    facts.push(format!("{path}: requires [{}]", required.join(" ")));
    let is_inherited = |argument: &Arg| argument.is_global_set() && inherited.contains(&argument);
    for argument in command.get_arguments().filter(|it| it.get_id() != "help" && !is_inherited(it)) {
        for name in names(argument) {
            facts.push(format!("{path}: {name} {}", properties(argument)));
            let values = argument.get_possible_values();
            facts.extend(values.iter().map(|value| format!("{path}: {name} accepts {}", value.get_name())));
        }
    }
    let globals: Vec<&Arg> = command.get_arguments().filter(|argument| argument.is_global_set()).collect();
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help") {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            add_command(&format!("{path} {name}"), subcommand, &globals, facts);
        }
    }
}

fn names(argument: &Arg) -> Vec<String> {
    let long = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    let position = argument.get_index().map(|index| format!("<{index}:{}>", argument.get_id()));
    long.map(|name| format!("--{name}")).chain(short.map(|name| format!("-{name}"))).chain(position).collect()
}

fn properties(argument: &Arg) -> String {
    let mut words = vec![format!("values={}", argument.get_num_args().expect("the command is built"))];
    words.extend(argument.get_default_values().iter().map(|value| format!("default={}", value.display())));
    words.extend(argument.get_value_delimiter().map(|delimiter| format!("delimiter={delimiter}")));
    words.extend(argument.is_global_set().then(|| "global".to_owned()));
    words.extend(argument.is_last_set().then(|| "last".to_owned()));
    words.extend(argument.is_allow_hyphen_values_set().then(|| "hyphens".to_owned()));
    words.join(" ")
}
