//! The values of the settings, before their conversion. Collects all problems, so that the operator can
//! correct them together.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    error::Error,
    io::Write,
    path::PathBuf,
    time::Duration,
};

use config::{Value, ValueKind};
use raft_actor::types::NodeId;
use raft_actor_protocol::{
    Address, ParseError, internal::without_mark, is_blank, parse_bool, parse_duration, parse_duration_in,
    parse_integer, parse_list, parse_path, parse_size,
};

use super::{
    Definition,
    removed::{self, judge_removed_setting, known_names},
    spelling::closest,
};
use crate::{
    LogWriter,
    server::{
        exit::{EXIT_REFUSED, code_for_refusal},
        guard::cors::parse_origin,
    },
};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

pub(super) type Converted<T> = Result<T, Box<dyn Error>>;

/// All problems of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the configuration has {} problem(s):\n  {}", .problems.len(), .problems.join("\n  "))]
pub struct SettingsError {
    /// One sentence per problem.
    pub problems: Vec<String>,
}

impl SettingsError {
    /// Returns the exit code for a node that can't start because of this error: 75 if a later attempt can
    /// succeed, because its certificate is not valid yet or a bucket is unavailable, and otherwise 1.
    pub fn exit_code(&self) -> u8 {
        self.problems.iter().map(|problem| code_for_refusal(problem)).min().unwrap_or(EXIT_REFUSED)
    }
}

/// Looks up each setting by name, converts its value, and collects all problems. A service passes its own
/// definitions and a function like `read` to `read_settings` of its builder. Any other program gets the
/// problems from [`Values::finish`].
///
/// ```
/// use raft_net_http::settings::{Definition, Values};
///
/// const SETTINGS: &[Definition] = &[
///     Definition::required("api_users", "ada=TOKEN1,bob=TOKEN2", "The API's users and their tokens."),
///     Definition::new("webhook_timeout", "10s", "How long a request to the webhook may take."),
/// ];
///
/// fn read(values: &mut Values) -> (Vec<(String, String)>, std::time::Duration) {
///     (values.named_secrets("api_users"), values.duration("webhook_timeout"))
/// }
/// ```
#[derive(Debug)]
pub struct Values {
    /// The values that were not read yet.
    values: HashMap<String, Value>,
    definitions: Vec<Definition>,
    /// One for each removed setting whose value changes nothing.
    warnings: Vec<String>,
    has_certificates: bool,
    /// Whether a flag, a variable or the file sets `drill`.
    pub(super) has_drill: bool,
    pub(super) problems: Vec<String>,
    pub(super) origin: Option<Origin>,
    pub(super) is_join_auto: bool,
}

/// What a node needs to read its settings again.
#[derive(Debug)]
pub(super) struct Origin {
    pub(super) file: Option<PathBuf>,
    pub(super) environment: HashMap<String, String>,
    pub(super) flags: BTreeMap<String, String>,
    pub(super) definitions: Vec<Definition>,
    /// The values that the file had.
    pub(super) content: HashMap<String, Value>,
    pub(super) is_join_auto: bool,
}

impl Values {
    pub(super) fn new(mut values: HashMap<String, Value>, definitions: &[Definition]) -> Values {
        let (mut warnings, mut problems): (Vec<String>, Vec<String>) = Default::default();
        for name in removed::names(definitions) {
            let Some(value) = values.remove(name).filter(|value| !is_unset(value)) else { continue };
            match judge_removed_setting(name, &spelling(&value).unwrap_or_default()) {
                Some(Ok(warning)) => warnings.push(warning),
                refusal => problems.extend(refusal.and_then(Result::err)),
            }
        }
        let is_unknown = |name: &&String| !definitions.iter().any(|definition| definition.name == **name);
        problems.extend(values.keys().filter(is_unknown).map(|name| unknown(name, definitions)));
        problems.sort();
        let has_certificates: bool = values.get("certs").is_some_and(|certs| !is_unset(certs));
        let has_drill: bool = values.get("drill").is_some_and(|drill| drill.origin().is_some());
        Values {
            has_drill,
            values,
            definitions: definitions.to_vec(),
            warnings,
            has_certificates,
            problems,
            origin: None,
            is_join_auto: false,
        }
    }

