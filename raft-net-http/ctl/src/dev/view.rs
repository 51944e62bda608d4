//! Shows the state of the cluster. On a terminal, this is a table that is updated in place. Otherwise, it is
//! one line per change.

use std::{
    collections::HashMap,
    io::{IsTerminal, Write},
    time::{Duration, Instant},
};

use raft_actor::types::NodeId;
use raft_actor_client::Operator;

use super::child::Child;
use crate::{
    groups,
    status::{self, Report},
    table::table,
    terminal::printable_lines,
};

/// How long to wait for the state of the cluster.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How long the nodes may take to elect a leader, from the first response.
const STARTUP_MAX: Duration = Duration::from_secs(5);

/// A cluster that starts looks like one that has failed, so its first summaries would give wrong advice.
#[derive(Default)]
struct Startup {
    first_response: Option<Instant>,
    is_over: bool,
}

impl Startup {
    fn summary<'a>(&mut self, summary: &'a str, is_healthy: bool, now: Instant) -> &'a str {
        self.is_over |= is_healthy || now >= *self.first_response.get_or_insert(now) + STARTUP_MAX;
        if self.is_over { summary } else { "The cluster is starting." }
    }
}

pub(super) struct View {
    startup: Startup,
    on_terminal: bool,
    operator: Operator,
    /// The last summary that was printed. Used only without a terminal.
    printed: String,
    /// Whether the address of the dashboard was printed.
    has_dashboard: bool,
    /// The number of lines that are currently on the terminal, and can be replaced.
    drawn: usize,
    /// The node that has first printed each line of a build.
    speakers: HashMap<String, u16>,
}

impl View {
    pub(super) fn new(children: &[Child]) -> View {
        let operator = Operator::new(children.iter().map(|child| &child.address), TIMEOUT);
        let on_terminal = std::io::stdout().is_terminal();
        let startup = Startup::default();
        View {
            startup,
            on_terminal,
            operator,
            printed: String::new(),
            has_dashboard: false,
            drawn: 0,
            speakers: HashMap::new(),
        }
    }

    /// Prints a line that stays above the table.
    pub(super) fn say(&mut self, line: &str) {
        let erase = self.erase();
        write(&format!("{erase}{}\n", printable_lines(line)));
    }

    /// Does the same, unless another node has printed this line. Each node's cargo repeats the warnings.
    pub(super) fn say_for(&mut self, node: u16, line: &str) {
        if *self.speakers.entry(line.to_owned()).or_insert(node) == node {
            self.say(line);
        }
    }

    /// Shows the current state of the cluster.
    pub(super) fn show(&mut self, children: &[Child]) {
        // An error means that no node responds yet, or that the program has no routes for operators.
        let cluster = Report::of(&self.operator).ok();
        if cluster.is_some() && !self.has_dashboard {
            self.has_dashboard = true;
            self.say(&format!("dashboard: http://{}/raft/", children[0].address));
        }
        let summary =
            cluster.as_ref().map(|it| self.startup.summary(it.summary(), it.is_healthy(), Instant::now()));
        let summary: String = printable_lines(summary.unwrap_or_default());
        if !self.on_terminal {
            if !summary.is_empty() && self.printed != summary {
                write(&format!("{summary}\n"));
                self.printed = summary;
            }
            return;
        }
        let row = |child: &Child| {
            let process = if child.is_running() { child.id().to_string() } else { "exited".to_owned() };
            let mut row = match &cluster {
                Some(Report::All(overview)) => groups::row(overview, NodeId(child.node.into())),
                Some(Report::One(cluster)) => status::row(cluster, NodeId(child.node.into())),
                None => vec![child.node.to_string(), "-".to_owned(), child.address.clone()],
            };
            row.insert(1, process);
            row
        };
        let rows: Vec<_> = children.iter().map(row).collect();
        let heading: &[&str] = match cluster {
            Some(Report::All(_)) => &["NODE", "PROCESS", "ADDRESS", "GROUPS", "LEADS"],
            _ => &["NODE", "PROCESS", "ROLE", "ADDRESS", "TERM", "COMMITTED", "BEHIND"],
        };
        let text = format!("\n{}\n{summary}\n", table(heading, &rows));
        let erase = self.erase();
        self.drawn = text.lines().count();
        write(&format!("{erase}{text}"));
    }

    /// Returns the escape sequence that removes the current table from the terminal.
    fn erase(&mut self) -> String {
        match std::mem::take(&mut self.drawn) {
            0 => String::new(),
            lines => format!("\x1b[{lines}A\x1b[J"),
        }
    }
}

/// Writes to standard output. Ignores errors, because the nodes must keep running even if the output is
/// closed.
fn write(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_show_once_the_cluster_was_healthy_or_has_had_time_to_start() {
        let now = Instant::now();
        for (is_healthy, later) in [(true, now), (false, now + STARTUP_MAX)] {
            let mut startup = Startup::default();
            assert_eq!(startup.summary("no leader", false, now), "The cluster is starting.");
            assert_eq!(startup.summary("a leader", is_healthy, later), "a leader");
            assert_eq!(startup.summary("no leader", false, later), "no leader");
        }
    }
}
