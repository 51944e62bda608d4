//! Where the settings come from: a file, environment variables, and command-line options.

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Write,
    path::PathBuf,
};

use clap::{Arg, ArgMatches, Command, value_parser};
use config::{Environment, File, FileFormat, Source, Value};
use toml_writer::{ToTomlValue, TomlStringBuilder};

use super::{Definition, SettingsError, Values};

/// The sources of the settings.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// A TOML file.
    pub file: Option<PathBuf>,
    /// Environment variables. Their names are `RAFT_` and the name of the setting in capital letters.
    pub environment: HashMap<String, String>,
    /// Command-line options, by the name of the setting.
    pub flags: BTreeMap<String, String>,
}

impl Sources {
    /// Returns the environment variables of this process, without a file or options.
    pub fn of_this_process() -> Sources {
        Sources { environment: std::env::vars().collect(), ..Sources::default() }
    }

    /// Returns the environment variables of this process, and the options of a command from
    /// [`command_with_settings`].
    pub fn from_matches(matches: &ArgMatches, definitions: &[Definition]) -> Sources {
        let mut sources = Sources::of_this_process();
        sources.file = matches.get_one::<PathBuf>("config").cloned();
        for setting in definitions {
            if let Some(value) = matches.get_one::<String>(setting.name) {
                sources.flags.insert(setting.name.to_owned(), value.clone());
            }
        }
        sources
    }

    /// Returns the values of these settings.
    ///
    /// # Errors
    ///
    /// The file is missing, or is not valid TOML.
    pub fn read(&self, definitions: &[Definition]) -> Result<Values, SettingsError> {
        let values = self.merge(definitions);
        let values = values.map_err(|sentence| SettingsError { problems: vec![sentence] })?;
        Ok(Values::new(values, definitions))
    }

    /// Returns all values as a TOML file, with the source of each value. Does not check them.
    ///
    /// # Errors
    ///
    /// The same as [`Sources::read`].
    pub fn describe(&self, definitions: &[Definition]) -> Result<String, SettingsError> {
        let values = self.merge(definitions);
        let values = values.map_err(|sentence| SettingsError { problems: vec![sentence] })?;
        let mut text = String::new();
        for definition in definitions {
            let value = values.get(definition.name);
            let from = match value {
                _ if self.flags.contains_key(definition.name) => "flag",
                Some(value) => value.origin().unwrap_or("default"),
                None => "not set",
            };
            // Writing to a string cannot fail.
            let _ = match value.map(toml_of).filter(|value| value != "\"\"") {
                Some(value) => writeln!(text, "{} = {value}  # {from}", definition.name),
                None => writeln!(text, "# {} is not set", definition.name),
            };
        }
        Ok(text)
    }

    fn merge(&self, definitions: &[Definition]) -> Result<HashMap<String, Value>, String> {
        let mut builder = config::Config::builder();
        let failed = |error: config::ConfigError| format!("cannot read the configuration: {error}");
        for definition in definitions {
            builder = builder.set_default(definition.name, definition.default).map_err(failed)?;
        }
        if let Some(path) = &self.file {
            builder = builder.add_source(File::from(path.as_path()).format(FileFormat::Toml));
        }
        let is_setting = |variable: &str| {
            let name = variable.strip_prefix("RAFT_").map(str::to_lowercase);
            name.is_some_and(|name| definitions.iter().any(|definition| definition.name == name))
        };
        // Other programs may use the same prefix, so ignore unknown variables.
        let ours = self.environment.iter().filter(|(variable, _)| is_setting(variable));
        let ours = ours.map(|(variable, value)| (variable.clone(), value.clone())).collect();
        builder =
            builder.add_source(Environment::with_prefix("RAFT").prefix_separator("_").source(Some(ours)));
        for (name, value) in &self.flags {
            builder = builder.set_override(name, value.as_str()).map_err(failed)?;
        }
        // Unlike `try_deserialize`, `collect` keeps the origin of each value.
        builder.build().and_then(|merged| merged.collect()).map_err(failed)
    }
}

/// Adds an option for each setting to a command, and the option `--config` for the file.
pub fn command_with_settings(command: Command, definitions: &[Definition]) -> Command {
    let file = Arg::new("config")
        .long("config")
        .value_parser(value_parser!(PathBuf))
        .help("Configuration file (TOML)");
    // If an option is given twice, the last value is used.
    let command = command.arg(file).args_override_self(true);
    definitions.iter().fold(command, |command, setting| {
        let flag = Arg::new(setting.name).long(setting.name.replace('_', "-")).help(setting.about);
        // An option that is off by default can be turned on without a value.
        let is_switch = setting.default == "false";
        command.arg(if is_switch { flag.num_args(0..=1).default_missing_value("true") } else { flag })
    })
}

fn toml_of(value: &Value) -> String {
    match value.clone().into_array() {
        Ok(list) => format!("[{}]", list.iter().map(toml_of).collect::<Vec<_>>().join(", ")),
        Err(_) => toml_scalar(&value.clone().into_string().unwrap_or_default()),
    }
}

fn toml_scalar(text: &str) -> String {
    let is_bare = text.parse::<bool>().is_ok() || text.parse().is_ok_and(|n: i64| n.to_string() == text);
    if is_bare { text.to_owned() } else { TomlStringBuilder::new(text).as_basic().to_toml_value() }
}

/// Returns a TOML file that explains all settings and contains their defaults.
pub fn reference(definitions: &[Definition]) -> String {
    let mut text = "# All settings of a node, with their defaults.\n\
        # You can also set each one with an environment variable (RAFT_NODE_ID for node_id) or with an\n\
        # option of the command line (--node-id). Options override variables, and both override this file.\n"
        .to_owned();
    for definition in definitions {
        text.push('\n');
        for line in definition.about.lines() {
            let _ = writeln!(text, "# {line}");
        }
        let value = if definition.default.is_empty() { definition.example } else { definition.default };
        let commented = if definition.default.is_empty() && !definition.required { "# " } else { "" };
        let value = if value.starts_with('[') { value.to_owned() } else { toml_scalar(value) };
        let _ = writeln!(text, "{commented}{} = {value}", definition.name);
    }
    text
}