    /// Adds a problem.
    ///
    /// A missing or invalid value reads as empty, zero, `false` or `None`. Skip your own check for that
    /// placeholder, or the operator sees two problems for one setting.
    pub fn report(&mut self, sentence: impl Into<String>) {
        self.problems.push(sentence.into());
    }

    /// Returns an error with all problems, if there are any. Prints a warning for each needless setting of an
    /// earlier release.
    ///
    /// # Panics
    ///
    /// A setting was defined, but not read.
    pub fn finish(self) -> Result<(), SettingsError> {
        let names = self.definitions.iter().map(|definition| definition.name);
        let unread: Vec<&str> = names.filter(|name| self.values.contains_key(*name)).collect();
        assert!(unread.is_empty(), "the program defines these settings, but does not read them: {unread:?}");
        self.warnings.iter().for_each(|warning| warn(warning));
        if self.problems.is_empty() { Ok(()) } else { Err(SettingsError { problems: self.problems }) }
    }

    pub(super) fn known_names(&self) -> Vec<&'static str> {
        known_names(&self.definitions).collect()
    }

    /// Removes the value of a setting if it is empty, so that a required setting can be missing.
    pub(super) fn allow_empty(&mut self, name: &str) {
        if self.values.get(name).is_some_and(|value| items(value).is_ok_and(|items| items.is_empty())) {
            self.values.remove(name);
        }
    }

    /// Returns the converted value of a setting. Returns `None` if it is not set or is invalid. Records a
    /// problem if it is invalid, or if a required setting is missing.
    pub(super) fn take<T>(&mut self, name: &str, convert: impl FnOnce(&Value) -> Converted<T>) -> Option<T> {
        let value = self.values.remove(name)?;
        if is_unset(&value) {
            self.report_if_required(name);
            return None;
        }
        let converted = convert(&value).map_err(|error| self.report(format!("{name}: {error}")));
        converted.ok()
    }

    /// Returns the value of a setting if it is a text that `is_wanted`. Otherwise, leaves it unread.
    pub(super) fn take_text_if(&mut self, name: &str, is_wanted: fn(&str) -> bool) -> Option<String> {
        self.values.get(name).filter(|it| matches!(&it.kind, ValueKind::String(text) if is_wanted(text)))?;
        self.values.remove(name)?.into_string().ok()
    }

    pub(super) fn report_if_required(&mut self, name: &str) {
        let definition = self.definitions.iter().find(|definition| definition.name == name).copied();
        if let Some(required) = definition.filter(|definition| definition.required) {
            self.report(format!("{name} is not set; for example {}", required.example));
        }
    }

    pub(super) fn parse<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, ParseError>,
    ) -> Option<T> {
        self.take(name, |value| Ok(parse(&spelling(value)?)?))
    }

    /// Returns a text, or an empty one if the setting has no value. The text keeps its spaces and quotes, and
    /// loses only a leading byte order mark and a trailing carriage return.
    pub fn text(&mut self, name: &str) -> String {
        let text: String = self.take(name, spelling).unwrap_or_default();
        without_mark(&text).trim_end_matches('\r').to_owned()
    }

    /// Returns whether a setting is `true`, `yes`, `on` or `1`.
    pub fn flag(&mut self, name: &str) -> bool {
        self.parse(name, parse_bool).unwrap_or_default()
    }

    /// Returns a number that must be at least `least`.
    ///
    /// A word in the name decides which units the value can have. With `bytes`, it is a size such as `64MiB`.
    /// With `ms` or `seconds`, it is a duration such as `1m30s`, and the result is in that unit.
    pub fn number(&mut self, name: &str, least: u64) -> u64 {
        self.at_least(name, least, parse_integer)
    }

    /// Does the same as [`Values::number`], but also accepts a size if the name has no unit.
    pub fn size(&mut self, name: &str, least: u64) -> usize {
        usize::try_from(self.at_least(name, least, parse_size)).unwrap_or(usize::MAX)
    }

    fn at_least(&mut self, name: &str, least: u64, other: fn(&str) -> Result<u64, ParseError>) -> u64 {
        let number: Option<u64> = self.parse(name, |text| match time_unit(name) {
            _ if has_word(name, "bytes") && name.ends_with("_per_second") => parse_rate(text),
            _ if has_word(name, "bytes") => parse_size(text),
            _ if has_word(name, "percent") => {
                parse_integer(text.trim_end().strip_suffix('%').unwrap_or(text))
            }
            Some(unit) => parse_duration_in(text, unit),
            None => other(text),
        });
        if number.is_some_and(|number| number < least) {
            self.report(format!("{name} must be at least {least}"));
        }
        number.unwrap_or_default()
    }

    /// Returns a duration such as `500ms` or `1m30s`, or zero if the setting has no value. A number without a
    /// unit is valid only if the name has the word `ms` or `seconds`.
    pub fn duration(&mut self, name: &str) -> Duration {
        match time_unit(name) {
            Some(MILLISECOND) => Duration::from_millis(self.number(name, 0)),
            Some(_) => Duration::from_secs(self.number(name, 0)),
            None => self.parse(name, parse_duration).unwrap_or_default(),
        }
    }

    /// Returns a path, or `None` if the setting has no value. See [`parse_path`].
    pub fn path(&mut self, name: &str) -> Option<PathBuf> {
        self.take(name, |value| match value.kind {
            ValueKind::String(_) => Ok(parse_path(spelling(value)?)?),
            _ => Err(format!("expected a path in quotes, but found {}", kind(value)).into()),
        })
    }

    /// Returns an address as `host:port`, or an empty text if the setting has no value. See [`Address`].
    /// Accepts `https://` only if the setting `certs` is set.
    pub fn address(&mut self, name: &str) -> String {
        let has_certificates: bool = self.has_certificates;
        let address: Option<Address> =
            self.parse(name, |text| Address::parse(text)?.with_certificates(has_certificates));
        address.map(|address| address.to_string()).unwrap_or_default()
    }

    /// Returns the items of a text or an array. See [`parse_list`]. A table has an item `key=value` per key.
    ///
    /// This also turns each word of a comment into an item, so read tokens with [`Values::secrets`].
    pub fn list(&mut self, name: &str) -> Vec<String> {
        let list: Option<Vec<String>> = self.take(name, items);
        if list.as_ref().is_some_and(Vec::is_empty) {
            self.report_if_required(name);
        }
        list.unwrap_or_default()
    }

    /// Returns a list of web origins, such as `https://app.example.com`, as browsers spell them.
    pub fn origins(&mut self, name: &str) -> Vec<String> {
        let parsed: Result<Vec<String>, String> = self.list(name).iter().map(|it| parse_origin(it)).collect();
        parsed.map_err(|problem| self.report(format!("{name}: {problem}"))).unwrap_or_default()
    }

    pub(super) fn nodes(&mut self, name: &str) -> BTreeSet<NodeId> {
        let parse = |item: &str| match parse_integer(item) {
            Ok(id) => Ok((id, ())),
            Err(_) => Err(format!("{item:?} is not a node id").into()),
        };
        self.by_node(name, parse).into_keys().collect()
    }

    pub(super) fn priorities(&mut self, name: &str) -> BTreeMap<NodeId, u8> {
        self.by_node(name, |item| {
            let parts: Option<(u64, u8)> = pair(item)
                .and_then(|(id, priority)| Some((id, parse_integer(priority).ok()?.try_into().ok()?)));
            Ok(parts.ok_or(format!("{item:?} is not of the form id=priority, 0 to 255"))?)
        })
    }

    /// If `are_for_peers`, a list of several nodes must have addresses to which other machines can connect.
    pub(super) fn addresses(&mut self, name: &str, are_for_peers: bool) -> BTreeMap<NodeId, String> {
        let has_certificates: bool = self.has_certificates;
        let addresses: BTreeMap<NodeId, Address> = self.by_node(name, |item| {
            let (id, text): (u64, &str) =
                pair(item).ok_or(format!("{item:?} is not of the form id=host:port"))?;
            // The first parser requires a port. The second one adds the brackets that a URL needs.
            Address::parse(text)?;
            Ok((id, Address::parse_endpoint(text)?.with_certificates(has_certificates)?))
        });
        for address in addresses.values().filter(|_| are_for_peers && addresses.len() > 1) {
            if let Err(error) = address.clone().for_member() {
                self.report(format!("{name}: {error}"));
            }
        }
        // Nodes may share an address for clients, such as that of a load balancer.
        for (node, address) in addresses.iter().filter(|_| name == "members") {
            if let Some((other, _)) = addresses.range(..*node).find(|(_, taken)| taken.is_same(address)) {
                self.report(format!("{name}: nodes {other} and {node} have the same address"));
            }
        }
        addresses.into_iter().map(|(node, address)| (node, address.to_string())).collect()
    }

    /// Reads a list that names each node at most once.
    fn by_node<T>(&mut self, name: &str, parse: impl Fn(&str) -> Converted<(u64, T)>) -> BTreeMap<NodeId, T> {
        let mut nodes: BTreeMap<NodeId, T> = BTreeMap::new();
        let (list, mut seen) = (self.list(name), BTreeSet::new());
        // A template can add a node's own address to a list that may have it. A bare id twice is a typo.
        for item in list.iter().filter(|item| !item.contains(':') || seen.insert(*item)) {
            match parse(item) {
                Ok((0, _)) => self.report(format!("{name}: node id 0 is reserved; number the nodes from 1")),
                Ok((id, value)) => {
                    if nodes.insert(NodeId(id), value).is_some() {
                        self.report(format!("{name}: node {id} is named twice"));
                    }
                }
                Err(error) => self.report(format!("{name}: {error}")),
            }
        }
        nodes
    }
}

