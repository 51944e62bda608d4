//! Alarms. While an alarm is active, the store rejects some commands.

use serde::{Deserialize, Serialize};

use super::{Command, LeaseAction, Store, StoreError, json};

/// The reason for an alarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum AlarmKind {
    /// Any alarm, in a request.
    #[default]
    None,
    /// There is no space. The store rejects commands that need some.
    NoSpace,
    /// The nodes have different data. The store rejects all changes.
    Corrupt,
}

impl AlarmKind {
    /// Returns etcd's name for this kind.
    pub fn name(self) -> &'static str {
        ["NONE", "NOSPACE", "CORRUPT"][self as usize]
    }
}

/// The action of an [`AlarmRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
#[serde(rename_all = "UPPERCASE")]
pub enum AlarmAction {
    #[default]
    Get,
    Activate,
    Deactivate,
}

/// A request about alarms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlarmRequest {
    /// Whether to return, activate or deactivate alarms.
    #[serde(deserialize_with = "json::named")]
    pub action: AlarmAction,
    /// The node that the alarm is about.
    #[serde(rename = "memberID", alias = "member_id", deserialize_with = "json::number")]
    pub member: i64,
    /// The reason for the alarm.
    #[serde(deserialize_with = "json::named")]
    pub alarm: AlarmKind,
}

impl Store {
    /// Returns the active alarms of this kind, with their nodes.
    pub fn alarms(&self, kind: AlarmKind) -> Vec<(i64, AlarmKind)> {
        let fits = |active: AlarmKind| kind == AlarmKind::None || kind == active;
        self.alarms.iter().filter(|(_, active)| fits(*active)).copied().collect()
    }

    /// Returns the alarms that the request was about.
    pub(super) fn alarm(&mut self, request: AlarmRequest) -> Vec<(i64, AlarmKind)> {
        let alarm = (request.member, request.alarm);
        let is_affected = match request.action {
            AlarmAction::Get => return self.alarms(request.alarm),
            AlarmAction::Activate if request.alarm == AlarmKind::None => false,
            AlarmAction::Activate => {
                self.alarms.insert(alarm);
                true
            }
            AlarmAction::Deactivate => self.alarms.remove(&alarm),
        };
        if is_affected { vec![alarm] } else { Vec::new() }
    }

    /// Returns an error if an active alarm forbids the command.
    pub(super) fn check_alarms(&self, command: &Command) -> Result<(), StoreError> {
        let is_harmless = matches!(
            command,
            Command::Alarm(_) | Command::Lease(LeaseAction::KeepAlive | LeaseAction::TimeToLive, _)
        );
        let is_active = |wanted| self.alarms.iter().any(|(_, kind)| *kind == wanted);
        if !is_harmless && is_active(AlarmKind::Corrupt) {
            return Err(StoreError::Corrupt);
        }
        if is_active(AlarmKind::NoSpace) && command.bytes() > 0 { Err(StoreError::NoSpace) } else { Ok(()) }
    }
}
