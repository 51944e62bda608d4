//! Measures the store of the example application: decoding a put from the log and applying it.

use bytes::Bytes;
use raft_actor::{
    sessions::{SessionCommand, SessionOutput, Sessions},
    state_machine::{BatchStateMachine, Position},
    types::{LogId, LogIndex, Term},
};

use crate::{
    kv::{Command, Put, Store},
    operations::check,
};

/// The number of different keys.
pub(crate) const KEYS: u64 = 1_000;

/// Decodes and applies `times` puts.
pub(crate) fn run(times: u64) -> Result<(), String> {
    let encoded = (0..KEYS).map(encoded).collect::<Result<Vec<_>, _>>()?;
    let mut store = Sessions::new(Store::default());
    for (index, bytes) in (1..=times).zip(encoded.iter().cycle()) {
        let command = Sessions::<Store>::decode_command(bytes).map_err(|error| error.to_string())?;
        let output = store.apply(Position::new(LogId::new(Term(1), LogIndex(index))), command);
        if !matches!(output, SessionOutput::Output(answer) if answer.result.is_ok()) {
            return Err(format!("put {index} was rejected"));
        }
    }
    // An empty store has revision 1.
    check("the store's revision", store.machine().summary().revision as u64, 1 + times)
}

fn encoded(number: u64) -> Result<Bytes, String> {
    // Create the keys in random order, because clients also send them in no particular order.
    let key = format!("key/{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let put = Put { key: key.into(), value: Bytes::from_static(&[7; 128]), ..Put::default() };
    let command = SessionCommand::WithoutSession(Command::Put(put));
    Sessions::<Store>::encode_command(&command).map_err(|error| error.to_string())
}