/// The program has no logger yet when it reads its settings.
pub(super) fn warn(warning: &str) {
    let _ = LogWriter::stderr().write_all(format!("{warning}\n").as_bytes());
    LogWriter::drain();
}

pub(super) fn is_unset(value: &Value) -> bool {
    match &value.kind {
        ValueKind::String(text) => is_blank(text),
        ValueKind::Array(list) => list.iter().all(is_unset),
        ValueKind::Table(table) => table.is_empty(),
        _ => false,
    }
}

/// Returns a single value as text, so that all sources share one parser. That parser refuses `true` for a
/// number, and `1.5` for an integer.
fn spelling(value: &Value) -> Converted<String> {
    match &value.kind {
        ValueKind::Array(_) | ValueKind::Table(_) => {
            Err(format!("expected a single value, but found {}", kind(value)).into())
        }
        ValueKind::String(text) if text.contains(char::REPLACEMENT_CHARACTER) => {
            Err(format!("{text:?} is not valid UTF-8").into())
        }
        _ => Ok(value.clone().into_string()?),
    }
}

fn kind(value: &Value) -> &'static str {
    match value.kind {
        ValueKind::Array(_) => "an array",
        ValueKind::Table(_) => "a table",
        ValueKind::Boolean(_) => "a boolean",
        _ => "a number",
    }
}

