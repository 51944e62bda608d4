//! Traces: one line of JSON for each step of a node's core. Programs can check traces against a
//! specification, and humans can read them.
//!
//! [`Trace`] is an [`Observer`] that passes each line to a function that you provide. [`merge`] reads several
//! traces and sorts their steps by time, and [`TextFormat`] prints the steps as human-readable text.
//! [`Record`] and `raft-actor/trace-format.md` describe the format of a line.
//!
//! # What it costs
//!
//! Each step writes a line of a few hundred bytes. Every two or three entries in the step add about as much
//! again. This happens on the thread of the node's actors, which wait until your function returns. A node
//! without a trace does none of this work.
//!
//! # Example
//!
//! ```
//! use std::sync::{Arc, Mutex};
//!
//! use raft_actor::trace::Trace;
//!
//! let lines = Arc::new(Mutex::new(Vec::new()));
//! let kept = lines.clone();
//! let trace = Trace::new(move |line| kept.lock().expect("no thread panics").push(line.to_owned()));
//! // Node::builder(...).observer(trace) ...
//! # drop(trace);
//! ```

mod columns;
mod merge;
pub(crate) mod notation;

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use self::{
    columns::TextFormat,
    merge::{Merge, merge},
};
use crate::{
    actors::observer::{Observer, Step},
    core::{Effect, Input, Raft},
    model::{
        entry::{Entries, Entry, Payload},
        membership::Membership,
        message::Message,
        types::{LogId, LogIndex, NodeId, Role, Term, Time},
    },
};

/// The version of the trace format. The first line of each run contains it.
pub const FORMAT: u32 = 1;

/// One line of a trace: a step of the core, or the start of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Record {
    /// The time of the step, in nanoseconds since the start of the node's runtime. If the trace has a clock,
    /// [`merge`] converts this to nanoseconds since 1970.
    pub at: Time,
    pub node: NodeId,
    /// Only in the first line after a start. In this line, `state` is the state that the node has recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Start>,
    /// The inputs of the core, in order. Commands and the data of snapshots are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<Input>,
    /// The effects that the core returned, in order. Commands and the data of snapshots are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<Effect>,
    /// The state after the step.
    pub state: State,
}

/// The start of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The version of the trace format, see [`FORMAT`].
    pub format: u32,
    /// The wall-clock time at [`Record::at`], in nanoseconds since 1970. `None` if the trace has no clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unix: Option<u64>,
}

/// The state of the core after a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct State {
    pub role: Role,
    pub term: Term,
    /// The leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// The node that this node voted for in this term.
    pub voted_for: Option<NodeId>,
    /// The index of the first entry in the log.
    pub first_index: LogIndex,
    /// The last entry of the log.
    pub last_log_id: LogId,
    /// The last entry on disk.
    pub flushed_index: LogIndex,
    /// The last entry that the node knows to be committed.
    pub commit_index: LogIndex,
    /// The last entry that the state machine has applied.
    pub applied_index: LogIndex,
    /// The time of the next timeout. A step at or after this time means that the timeout has expired.
    pub deadline: Time,
    /// The members and the entry that contains them. `None` if they have not changed since the previous step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<(LogId, Membership)>,
}

/// Records every step of a core. See the [module documentation](self).
pub struct Trace {
    clock: Option<Box<dyn Fn() -> Duration + Send + Sync>>,
    state: Mutex<Writing>,
}

struct Writing {
    sink: Box<dyn FnMut(&str) + Send>,
    members: Option<(LogId, Membership)>,
    line: Vec<u8>,
}

impl Trace {
    /// Creates a trace that calls `sink` with each line, without the line break. `sink` is called
    /// sequentially, on the thread that runs the node's actors.
    pub fn new(sink: impl FnMut(&str) + Send + 'static) -> Trace {
        let state = Writing { sink: Box::new(sink), members: None, line: Vec::new() };
        Trace { clock: None, state: Mutex::new(state) }
    }

    /// Records the wall-clock time when a node starts. `clock` returns the time since 1970. If all traces
    /// have a clock, [`merge`] can sort traces from different machines.
    pub fn with_clock(mut self, clock: impl Fn() -> Duration + Send + Sync + 'static) -> Trace {
        self.clock = Some(Box::new(clock));
        self
    }

    fn write(&self, at: Time, raft: &Raft, start: Option<Start>, inputs: Vec<Input>, effects: Vec<Effect>) {
        // If the sink has panicked, only its current line is lost.
        let mut writing = self.state.lock();
        let Writing { sink, members, line } = &mut *writing;
        let is_other = start.is_some()
            || members
                .as_ref()
                .is_none_or(|(id, members)| *id != raft.membership_log_id() || members != raft.membership());
        let membership = is_other.then(|| (raft.membership_log_id(), raft.membership().clone()));
        if let Some(now) = &membership {
            *members = Some(now.clone());
        }
        let state = State {
            role: raft.role(),
            term: raft.term(),
            leader: raft.leader(),
            voted_for: raft.voted_for(),
            first_index: raft.first_index(),
            last_log_id: raft.last_log_id(),
            flushed_index: raft.flushed_index(),
            commit_index: raft.commit_index(),
            applied_index: raft.applied_index(),
            deadline: raft.deadline(),
            membership,
        };
        let record = Record { at, node: raft.id(), start, inputs, effects, state };
        line.clear();
        // A record contains only numbers, names and text, so this cannot fail.
        if serde_json::to_writer(&mut *line, &record).is_ok()
            && let Ok(line) = std::str::from_utf8(line)
        {
            sink(line);
        }
    }
}

impl Observer for Trace {
    fn started(&self, now: Time, raft: &Raft) {
        let nanoseconds = |since: Duration| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX);
        let unix = self.clock.as_ref().map(|clock| nanoseconds(clock()));
        self.write(now, raft, Some(Start { format: FORMAT, unix }), Vec::new(), Vec::new());
    }

    fn stepped(&self, step: Step<'_>) {
        let inputs = step.inputs.iter().cloned().map(input_in_short).collect();
        let effects = step.effects.iter().cloned().map(effect_in_short).collect();
        self.write(step.now, step.raft, None, inputs, effects);
    }
}

fn input_in_short(mut input: Input) -> Input {
    match &mut input {
        Input::Receive { message, .. } => shorten_message(message),
        Input::Propose { commands } | Input::AppendRun { entries: commands, .. } => {
            commands.fill(Bytes::new())
        }
        Input::LogRead { entries, .. } => shorten_entries(entries),
        _ => {}
    }
    input
}

fn effect_in_short(mut effect: Effect) -> Effect {
    match &mut effect {
        Effect::Send { message, .. } => shorten_message(message),
        Effect::Write(write) => shorten_entries(&mut write.entries),
        Effect::Apply(entries) => shorten_entries(entries),
        Effect::ProposalRefused { commands, .. } => commands.fill(Bytes::new()),
        Effect::StoreSnapshotChunk { data, .. } => data.clear(),
        _ => {}
    }
    effect
}

fn shorten_message(message: &mut Message) {
    match message {
        Message::AppendEntries(append) => shorten_entries(&mut append.entries),
        Message::InstallSnapshot(install) => install.data.clear(),
        _ => {}
    }
}

fn shorten_entries(entries: &mut Entries) {
    let in_short = |entry: &Entry| match &entry.payload {
        Payload::Command(_) => Entry::new(entry.id, Payload::Command(Bytes::new())),
        _ => entry.clone(),
    };
    *entries = entries.iter().map(in_short).collect::<Vec<_>>().into();
}
