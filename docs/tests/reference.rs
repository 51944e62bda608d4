//! Generates the tables of the reference pages from the code: settings, errors, and commands.
//!
//! On a page, `<!-- generated: NAME -->` marks the place of each table. `UPDATE=1 cargo test -p docs
//! reference` writes the current tables into the pages.

use std::collections::BTreeMap;

use clap::{Arg, Command};
use raft_actor::config::Config;
use raft_actor_admin::metrics::METRICS;
use raft_actor_client::error::ErrorKind;
use raft_net_http::settings::{DEFINITIONS, Definition};

use crate::{book::pages::assert_current, figure_2::read};

const PAGES: [&str; 5] = ["cli", "configuration", "errors", "http-api", "metrics"];

/// The files that define errors.
const ERRORS: [&str; 6] = [
    "model/error",
    "model/membership",
    "model/transfer_error",
    "model/error/causes",
    "node/recovery",
    "shards/state/map",
];

/// The tables of settings: the subject of each, and its keys.
const SETTINGS: [(&str, &str); 12] = [
    ("identity", "cluster_id node_id data members join restore witness witnesses priorities"),
    (
        "addresses and access",
        "address peer_address client_addresses certs public_certs tokens trust_loopback insecure",
    ),
    ("the process", "http_workers body_bytes_max trace"),
    (
        "self-repair",
        "self_repair voters voter_timeout promotion_lag_max scrub_bytes_per_second digest_interval_ms",
    ),
    (
        "timing",
        "heartbeat_interval_ms election_timeout_min_ms election_timeout_max_ms request_timeout_ms \
         lease_reads clock_drift_percent_max",
    ),
    ("starts and stops", "notify_systemd drain_period_ms shutdown_timeout_ms"),
    (
        "clients",
        "client_batches forward_writes idle_timeout_ms upload_bytes_max pending_writes_max \
         pending_write_bytes_max pending_reads_max",
    ),
    (
        "idempotency keys",
        "idempotency_key_lifetime idempotency_keys_max idempotency_user_keys_max \
                          idempotency_node_keys_max",
    ),
    ("the state machine", "command_bytes_max version_max apply_inline skip_panics accept_build"),
    (
        "replication",
        "append_entries_max append_bytes_max inflight_max inflight_bytes_max log_cache_bytes_max",
    ),
    (
        "snapshots",
        "snapshot_entries snapshot_bytes trailing_entries snapshot_chunk_bytes snapshot_bytes_per_second \
         large_state_bytes interrupt_leader_tasks",
    ),
    (
        "backups",
        "backup_to backup_interval backup_keep backup_holds_outboxes log_archive archive_interval drill",
    ),
];

/// Returns the documentation of each field or variant of a type as one line, in the order of the source.
fn documented(source: &str, item: &str) -> Vec<(String, String)> {
    let mut members = Vec::new();
    let mut doc = String::new();
    let lines = source.lines().skip_while(|line| *line != format!("{item} {{")).skip(1);
    for line in lines.take_while(|line| *line != "}") {
        if let Some(text) = line.strip_prefix("    ///") {
            doc += text;
        } else if let Some(member) =
            line.strip_prefix("    ").filter(|line| line.starts_with(char::is_alphabetic))
        {
            let name = member.trim_start_matches("pub ").split(|c: char| c != '_' && !c.is_alphanumeric());
            let name = name.into_iter().next().unwrap_or_default().to_owned();
            members.push((name, std::mem::take(&mut doc).trim().to_owned()));
        }
    }
    members
}

fn capitalized(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().map(|first| first.to_uppercase().chain(characters).collect()).unwrap_or_default()
}

/// Returns a Markdown table. Removes the full stop at the end of each cell.
fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let rows = rows.into_iter().map(|cells| line(&cells.map(|cell| cell.trim_end_matches('.').to_owned())));
    let start = line(&header.map(str::to_owned)) + "|" + &"---|".repeat(N) + "\n";
    rows.fold(start, |table, row| table + &row)
}

