//! The values of the settings, before their conversion. Collects all problems, so that the operator can
//! correct them together.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use config::{ConfigError, Value};
use raft_actor::types::NodeId;
use raft_actor_protocol::changes::is_address;

use super::Definition;

/// All problems of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the configuration has {} problem(s):\n  {}", .problems.len(), .problems.join("\n  "))]
pub struct SettingsError {
    /// One sentence per problem.
    pub problems: Vec<String>,
}

/// Looks up each setting by name, converts its value, and collects all problems. [`Values::finish`] returns
/// them.
#[derive(Debug)]
pub struct Values {
    /// The values that were not read yet.
    values: HashMap<String, Value>,
    definitions: Vec<Definition>,
    pub(super) problems: Vec<String>,
}

impl Values {
    pub(super) fn new(values: HashMap<String, Value>, definitions: &[Definition]) -> Values {
        let is_unknown = |name: &&String| !definitions.iter().any(|definition| definition.name == **name);
        let unknown = values.keys().filter(is_unknown);
        let mut unknown: Vec<String> =
            unknown.map(|name| format!("{name} is unknown; `--help` lists all settings")).collect();
        unknown.sort();
        Values { values, definitions: definitions.to_vec(), problems: unknown }
    }

    /// Adds a problem.
    pub fn report(&mut self, sentence: impl Into<String>) {
        self.problems.push(sentence.into());
    }

    /// Returns an error with all problems, if there are any.
    ///
    /// # Panics
    ///
    /// A setting was defined, but not read.
    pub fn finish(self) -> Result<(), SettingsError> {
        let names = self.definitions.iter().map(|definition| definition.name);
        let unread: Vec<&str> = names.filter(|name| self.values.contains_key(*name)).collect();
        assert!(unread.is_empty(), "the program defines these settings, but does not read them: {unread:?}");
        if self.problems.is_empty() { Ok(()) } else { Err(SettingsError { problems: self.problems }) }
    }

    /// Removes the value of a setting if it is empty, so that a required setting can be missing.
    pub(super) fn allow_empty(&mut self, name: &str) {
        if self.values.get(name).is_some_and(is_empty) {
            self.values.remove(name);
        }
    }

    /// Returns the converted value of a setting. Returns `None` if it is not set or has the wrong type.
    /// Records a problem if the type is wrong or a required setting is missing.
    fn take<T>(&mut self, name: &str, convert: impl FnOnce(Value) -> Result<T, ConfigError>) -> Option<T> {
        let value = self.values.remove(name)?;
        if is_empty(&value) {
            let definition = self.definitions.iter().find(|definition| definition.name == name).copied();
            if let Some(required) = definition.filter(|definition| definition.required) {
                self.report(format!("{name} is not set; for example {}", required.example));
            }
            return None;
        }
        let converted = convert(value).map_err(|error| self.report(format!("{name}: {error}")));
        converted.ok()
    }

    /// Returns a text, or an empty one if the setting has no value.
    pub fn text(&mut self, name: &str) -> String {
        self.take(name, Value::into_string).unwrap_or_default()
    }

    /// Returns whether a setting is `true`.
    pub fn flag(&mut self, name: &str) -> bool {
        self.take(name, Value::into_bool).unwrap_or_default()
    }

    /// Returns a number that must be at least `least`.
    pub fn number(&mut self, name: &str, least: u64) -> u64 {
        let number = self.take(name, Value::into_uint);
        if number.is_some_and(|number| number < least) {
            self.report(format!("{name} must be at least {least}"));
        }
        number.unwrap_or_default()
    }

    /// Does the same as [`Values::number`].
    pub fn size(&mut self, name: &str, least: u64) -> usize {
        usize::try_from(self.number(name, least)).unwrap_or(usize::MAX)
    }

    pub(super) fn milliseconds(&mut self, name: &str) -> Duration {
        Duration::from_millis(self.number(name, 0))
    }

    /// Returns an address, which must have the form `host:port`.
    pub fn address(&mut self, name: &str) -> String {
        let address = self.text(name);
        if !address.is_empty() && !is_address(&address) {
            self.report(format!("{name}: {address:?} is not of the form host:port"));
        }
        address
    }

    fn list(&mut self, name: &str) -> Vec<String> {
        let list: Option<Vec<String>> = self.take(name, |value| match value.clone().into_array() {
            Ok(list) => list.into_iter().map(Value::into_string).collect(),
            Err(_) => Ok(value.into_string()?.split(',').map(|member| member.trim().to_owned()).collect()),
        });
        list.unwrap_or_default()
    }

    pub(super) fn nodes(&mut self, name: &str) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for member in self.list(name) {
            match member.trim().parse() {
                Ok(node) => drop(nodes.insert(NodeId(node))),
                Err(_) => self.report(format!("{name}: {member:?} is not a node id")),
            }
        }
        nodes
    }

    pub(super) fn priorities(&mut self, name: &str) -> BTreeMap<NodeId, u8> {
        let mut priorities = BTreeMap::new();
        for member in self.list(name) {
            let parts =
                member.split_once('=').map(|(id, priority)| (id.trim().parse(), priority.trim().parse()));
            match parts {
                Some((Ok(id), Ok(priority))) => drop(priorities.insert(NodeId(id), priority)),
                _ => self.report(format!("{name}: {member:?} is not of the form id=priority, 0 to 255")),
            }
        }
        priorities
    }

    pub(super) fn addresses(&mut self, name: &str) -> BTreeMap<NodeId, String> {
        let mut addresses = BTreeMap::new();
        for member in self.list(name) {
            let parts = member.split_once('=').map(|(id, address)| (id.trim().parse(), address.trim()));
            match parts {
                Some((Ok(0), _)) => {
                    self.report(format!("{name}: node id 0 is reserved; number the nodes from 1"))
                }
                Some((Ok(id), address)) if is_address(address) => {
                    // Nodes may share an address for clients, such as that of a load balancer.
                    if name == "members"
                        && let Some((other, _)) = addresses.iter().find(|(_, taken)| *taken == address)
                    {
                        self.report(format!("{name}: nodes {other} and {id} have the same address"));
                    }
                    if addresses.insert(NodeId(id), address.to_owned()).is_some() {
                        self.report(format!("{name}: node {id} is named twice"));
                    }
                }
                _ => self.report(format!("{name}: {member:?} is not of the form id=host:port")),
            }
        }
        addresses
    }
}

fn is_empty(value: &Value) -> bool {
    match value.clone().into_array() {
        Ok(list) => list.is_empty(),
        Err(_) => value.clone().into_string().is_ok_and(|text| text.is_empty()),
    }
}
