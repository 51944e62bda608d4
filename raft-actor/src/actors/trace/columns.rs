//! Prints traces as human-readable text: one line per input and effect, and one column per node.

use std::{collections::BTreeMap, fmt::Write};

use super::{Record, State};
use crate::{
    actors::trace::notation::{show_effect, show_input, show_members},
    core::Effect,
    model::types::{LogIndex, NodeId, Role, Time},
};

/// The width of a column.
const WIDTH: usize = 6;

/// Prints records. Pass the records in the order of their times.
///
/// The column of a node shows its role and term: `F3` is a follower, `P3` asks for pre-votes, `C4` is a
/// candidate, and `L4` is the leader. Times are in seconds since the first record.
#[derive(Clone, Debug, Default)]
pub struct TextFormat {
    /// The commit index of each node.
    nodes: BTreeMap<NodeId, LogIndex>,
    began: Option<Time>,
}

impl TextFormat {
    /// Creates a printer. The first record that it receives gets the time 0.
    pub fn new() -> TextFormat {
        TextFormat::default()
    }

    /// Returns the lines for one record. The lines for the first record of a node begin with a heading.
    pub fn show(&mut self, record: &Record) -> String {
        let mut text = String::new();
        let known = self.nodes.len();
        self.nodes.entry(record.node).or_default();
        if self.nodes.len() > known {
            let names: String =
                self.nodes.keys().map(|node| format!("{:WIDTH$}", format!("n{node}"))).collect();
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{:>12}  {}", "seconds", names.trim_end());
        }
        let began = *self.began.get_or_insert(record.at);
        let since = record.at.since(began);
        let time = format!("{}.{:06}", since.as_secs(), since.subsec_micros());
        for line in self.describe(record) {
            let column = |at| if at == record.node { role_and_term(&record.state) } else { "|".to_owned() };
            let columns: String = self.nodes.keys().map(|at| format!("{:WIDTH$}", column(*at))).collect();
            let _ = writeln!(text, "{time:>12}  {columns}{line}");
        }
        text
    }

    fn describe(&mut self, record: &Record) -> Vec<String> {
        let Record { node, state, .. } = record;
        let committed = self.nodes.entry(*node).or_default();
        let name = |text: String| format!("n{node} {text}");
        let mut lines = Vec::new();
        if record.start.is_some() {
            *committed = LogIndex(0);
            let vote = state.voted_for.map_or(String::new(), |node| format!(" vote=n{node}"));
            lines.push(name(format!("starts term={}{vote} last={}", state.term, state.last_log_id)));
        }
        lines.extend(record.inputs.iter().filter_map(|input| show_input(*node, input)).map(name));

        for effect in &record.effects {
            let shown = show_effect(*node, effect);
            let is_message = matches!(effect, Effect::Send { .. });
            lines.push(if is_message { shown } else { name(shown) });
        }

        if let Some((id, members)) = &state.membership {
            lines.push(name(format!("members={} of {id}", show_members(members))));
        }
        if state.commit_index > *committed {
            lines.push(name(format!("commits {}", state.commit_index)));
        }
        *committed = state.commit_index;
        lines
    }
}

fn role_and_term(state: &State) -> String {
    let letter = match state.role {
        Role::Follower => 'F',
        Role::PreCandidate => 'P',
        Role::Candidate => 'C',
        Role::Leader => 'L',
    };
    format!("{letter}{}", state.term)
}
