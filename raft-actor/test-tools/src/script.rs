//! Scripts: test scenarios that run on Raft cores without actors, with the expected results below each
//! command.
//!
//! A script is a text file. Lines that begin with `#` are comments: they describe the scenario and its
//! source. Lines that begin with `> ` contain one or more commands, separated by `;`. The lines below a
//! command, up to the next empty line, comment or command, are its results. [`run`] executes a script and
//! returns its text with the actual results, so that a test can compare the two texts. After every step, the
//! script checks all [invariants](raft_actor_testkit::invariants) and ends with an error if one is broken.
//!
//! # Commands
//!
//! | Command | What it does |
//! |---|---|
//! | `cluster 3 key=value ...` | starts nodes 1 to 3, or members as in `1,2,4/1,2,3+5`; settings below |
//! | `disk n1 term=2 vote=n3 log 1 1 2:text` | starts n1 with this log on disk: one term per entry |
//! | `disk n1 term=2 purged=4@1 snapshot=5@1:a,b, log 1` | the same; the log begins after entry 4 |
//! | `join n4` | starts a new node that waits to be added |
//! | `campaign n1` | n1 starts an election without waiting for its election timeout |
//! | `wait 300ms`, `tick n1` | moves the clock without ticking any node; lets n1 check the clock |
//! | `pass 300ms` | moves the clock, ticks each node when it is due, and settles each time |
//! | `propose n1 a b`, `read n1 7`, `transfer n1 n2` | requests from clients of n1; each read has a number |
//! | `read n1 7 lease`, `read n1 7 within 500ms` | a lease read; a read that accepts slightly stale data |
//! | `change n1 add-learner n4, promote n5` | one change; also `demote`, `remove`, `set-address n4 there` |
//! | `change n1 add-witness n4, set-priority n5 7` | the same for witnesses and priorities |
//! | `snapshot n1` | n1 takes a snapshot now |
//! | `roles` | shows the members of the leader, and why it waits with its next repair |
//! | `stall n1`, `resume n1` | pauses or resumes n1's state machine |
//! | `unreachable n1 n2` | reports to n1 that its link to n2 broke |
//! | `exited n1 n2` | reports to n1 that the process of n2 has exited |
//! | `input n1 {"LogFull":{"is_full":true}}` | passes any input to n1, written as in a trace |
//! | `flush n1`, `flush n1 1` | flushes all writes and purges of n1's log, or only the oldest |
//! | `store n1`, `store n1 1` | completes all snapshot tasks of n1, or only the oldest |
//! | `store-received n1 1` | completes n1's oldest task for a received snapshot, before those for its own |
//! | `deliver n1>n2`, `deliver n1>n2 1` | all messages on a link, or only the oldest; without a link, all |
//! | `drop n1>n2`, `duplicate n1>n2`, `delay n1>n2` | drops, duplicates or requeues the oldest message |
//! | `hold n1>n2`, `hold n1`, `release ...` | excludes a link or a disk from `settle` and `pass` |
//! | `settle` | flushes and delivers until nothing is left to do |
//! | `frame A sentence.` | marks a moment for [`frames`], with a caption |
//! | `receive n2@3 -> n1 TimeoutNow` | delivers a message to n1 that no core has sent |
//! | `cut n1 n2`, `isolate n1`, `heal` | cuts links, so that they lose all messages; ends all cuts |
//! | `crash n1`, `restart n1` | stops n1, which loses all unflushed data; starts it again |
//! | `upgrade n1 2` | while n1 is down, installs version 2 of the application on it |
//! | `tear n1 2 0` | crashes n1 during its 2 oldest writes, of which term, vote and 0 entries remain |
//! | `copy n1`, `put-back n1` | copies n1's disk; replaces the disk with the copy while n1 is down |
//! | `damage n1 5` | while n1 is down, removes its log from entry 5 on, as a repair does, and fences n1 |
//!
//! `quietly` before a command shows only role changes of nodes, repairs, and replies to clients.
//!
//! # Settings of a cluster
//!
//! `timeouts=320,380` sets the election timeouts of nodes 1, 2, ... in milliseconds. The default is 320,
//! 380, 440, 500, 560, and then from the beginning. `alone=n1` starts only n1. The script plays the other
//! nodes with `receive`. The other settings are keys of [`Config`](raft_actor::config::Config):
//! `append_entries_max`, `append_bytes_max`, `inflight_max`, `inflight_bytes_max`, `log_cache_bytes_max`,
//! `snapshot_entries`, `snapshot_chunk_bytes`, `trailing_entries`, `promotion_lag_max`, `lease_reads`,
//! `clock_drift_percent_max`, `voter_timeout`, and `voters`, which also turns `self_repair` on.

mod notation;
mod prepare;
mod stage;
mod trace;

use stage::Stage;

use super::bare_cores::{BareCores, Event};
use raft_actor::types::NodeId;

/// An error in a script.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {what}")]
pub struct ScriptError {
    /// The name of the script.
    pub file: String,
    /// The line number, starting at 1.
    pub line: usize,
    /// The problem, and how to fix it.
    pub what: String,
}

/// Events with the node that caused each of them.
pub type Events = Vec<(NodeId, Event)>;

/// A moment of a run, marked by a `frame` command, from which a picture can be drawn.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The sentence that explains the moment.
    pub caption: String,
    /// The nodes, and the messages in flight.
    pub cores: BareCores,
    /// The commands since the previous frame, except those with `quietly`.
    pub commands: Vec<String>,
    /// The events since the previous frame, oldest first. Quiet commands leave out most of theirs.
    pub events: Events,
}

/// Runs a script and returns its text with the actual results. `file` is its name, for errors.
pub fn run(file: &str, text: &str) -> Result<String, ScriptError> {
    play(file, text).map(|(output, _)| output)
}

/// Runs a script and returns the moments that its `frame` commands mark.
pub fn frames(file: &str, text: &str) -> Result<Vec<Frame>, ScriptError> {
    play(file, text).map(|(_, frames)| frames)
}

fn play(file: &str, text: &str) -> Result<(String, Vec<Frame>), ScriptError> {
    let mut stage = Stage::default();
    let mut output = String::new();
    let mut follows_command = false;
    for (number, line) in text.lines().enumerate() {
        let error = |what: String| ScriptError { file: file.to_owned(), line: number + 1, what };
        let Some(commands) = line.strip_prefix("> ") else {
            let ends_results = line.is_empty() || line.starts_with('#');
            if !ends_results && !follows_command {
                return Err(error(format!(
                    "`{line}` is neither a comment nor a command, and is not below a command"
                )));
            }
            if ends_results {
                follows_command = false;
                output.push_str(line);
                output.push('\n');
            }
            continue;
        };
        follows_command = true;
        output.push_str(line);
        output.push('\n');
        let mut lines = Vec::new();
        for command in commands.split(';') {
            lines.extend(stage.command(command.trim()).map_err(error)?);
        }
        for line in lines {
            output.push_str(&line);
            output.push('\n');
        }
    }
    Ok((output, stage.frames))
}