/// Converts a value to the format of `Debug`: `1 MiB` becomes `1048576`, and `50 ms` becomes `50ms`.
fn plain(written: &str) -> String {
    let written = written.replace(',', "");
    match written.split_once(' ').map(|(number, unit)| (number.parse::<u64>(), unit)) {
        Some((Ok(number), "MiB")) => (number << 20).to_string(),
        _ => written.replace(' ', ""),
    }
}

fn without(text: &str, phrases: &[&str]) -> String {
    phrases.iter().fold(text.to_owned(), |text, phrase| text.replace(phrase, ""))
}

/// Returns the default of a setting in a form that a node accepts.
fn default_of(setting: &Definition) -> String {
    const MIB: u64 = 1 << 20;
    match setting.default.parse::<u64>() {
        _ if setting.required => "required".to_owned(),
        Ok(bytes @ MIB..) if setting.name.contains("bytes") && bytes % MIB == 0 => {
            format!("{}MiB", bytes / MIB)
        }
        _ => setting.default.to_owned(),
    }
}

/// Returns the keys that a node reads, with their help texts. The page explains the units once.
fn settings<'a>(definitions: impl IntoIterator<Item = &'a Definition>) -> String {
    let rows = definitions.into_iter().map(|setting| {
        let about = setting.about.replace('\n', " ");
        let meaning = without(&about, &[", in milliseconds", ", in bytes per second", ", in bytes"]);
        [format!("`{}`", setting.name), default_of(setting), meaning]
    });
    table(["Setting", "Default", "Meaning"], rows)
}

/// Returns the variants of an error, with the text before and after "What to do:" in their documentation. The
/// page explains `Stopped` once, and states the outcome above each table.
fn errors(name: &str, sources: &[String]) -> String {
    let outcomes: &[&str] = match name {
        "WriteError" => &["The write was rejected: ", "The write was not applied: "],
        _ => &[],
    };
    let variants = sources.iter().flat_map(|source| documented(source, &format!("pub enum {name}")));
    let rows = variants.filter(|(variant, _)| variant != "Stopped").map(|(variant, doc)| {
        let (happened, advice) =
            doc.split_once("What to do: ").unwrap_or_else(|| panic!("{name}::{variant}"));
        [format!("`{variant}`"), capitalized(&without(happened.trim(), outcomes)), capitalized(advice)]
    });
    table(["Error", "What happened", "What to do"], rows)
}

/// Returns the metrics that only the leader has, or all others.
fn metrics(of_leader: bool) -> String {
    const LEADER: &str = "Only on the leader: ";
    let rows = METRICS.iter().filter(|metric| metric.help.starts_with(LEADER) == of_leader).map(|metric| {
        let name = match metric.labels {
            [] => format!("`{}`", metric.name),
            labels => format!("`{}{{{}}}`", metric.name, labels.join(",")),
        };
        [name, metric.kind().to_owned(), capitalized(metric.help.trim_start_matches(LEADER))]
    });
    table(["Metric and labels", "Type", "Meaning"], rows)
}

/// Returns the name of a variant as JSON shows it, without quotation marks.
fn name_in_json(variant: &impl serde::Serialize) -> String {
    serde_json::to_string(variant).expect("a variant without fields is text").replace('"', "")
}

/// Returns the errors of the routes that every application has.
fn http_errors() -> String {
    let kinds = documented(&read("raft-net-http/protocol/src/error.rs"), "pub enum ErrorKind");
    assert_eq!(kinds.len(), ErrorKind::KINDS.len(), "`ErrorKind::KINDS` is complete");
    let rows = ErrorKind::KINDS.iter().map(|kind| {
        let (_, doc) = kinds.iter().find(|(variant, _)| *variant == format!("{kind:?}")).unwrap();
        let (happened, advice) = doc.split_once("What to do: ").expect("the variant has an advice");
        let happened = happened.trim().trim_end_matches('.');
        [
            kind.http_status().to_string(),
            format!("`{}`", name_in_json(kind)),
            name_in_json(&kind.done()),
            happened.to_owned(),
            advice.to_owned(),
        ]
    });
    table(["Status", "`error`", "`done`", "What happened", "What to do"], rows)
}

