//! Why `replay` can't do what an operator has asked, and what it could do instead.

use std::{borrow::Cow, io};

/// Where a replay stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// At the end of the archive.
    End,
    /// Before the entry with this index.
    Until(u64),
    /// At this time, in milliseconds since 1970.
    Time(u64),
}

/// The same command with other options.
#[derive(Clone, Debug)]
pub struct Way {
    /// What it achieves.
    pub purpose: String,
    /// The value for `--from`, unless that stays.
    pub from: Option<String>,
    /// The target, unless that stays.
    pub target: Option<Target>,
}

/// A refused replay.
#[derive(Debug)]
pub struct Refusal {
    /// The cause.
    pub reason: String,
    /// What the operator can run instead.
    pub ways: Vec<Way>,
}

impl Refusal {
    pub(super) fn or_stop(mut self, purpose: &str, target: Target) -> Refusal {
        self.ways.push(Way { purpose: purpose.to_owned(), from: None, target: Some(target) });
        self
    }

    pub(super) fn or_begin(mut self, purpose: impl Into<String>, from: impl ToString) -> Refusal {
        self.ways.push(Way { purpose: purpose.into(), from: Some(from.to_string()), target: None });
        self
    }
}

impl From<String> for Refusal {
    fn from(reason: String) -> Refusal {
        Refusal { reason, ways: Vec::new() }
    }
}

/// An error of the destination says nothing about the files.
impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        let again = Way {
            purpose: "when the destination works, repeat the command".to_owned(),
            from: None,
            target: None,
        };
        Refusal { reason: error.to_string(), ways: vec![again] }
    }
}

/// Returns one word for a shell.
pub fn quoted(word: &str) -> Cow<'_, str> {
    match word.chars().all(|it| it.is_alphanumeric() || "-_./:+=@,".contains(it)) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', r"'\''")).into(),
    }
}