fn items(value: &Value) -> Converted<Vec<String>> {
    let mut items: Vec<String> = Vec::new();
    match &value.kind {
        ValueKind::Table(table) => {
            for (key, value) in BTreeMap::from_iter(table) {
                items.push(format!("{key}={}", spelling(value)?));
            }
        }
        ValueKind::Array(list) => {
            for value in list {
                items.extend(parse_list(&spelling(value)?));
            }
        }
        _ => items = parse_list(&spelling(value)?),
    }
    Ok(items)
}

fn pair(item: &str) -> Option<(u64, &str)> {
    let (id, value): (&str, &str) = item.split_once('=')?;
    Some((parse_integer(id).ok()?, value))
}

/// Parses a size that can end with `/s`.
fn parse_rate(text: &str) -> Result<u64, ParseError> {
    match text.split_once("/s").or_else(|| text.split_once("/S")) {
        // The rest can be a closing quote.
        Some((size, rest)) if !rest.contains(char::is_alphanumeric) => parse_size(&format!("{size}{rest}")),
        _ => parse_size(text),
    }
}

fn has_word(name: &str, word: &str) -> bool {
    name.split('_').any(|part| part == word)
}

fn time_unit(name: &str) -> Option<Duration> {
    let units: [(&str, Duration); 3] = [("ms", MILLISECOND), ("seconds", SECOND), ("secs", SECOND)];
    units.into_iter().find(|(word, _)| has_word(name, word)).map(|(_, unit)| unit)
}

fn unknown(name: &str, definitions: &[Definition]) -> String {
    match closest(name, definitions) {
        Some(meant) => format!("{} is unknown; write {meant}", name.escape_debug()),
        None => format!("{} is unknown; `--help` lists all settings", name.escape_debug()),
    }
}