/// Returns all commands with their full names, in the order of the help text.
fn commands(root: &Command) -> Vec<(String, &Command)> {
    root.get_subcommands().filter(|command| !command.is_hide_set()).fold(Vec::new(), |mut all, command| {
        let name = command.get_name();
        match command.has_subcommands() {
            true => {
                all.extend(commands(command).into_iter().map(|(below, it)| (format!("{name} {below}"), it)))
            }
            false => all.push((name.to_owned(), command)),
        }
        all
    })
}

fn usages(root: &Command) -> String {
    let rows = commands(root).into_iter().map(|(name, command)| {
        let values = command.get_positionals().map(|value| {
            let name = value.get_id().as_str().to_uppercase();
            let name = if value.is_required_set() { name } else { format!("[{name}]") };
            let repeats = value.get_num_args().is_some_and(|count| count.max_values() > 1);
            let dashes = if value.is_last_set() { "-- " } else { "" };
            format!(" {dashes}{name}{}", if repeats { "..." } else { "" })
        });
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        [format!("`{name}{}`", values.collect::<String>()), about]
    });
    table(["Command", "What it does"], rows)
}

/// Returns the options of each command. Commands with the same option share a row.
fn options(root: &Command) -> String {
    let mut rows: Vec<[String; 3]> = Vec::new();
    for (name, command) in commands(root) {
        for option in command.get_opts().filter(|option| !option.is_hide_set()) {
            let long = option.get_long().unwrap_or_default();
            let row = [format!("`{name}`"), format!("`--{long}`"), meaning(option)];
            match rows.iter_mut().find(|earlier| earlier[1..] == row[1..]) {
                Some(earlier) => earlier[0] += &format!(", `{name}`"),
                None => rows.push(row),
            }
        }
    }
    table(["Command", "Option", "Meaning"], rows)
}

/// Returns the help text of an option, with its default if it has one.
fn meaning(option: &Arg) -> String {
    let help = option.get_help().map(ToString::to_string).unwrap_or_default();
    let defaults = option.get_default_values().iter().map(|value| value.to_string_lossy());
    match defaults.collect::<Vec<_>>().join(",") {
        default if default.is_empty() || !option.get_action().takes_values() => help,
        default => format!("{help}. Default: `{default}`"),
    }
}

fn generated(name: &str) -> String {
    let raftctl = raftctl::commands::command_line;
    if let Some((_, keys)) = SETTINGS.iter().find(|(subject, _)| name == format!("settings for {subject}")) {
        return settings(keys.split(' ').map(|key| DEFINITIONS.iter().find(|it| it.name == key).expect(key)));
    }
    match name {
        "settings of the example application" => {
            settings(&example_app::settings::definitions()[DEFINITIONS.len()..])
        }
        "commands of raftctl" => usages(&raftctl()),
        "options of raftctl" => options(&raftctl()),
        "common options of raftctl" => {
            let options = raftctl();
            let rows = options
                .get_opts()
                .map(|option| [format!("`--{}`", option.get_long().unwrap_or_default()), meaning(option)]);
            table(["Option", "Meaning"], rows)
        }
        "commands of the example application" => usages(&example_app::commands::command_line()),
        "errors of any application" => http_errors(),
        "metrics" => metrics(false),
        "metrics of the leader" => metrics(true),
        error => errors(error, &ERRORS.map(|file| read(&format!("raft-actor/src/{file}.rs")))),
    }
}

