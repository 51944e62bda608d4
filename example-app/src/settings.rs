//! The settings of this program: those of every node, and some for the store, the log files and the log
//! messages.

use std::path::PathBuf;

use raft_actor::backup::BackupReader;
use raft_actor_client::normalize_log_filter;
use raft_net_http::settings::{self, DEFINITIONS, Definition, SettingsError, Sources, Values};
use raft_storage_file::{FileLog, Identity, Options};
use tracing_subscriber::{EnvFilter, filter::LevelFilter};

/// The directory of the log inside the data directory of a node.
const LOG_DIRECTORY: &str = "raft";

/// The settings that only this program has.
const OWN_DEFINITIONS: &[Definition] = &[
    Definition::new(
        "quota_backend_bytes",
        "2147483648",
        "Maximum size of the store, in bytes, including old versions of keys and 200 bytes per version. If\n\
         three quarters are in use, the leader deletes the older half of the old versions on all nodes. If\n\
         the store is full anyway, the node raises the alarm NOSPACE. Writes then fail until you deactivate\n\
         it, but you can still delete keys. The store is in memory, and twice while a node installs a\n\
         snapshot. So set this to at most a quarter of the memory that the node may use.",
    ),
    Definition::new(
        "auto_compaction_retention",
        "0",
        "Number of past revisions to keep. If the store has twice as many, the leader deletes the older\n\
         ones on all nodes. If this is 0, only quota_backend_bytes limits them.",
    ),
    Definition::new("segment_bytes", "67108864", "Size of each log file, in bytes. At least 16384."),
    Definition::new(
        "log",
        "info",
        "Log level: error, warn, info, debug or trace. To set a level for each module, write target=level\n\
         pairs separated by commas.",
    ),
];

/// All settings. [`definitions`] describes each of them.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The settings of the node.
    pub node: settings::Settings,
    /// The maximum size of the store, in bytes.
    pub quota_backend_bytes: u64,
    /// The number of past revisions to keep, or 0 for no limit.
    pub auto_compaction_retention: u64,
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// The log filter.
    pub log: String,
}

/// Returns the definitions of all settings, in the order of the reference file.
pub fn definitions() -> Vec<Definition> {
    let about = "Let `serve-sharded` apply commands and run reads on the threads that send heartbeats.\n\
                 `serve` always does so.";
    let describe = |it: Definition| if it.name == "apply_inline" { Definition { about, ..it } } else { it };
    [DEFINITIONS, OWN_DEFINITIONS].concat().into_iter().map(describe).collect()
}

impl Settings {
    /// Reads and checks all settings.
    pub fn read(sources: &Sources) -> Result<Settings, SettingsError> {
        let mut values = sources.read(&definitions())?;
        let settings = Settings {
            node: settings::Settings::read(&mut values),
            quota_backend_bytes: values.number("quota_backend_bytes", 1),
            auto_compaction_retention: values.number("auto_compaction_retention", 0),
            segment_bytes: values.number("segment_bytes", 16 << 10),
            log: normalize_log_filter(&values.text("log")),
        };
        check_log(&settings.log, &mut values);
        values.finish().map(|()| settings)
    }

    /// Runs the checks of `serve` that have no side effects, or those of `serve-sharded` if the data or the
    /// backup is sharded.
    pub(crate) fn check(&self) -> Result<(), SettingsError> {
        let map_log: PathBuf = self.node.data.join("group0").join(LOG_DIRECTORY);
        let has_shards = |file: &PathBuf| match BackupReader::open(file) {
            Ok(backup) => backup.shards().is_some(),
            // Only the check itself can read a URL. A sharded backup adds no problem to it.
            Err(_) => {
                let mut without_backup = self.node.clone();
                without_backup.restore = None;
                let count = |it: &settings::Settings| it.check_sharded(true).map_err(|it| it.problems.len());
                count(&self.node) == count(&without_backup)
            }
        };
        let is_sharded: bool = FileLog::is_new(self.log_directory())
            && (!FileLog::is_new(&map_log) || self.node.restore.as_ref().is_some_and(has_shards));
        let (checked, log): (Result<(), SettingsError>, PathBuf) = match is_sharded {
            true => (self.node.check_sharded(FileLog::is_new(&map_log)), map_log),
            false => (self.node.check_one_group(FileLog::is_new(self.log_directory())), self.log_directory()),
        };
        let mut problems: Vec<String> = checked.err().map(|error| error.problems).unwrap_or_default();
        problems.extend(self.identity().check_folder(log).err().map(|error| format!("data: {error}")));
        if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
    }

    /// Returns the owner of the data directory.
    pub fn identity(&self) -> Identity {
        Identity { cluster_id: self.node.cluster_id, node_id: self.node.node_id }
    }

    /// Returns the options of the log, with files of `segment_bytes`.
    pub fn log_options(&self) -> Options {
        Options::default().with_segment_bytes(self.segment_bytes)
    }

    /// Returns the directory of the log, inside the data directory.
    pub fn log_directory(&self) -> PathBuf {
        self.node.data.join(LOG_DIRECTORY)
    }
}

fn check_log(log: &str, values: &mut Values) {
    if log.is_empty() {
        return values.report("log: it has no level; use off, error, warn, info, debug or trace");
    }
    if let Err(error) = EnvFilter::try_new(log) {
        return values.report(format!("log: {log:?} is not a filter: {error}"));
    }
    // tracing treats an unknown level as the name of a target, and would log everything from that target.
    let words = log.split(',').filter(|word| !word.contains(['=', '[']));
    for word in words.filter(|word| word.parse::<LevelFilter>().is_err()) {
        values.report(format!(
            "log: {word:?} is not a level; use off, error, warn, info, debug, trace, or target=level"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(flags: &[(&str, &str)]) -> Result<Settings, SettingsError> {
        let smallest = [("node_id", "1"), ("data", "d"), ("members", "1=127.0.0.1:7001")];
        let flags =
            smallest.iter().chain(flags).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Settings::read(&Sources { flags: flags.collect(), ..Sources::default() })
    }

    #[test]
    fn the_log_filter_is_checked() {
        let level = "is not a level; use off, error, warn, info, debug, trace, or target=level";
        let problems = |log| read(&[("log", log)]).expect_err("the filter is invalid").problems;
        assert_eq!(problems("loud"), [format!("log: \"loud\" {level}")]);
        assert_eq!(problems("info,raft_actor"), [format!("log: \"raft_actor\" {level}")]);
        assert_eq!(
            read(&[("log", "warn,raft_actor=debug")]).expect("it is valid").log,
            "warn,raft_actor=debug"
        );
    }

    #[test]
    fn the_files_with_settings_are_current() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/config");
        let written =
            std::fs::read_to_string(format!("{directory}/reference.toml")).expect("the file exists");
        let command = "the file contains the output of `example-app print-config --reference`";
        assert_eq!(written, settings::reference(&definitions()), "{command}");
        let of = |name: &str| {
            let file = Some(PathBuf::from(format!("{directory}/{name}.toml")));
            Settings::read(&Sources { file, ..Sources::default() }).expect("the settings are valid").node
        };
        let all = ["node1", "node2", "node3", "reference"].map(of);
        for settings in &all {
            assert_eq!(settings.members, all[0].members);
            assert_eq!(settings.members[&settings.node_id], settings.address);
        }
    }
}
