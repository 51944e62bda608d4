//! Where the settings come from: a file, environment variables, and command-line options.

use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsString,
    fmt::Write,
    path::{Path, PathBuf},
};

use clap::{
    Arg, ArgMatches, Command,
    builder::{OsStringValueParser, TypedValueParser},
};
use config::{Value, ValueKind};
use raft_actor_protocol::is_blank;
use toml_writer::{ToTomlValue, TomlStringBuilder};

use super::{
    Definition, SettingsError, Values,
    backups::printable_value,
    file,
    removed::{self, known_names},
    spelling, table,
    values::{Origin, is_unset},
};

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
        // `Values` refuses a value with invalid bytes. In other variables, they do not matter.
        let text = |text: OsString| text.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        Sources { environment: environment.collect(), ..Sources::default() }
    }

    /// Returns the environment variables of this process, and the options of a command from
    /// [`command_with_settings`].
    pub fn from_matches(matches: &ArgMatches, definitions: &[Definition]) -> Sources {
        let mut sources = Sources::of_this_process();
        sources.file = matches.get_one::<PathBuf>("config").cloned();
        for name in known_names(definitions) {
            if let Some(value) = matches.get_one::<String>(name) {
                sources.flags.insert(name.to_owned(), value.clone());
            }
        }
        sources
    }

    /// Returns the values of these settings.
    ///
    /// # Errors
    ///
    /// The file is missing, or is not valid TOML.
    ///
    /// # Panics
    ///
    /// One of the program's own settings has the name of one of the framework's.
    pub fn read(&self, definitions: &[Definition]) -> Result<Values, SettingsError> {
        table::assert_distinct(definitions);
        let (content, Sources { file, mut environment, flags }) = (self.read_file()?, self.clone());
        let mut values = Values::new(self.merge(content.clone(), definitions), definitions);
        environment.retain(|name, _| name.starts_with("RAFT_"));
        let definitions: Vec<Definition> = definitions.to_vec();
        values.origin = Some(Origin { file, environment, flags, definitions, content, is_join_auto: false });
        Ok(values)
    }

    /// Returns all values as a TOML file, with the source of each value. Does not check them. Hides a
    /// URL with credentials in `backup_to` and `restore`.
    ///
    /// # Errors
    ///
    /// The same as [`Sources::read`].
    pub fn describe(&self, definitions: &[Definition]) -> Result<String, SettingsError> {
        let values = self.merge(self.read_file()?, definitions);
        let mut text = String::new();
        for definition in table::in_effect(definitions) {
            let name: &str = definition.name;
            // Writing to a string cannot fail.
            let _ = match values.get(name).filter(|value| !is_unset(value)) {
                Some(value) => {
                    let from: &str = value.origin().unwrap_or("default");
                    writeln!(
                        text,
                        "{name} = {}  # {from}",
                        toml_for(definition, &printable_value(name, value))
                    )
                }
                None => writeln!(text, "# {name} is not set"),
            };
        }
        Ok(text)
    }

    /// Returns a warning for each variable that almost names a setting, such as `RAFT_TOKEN`. Such a variable
    /// is ignored, because it can belong to another program.
    pub fn warnings(&self, definitions: &[Definition]) -> Vec<String> {
        let warning = |(variable, text): (&String, &String)| {
            let name: String = variable.strip_prefix("RAFT_").filter(|_| !is_blank(text))?.to_lowercase();
            let is_from_kubernetes: bool = is_link(variable, text)
                || ["_SERVICE_HOST", "_SERVICE_PORT"].iter().any(|it| variable.contains(it));
            if is_from_kubernetes || known_names(definitions).any(|it| it == name) {
                return None;
            }
            let meant: String = spelling::closest(&name, definitions)?.to_uppercase();
            Some(format!("warning: {} is ignored; the setting is RAFT_{meant}", variable.escape_debug()))
        };
        self.environment.iter().filter_map(warning).collect()
    }

    pub(super) fn read_file(&self) -> Result<HashMap<String, Value>, SettingsError> {
        let path: Option<&Path> = self.file.as_deref().filter(|path| !path.to_str().is_some_and(is_blank));
        let read = |path| file::read(path).map_err(|sentence| SettingsError { problems: vec![sentence] });
        Ok(path.map(read).transpose()?.unwrap_or_default())
    }

    /// Returns the value of each setting from the highest source that sets it. A blank value sets nothing.
    fn merge(&self, file: HashMap<String, Value>, definitions: &[Definition]) -> HashMap<String, Value> {
        let default = |definition: &Definition| (definition.name.to_owned(), definition.default.into());
        let mut values: HashMap<String, Value> = table::in_effect(definitions).map(default).collect();
        let flags = self.flags.iter().map(|(name, text)| (name.clone(), text_from("flag", text)));
        for (name, value) in file.into_iter().chain(self.variables(definitions)).chain(flags) {
            // An unknown name stays even without a value, so that it is reported.
            if !is_unset(&value) || !values.contains_key(&name) {
                values.insert(name, value);
            }
        }
        values
    }

    /// Returns the variables that are settings. Other programs may use the same prefix.
    fn variables(&self, definitions: &[Definition]) -> Vec<(String, Value)> {
        let mut variables: Vec<(&String, &String)> = self.environment.iter().collect();
        // If several spellings of a name are set, the one in capital letters comes last, and wins.
        variables.sort_by(|one, other| other.cmp(one));
        let setting = |(variable, text): (&String, &String)| {
            let name: String = variable.strip_prefix("RAFT_")?.to_lowercase();
            let is_setting: bool = !is_link(variable, text) && known_names(definitions).any(|it| it == name);
            is_setting.then(|| (name, text_from("the environment", text)))
        };
        variables.into_iter().filter_map(setting).collect()
    }
}

