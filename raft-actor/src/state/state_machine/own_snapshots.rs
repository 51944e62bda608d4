//! Makes sure that something tests the snapshots that an application writes itself.
//!
//! The default `check_snapshot` has no instance to restore, and tests nothing. It says so in a thread-local
//! variable, which passes through state machines that wrap others.

use std::{any::TypeId, cell::Cell, collections::BTreeMap, io::Read};

use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use super::{Encoding, StateMachine, StateMachineError};
use crate::codec::guard::{discard, guarded};

/// The error of the default `restore`, with the name of the trait.
#[derive(Debug, thiserror::Error)]
#[error("this state machine can't restore snapshots; implement `{0}::restore`")]
pub(super) struct MissingRestore(pub(super) &'static str);

thread_local! {
    static IS_UNCHECKED: Cell<bool> = const { Cell::new(false) };
}

/// For each type, the encoded state of its first own snapshot in this process. A node takes that of the
/// initial state. This is global because `check_snapshot` receives nothing but the bytes.
static SCRATCH_STATES: Mutex<BTreeMap<TypeId, Result<Vec<u8>, String>>> = Mutex::new(BTreeMap::new());

/// The default `check_snapshot`.
pub(super) fn check_nothing() -> Result<(), StateMachineError> {
    IS_UNCHECKED.set(true);
    Ok(())
}

/// Runs a `check_snapshot`, and returns whether it has ended in the default one.
pub(crate) fn is_unchecked(
    check: impl FnOnce() -> Result<(), StateMachineError>,
) -> Result<bool, StateMachineError> {
    IS_UNCHECKED.set(false);
    check().map(|()| IS_UNCHECKED.take())
}

pub(super) fn keep_scratch_state<S: Serialize + 'static>(state: &S) {
    let mut states = SCRATCH_STATES.lock();
    states.entry(TypeId::of::<S>()).or_insert_with(|| guarded(|| Encoding::encode_row_value(state)));
}

/// Calls the application's `check_snapshot`, or else its `restore` on a scratch state.
pub(super) fn check<S: StateMachine + Serialize + DeserializeOwned>(
    reader: &mut dyn Read,
) -> Result<(), StateMachineError> {
    if !is_unchecked(|| S::check_snapshot(reader))? {
        return Ok(());
    }
    let bytes = SCRATCH_STATES.lock().get(&TypeId::of::<S>()).cloned();
    let decoded = guarded(|| Encoding::decode_row_value::<S>(&bytes.ok_or("it has taken no snapshot")??));
    let mut scratch = decoded.map_err(|cause| {
        format!("cannot copy the initial state to test `restore`: {cause}; implement `check_snapshot`")
    })?;
    let restored = scratch.restore(reader);
    discard(scratch);
    restored
}
