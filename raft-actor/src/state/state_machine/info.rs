//! What the framework's own state machines and wrappers tell a node about their type.

use super::{Correction, KeyRecords, StateMachineError};

/// The constant `INFO` of a state machine. This is public only for our other crates.
#[derive(Clone, Copy)]
pub struct MachineInfo {
    /// Whether this is the state machine of a witness, which has no state.
    pub is_witness: bool,
    /// Whether anyone but the framework and operators uses the state. Only clients are refused for overload.
    pub has_clients: bool,
    /// Whether a failed `restore` leaves the state unchanged.
    pub restores_atomically: bool,
    /// Whether `apply_batch` also receives the skipped commands, and refuses them itself.
    pub receives_skipped_commands: bool,
    /// Whether the log has each command as MessagePack encodes and decodes a request.
    pub logs_requests: bool,
    /// Whether `encode_command` fails unless `decode_command` would return an equal command.
    pub checks_commands: bool,
    /// Whether no command begins like a receipt, so that the leader can record the results.
    pub has_receipts: bool,
    /// Whether the result of an entry is the rows that it changes, and not its output.
    pub has_rows: bool,
    /// Whether `execute_batch` works, if the backend has an executor.
    pub takes_runs: bool,
    /// How the records in the database contain the idempotency keys.
    pub key_records: KeyRecords,
    /// Returns the names of the outboxes whose acknowledgements the state machine applies.
    pub outbox_names: fn() -> Vec<&'static str>,
    /// Fails unless this build can decode the key and the values of a correction.
    pub check_correction: fn(&Correction) -> Result<(), StateMachineError>,
    /// Returns the part of an encoded command that runs the application's code, or `None` if it has none. For
    /// a correction, that is the whole command.
    pub application_part: fn(&[u8]) -> Option<&[u8]>,
    /// Returns whether a command has no effect until another one has created the state.
    pub needs_creation: fn(&[u8]) -> bool,
    /// Returns whether this is a command of the framework.
    pub is_built_in: fn(&[u8]) -> bool,
    /// Returns whether this is an operator's correction of a row.
    pub is_correction: fn(&[u8]) -> bool,
}

impl MachineInfo {
    /// Describes an application's own `BatchStateMachine`.
    pub const DEFAULT: MachineInfo = MachineInfo {
        is_witness: false,
        has_clients: true,
        restores_atomically: false,
        receives_skipped_commands: false,
        logs_requests: false,
        checks_commands: false,
        has_receipts: false,
        has_rows: false,
        takes_runs: false,
        key_records: KeyRecords::Single,
        outbox_names: Vec::new,
        check_correction: |_| Err("this build has no tables".into()),
        application_part: |command| Some(command),
        needs_creation: |_| false,
        is_built_in: |_| false,
        is_correction: |_| false,
    };
}