/// Kubernetes sets `RAFT_PORT=tcp://...` in every pod if a service has the name `raft`.
fn is_link(variable: &str, text: &str) -> bool {
    variable.ends_with("_PORT") && ["tcp://", "udp://", "sctp://"].iter().any(|it| text.starts_with(it))
}

fn text_from(origin: &str, text: &str) -> Value {
    Value::new(Some(&origin.to_owned()), text)
}

/// Adds an option for each setting to a command, and the option `--config` for the file.
pub fn command_with_settings(command: Command, definitions: &[Definition]) -> Command {
    let file = Arg::new("config")
        .long("config")
        .value_parser(OsStringValueParser::new().map(PathBuf::from))
        .help("Configuration file (TOML)");
    // If an option is given twice, the last value is used.
    let command = command.arg(file).args_override_self(true);
    let option = |name: &'static str| Arg::new(name).long(name.replace('_', "-"));
    let switch = |flag: Arg| flag.num_args(0..=1).default_missing_value("true");
    let command = command.args(removed::names(definitions).map(|name| switch(option(name)).hide(true)));
    command.args(table::in_effect(definitions).map(|setting| {
        // Otherwise, the error for `-1` would not name the setting.
        let flag: Arg = option(setting.name).help(setting.about).allow_negative_numbers(true);
        // A switch needs no value, also if the program has changed the default of the framework.
        let Definition { name, default, .. } = table::original(setting).unwrap_or(setting);
        if *name == "join" || default.parse::<bool>().is_ok() { switch(flag) } else { flag }
    }))
}

/// A text such as `7` keeps its quotes if the default or the example shows that the setting is a text.
fn toml_for(definition: &Definition, value: &Value) -> String {
    let sample: &str = if definition.default.is_empty() { definition.example } else { definition.default };
    match &value.kind {
        ValueKind::String(text) if !sample.is_empty() && !is_bare(sample) => toml_string(text),
        ValueKind::String(text) => toml_scalar(text),
        _ => toml_of(value),
    }
}

fn toml_of(value: &Value) -> String {
    match &value.kind {
        ValueKind::String(text) => toml_string(text),
        ValueKind::Float(number) => number.to_toml_value(),
        ValueKind::Array(list) => format!("[{}]", list.iter().map(toml_of).collect::<Vec<_>>().join(", ")),
        ValueKind::Table(table) => {
            let pair = |(key, value): (&String, &Value)| format!("{} = {}", toml_string(key), toml_of(value));
            let sorted: BTreeMap<&String, &Value> = table.iter().collect();
            format!("{{ {} }}", sorted.into_iter().map(pair).collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

fn is_bare(text: &str) -> bool {
    text.parse::<bool>().is_ok() || text.parse().is_ok_and(|n: i64| n.to_string() == text)
}

fn toml_scalar(text: &str) -> String {
    if is_bare(text) { text.to_owned() } else { toml_string(text) }
}

fn toml_string(text: &str) -> String {
    // The reader of files drops a byte order mark unless it is escaped.
    TomlStringBuilder::new(text).as_basic().to_toml_value().replace('\u{feff}', "\\uFEFF")
}

/// Returns a TOML file that explains all settings and contains their defaults.
pub fn reference(definitions: &[Definition]) -> String {
    let mut text = "# All settings of a node, with their defaults.\n\
        # You can also set each one with an environment variable (RAFT_NODE_ID for node_id) or with an\n\
        # option of the command line (--node-id). Options override variables, and both override this file.\n\
        # An empty value counts as not set. Times and sizes can have a unit, as in \"1.5s\" or \"64MiB\".\n"
        .to_owned();
    for definition in table::in_effect(definitions) {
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
