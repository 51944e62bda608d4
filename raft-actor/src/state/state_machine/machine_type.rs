//! What the actors know about the type of a state machine.
//!
//! The actors have no type parameter. Otherwise, each application would compile them again after every edit.

use std::{any::TypeId, io};

use bytes::Bytes;

use super::{BatchStateMachine, Encoding, StateMachineError};
use crate::{
    codec::{
        digest::{build_of, executable_id},
        guard::panic_as_error,
        message_pack::snapshot::SMALL_BYTES,
    },
    model::{entry::SnapshotMeta, receipt::Recorder},
};

/// The items of a [`BatchStateMachine`] that need no instance.
pub(crate) struct MachineType {
    pub(crate) id: TypeId,
    pub(crate) is_witness: bool,
    pub(crate) has_clients: bool,
    pub(crate) restores_atomically: bool,
    pub(crate) has_receipts: bool,
    has_rows: bool,
    pub(crate) takes_runs: bool,
    pub(crate) encoding: Encoding,
    /// Identifies the executable and the type.
    pub(crate) build: fn() -> u64,
    pub(crate) check_command: fn(&Bytes) -> Result<(), StateMachineError>,
    /// Decodes a command, and returns the version that introduced it.
    pub(crate) since: fn(&Bytes) -> Result<u32, StateMachineError>,
    pub(crate) application_part: fn(&[u8]) -> Option<&[u8]>,
    pub(crate) needs_creation: fn(&[u8]) -> bool,
    pub(crate) is_built_in: fn(&[u8]) -> bool,
    pub(crate) is_correction: fn(&[u8]) -> bool,
    pub(crate) decodes_first_layout: fn(&Bytes) -> bool,
    pub(crate) check_snapshot: CheckSnapshot,
}

pub(crate) type CheckSnapshot = fn(&mut dyn io::Read) -> Result<(), StateMachineError>;

impl MachineType {
    /// Returns whether [`BatchStateMachine::restore_in_one_pass`] is worth an attempt.
    pub(crate) fn tries_one_pass(&self, snapshot: &SnapshotMeta) -> bool {
        self.encoding == Encoding::MessagePack && snapshot.size_bytes > SMALL_BYTES as u64
    }

    /// Returns the encoding whose rules apply if a node can't decode a command. Like MessagePack, a built-in
    /// command is refused by every build that does not know it.
    pub(crate) fn rules_for(&self, command: &[u8]) -> Encoding {
        if (self.is_built_in)(command) { Encoding::MessagePack } else { self.encoding.of(command) }
    }

    /// Returns `None` if the log of this state machine has no receipts.
    pub(crate) fn recorder(&self) -> Option<Recorder> {
        self.has_receipts.then(|| Recorder::new(self.has_rows, (self.build)(), executable_id() as u32))
    }

    pub(crate) fn of<S: BatchStateMachine>() -> &'static MachineType {
        const {
            &MachineType {
                id: TypeId::of::<S>(),
                is_witness: S::INFO.is_witness,
                has_clients: S::INFO.has_clients,
                restores_atomically: S::INFO.restores_atomically,
                has_receipts: S::INFO.has_receipts,
                has_rows: S::INFO.has_rows,
                takes_runs: S::INFO.takes_runs,
                encoding: S::ENCODING,
                build: build_of::<S>,
                check_command: |command| panic_as_error(|| S::decode_command(command).map(drop)),
                since: |command| panic_as_error(|| Ok(S::since(&S::decode_command(command)?))),
                application_part: S::INFO.application_part,
                needs_creation: S::INFO.needs_creation,
                is_built_in: S::INFO.is_built_in,
                is_correction: S::INFO.is_correction,
                #[allow(deprecated, reason = "old releases need these members")]
                decodes_first_layout: |command| S::decode_first_layout(command).is_ok(),
                check_snapshot: S::check_snapshot,
            }
        }
    }
}
