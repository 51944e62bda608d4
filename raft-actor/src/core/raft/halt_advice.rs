//! Tells an operator why a node waits at a failed entry, and what to do.

use super::Raft;
use crate::model::{
    membership::decision::ApplyFailure,
    receipt::{Mismatch, Recorder},
    status::problems::OTHER_RESULT,
};

impl Raft {
    pub(crate) fn halt_error(&self) -> Option<String> {
        if let Some(mismatch) = self.protocol.mismatch() {
            return Some(self.describe_mismatch(mismatch, self.protocol.halt().is_some()));
        }
        // A witness has no failure of its own, but it can be the leader.
        let own = self.protocol.halt().map(|(failure, _)| failure);
        own.or_else(|| self.protocol.open_failure()).map(|failure| self.describe_halt(failure))
    }

    pub(crate) fn describe_mismatch(&self, Mismatch { entry, recorded_by }: Mismatch, halts: bool) -> String {
        let (node, index) = (self.protocol.id(), entry.index);
        let [own, recorded_by] =
            [self.protocol.recorder(), recorded_by].map(|it| it.map_or(0, Recorder::executable));
        let place: String = self.protocol.group().map(|it| format!(" of group {it}")).unwrap_or_default();
        let problem = format!(
            "build {own:08x} on node {node} {OTHER_RESULT} at index {index}{place} than build \
             {recorded_by:08x}, which has applied it first"
        );
        let remedy =
            format!("start build {recorded_by:08x} here, and put the changed rule behind `at.version`");
        match halts {
            true => format!(
                "{problem}; the node halts before that entry, and no skip helps; {remedy}; only if all nodes \
                 halt and acknowledged results may change, start one voter with `--accept-build {own:08x}`"
            ),
            false => format!(
                "{problem}; the node cannot undo the entry, so its state is wrong; {remedy}; if it has a \
                 database of its own, delete that first"
            ),
        }
    }

    pub(crate) fn describe_halt(&self, ApplyFailure { entry, command, reason, .. }: &ApplyFailure) -> String {
        let (node, index) = (self.protocol.id(), entry.index);
        let reason = if reason.is_empty() { "the log of a member has the cause" } else { reason };
        let was_applied = self.protocol.was_applied(*entry);
        let build = if was_applied { "the previous build or a fixed one" } else { "a fixed build" };
        if command.is_none() {
            return format!(
                "node {node} cannot apply the entry at index {index}, because `fire` or other code outside \
                 of a command has failed ({reason}); no skip helps, so start {build}"
            );
        }
        let problem = format!("node {node} cannot apply the command at index {index} ({reason})");
        if self.protocol.is_recovering() {
            return format!(
                "{problem}; start {build}, or stop this recovered node and run `raft-storage \
                 skip-command DIR --index {index}`"
            );
        }
        let Some(obstacle) = self.protocol.missing_proof() else {
            return format!("{problem}, and waits for a skip or a snapshot");
        };
        if let Err(refusal) = self.protocol.failure_to_skip(index) {
            return format!("{problem}, and does not skip it, because {refusal}");
        }
        if was_applied {
            return format!(
                "{problem}, and does not skip it, because a node has applied it before, and a client may \
                 have seen it succeed; start {build} on a voter, which loses nothing"
            );
        }
        let option = self.protocol.group().map(|group| format!(" --group {group}")).unwrap_or_default();
        format!(
            "{problem}, and does not skip it, because {obstacle}; start a fixed build on a voter, or run \
             `raftctl skip {index}{option}`, which discards the command even if a client has seen it succeed"
        )
    }
}