/// Returns the page with the current version of each generated table.
fn current(page: &str) -> String {
    let mut text = String::new();
    let mut lines = page.split_inclusive('\n').peekable();
    while let Some(line) = lines.next() {
        text += line;
        if let Some(name) = line.strip_prefix("<!-- generated: ") {
            text += "\n";
            text += &generated(name.trim_end().trim_end_matches(" -->"));
            while lines.next_if(|line| line.starts_with('|') || line.trim().is_empty()).is_some() {}
            text += if lines.peek().is_some() { "\n" } else { "" };
        }
    }
    text
}

#[test]
fn every_generated_table_is_current() {
    let pages = PAGES.map(|page| format!("docs/src/reference/{page}.md"));
    for path in pages.into_iter().chain(["example-app/API.md".to_owned()]) {
        assert_current(&path, &current(&read(&path)));
    }
}

#[test]
fn every_setting_is_in_one_table() {
    let page = read("docs/src/reference/configuration.md");
    let (_, tables) = page.split_once("\n## All settings\n").expect("the section exists");
    let rows = tables.lines().take_while(|line| !line.starts_with("## "));
    let shown = Vec::from_iter(rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()));
    let defined = Vec::from_iter(DEFINITIONS.iter().map(|setting| setting.name));
    let sorted = |mut keys: Vec<_>| {
        keys.sort_unstable();
        keys
    };
    assert_eq!(sorted(shown.clone()), sorted(defined.clone()), "add the setting to `SETTINGS`");
    // The page says which settings are fields of `Config`.
    let [shown, defined] =
        [shown, defined].map(|keys| Vec::from_iter(keys.into_iter().skip_while(|key| *key != "self_repair")));
    assert_eq!(sorted([shown, vec!["public_certs"]].concat()), sorted(defined));
}

#[test]
fn the_page_names_every_error_and_each_variant_says_what_to_do() {
    let page = read("docs/src/reference/errors.md");
    let files = ERRORS.map(|file| format!("raft-actor/src/{file}.rs"));
    for source in files.iter().map(|file| read(file)).chain([read("raft-net-http/client/src/http.rs")]) {
        let names = source.lines().filter_map(|line| line.strip_prefix("pub enum ")?.strip_suffix("Error {"));
        for name in names {
            assert!(page.contains(&format!("`{name}Error`")), "errors.md names {name}Error");
            for (variant, doc) in documented(&source, &format!("pub enum {name}Error")) {
                assert!(doc.contains("What to do: "), "{name}Error::{variant}");
            }
        }
    }
}

#[test]
fn the_page_names_every_variant_of_feed_error() {
    let page = read("docs/src/reference/errors.md");
    let variants = documented(&read("raft-actor/src/node/feed.rs"), "pub enum FeedError");
    assert!(!variants.is_empty());
    for (variant, _) in variants {
        assert!(page.contains(&format!("`FeedError::{variant}`")), "errors.md names {variant}");
    }
}

#[test]
fn every_field_of_config_has_a_key_and_documents_its_default() {
    let actual = format!("{:#?}", Config::default());
    let actual: BTreeMap<&str, &str> =
        actual.lines().filter_map(|line| line.trim().trim_end_matches(',').split_once(": ")).collect();
    let fields = documented(&read("raft-actor/src/model/config.rs"), "pub struct Config");
    assert_eq!(fields.len(), actual.len());
    // The page says where the fields of `Config` begin.
    let keys = DEFINITIONS.iter().map(|setting| setting.name.trim_end_matches("_ms"));
    let mut keys: Vec<&str> = keys.skip_while(|key| *key != "self_repair").collect();
    keys.sort_unstable();
    assert_eq!(keys, actual.keys().copied().collect::<Vec<_>>());
    for (name, doc) in fields {
        let (_, default) = doc.rsplit_once(" Default: ").unwrap_or_else(|| panic!("{name} has no default"));
        assert_eq!(plain(default.trim_end_matches('.')), actual[name.as_str()], "the default of {name}");
    }
}
