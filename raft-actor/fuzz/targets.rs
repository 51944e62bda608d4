//! The fuzz targets as plain functions. The fuzzer calls them, and so does a test that uses the corpus.

use raft_actor::{
    entry::SnapshotView,
    sessions::{SessionCommand, SessionId, SessionLimits, SessionTable, Sessions},
    state_machine::{BatchStateMachine, Position, Records, StateMachine, StateMachineError},
    types::{ClusterTime, LogId, LogIndex, Term},
};
use raft_test_tools::script;

/// Reads a session table as if it came from a snapshot. The table is either rejected, or written back
/// unchanged. In the second case, further commands can be applied to it.
pub(crate) fn session_table(bytes: &[u8]) {
    read_table(bytes);
    // Add the correct length in front, because random inputs rarely contain it.
    let mut framed = (bytes.len() as u64).to_le_bytes().to_vec();
    framed.extend_from_slice(bytes);
    read_table(&framed);
}

fn read_table(mut bytes: &[u8]) {
    let Ok(table) = SessionTable::read_from(&mut bytes) else { return };
    let mut written = Vec::new();
    table.write_to(&mut written).expect("a table that was read can be written");
    assert_eq!(
        SessionTable::read_from(&mut &written[..]).expect("a table that was written can be read"),
        table
    );
    let mut sessions = Sessions::new(Nothing);
    let at = |index| Position::new(LogId::new(Term(9), LogIndex(index)));
    sessions.restore(&Records::new(), &mut &written[..]).expect("the table can be restored");
    for (index, session) in (1000..).zip([0, 1, 2, 3, 5, 300]) {
        let session = SessionId(session);
        for sequence in [1, 2, 7] {
            let in_session =
                SessionCommand::InSession { session, sequence, lowest_awaited: sequence, command: 1 };
            sessions.apply(at(index), in_session);
        }
    }
    sessions.apply(at(2000), SessionCommand::Open(SessionLimits::default()));
    let name = "a".to_owned();
    sessions.apply(at(2001), SessionCommand::OpenNamed { name, client: 1, limits: SessionLimits::default() });
    let later = at(2002).with_time(ClusterTime::MAX);
    sessions.apply(later, SessionCommand::Open(SessionLimits::default()));
}

/// A state machine without a state.
struct Nothing;

impl StateMachine for Nothing {
    type Command = u8;
    type Output = u8;

    fn apply(&mut self, _: Position, command: u8) -> u8 {
        command
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        Some(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn check_snapshot(_: &mut dyn std::io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// Runs a script. It must either run, or be rejected with an error that names the invalid line.
pub(crate) fn script(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    // Skip scripts that wait for hours: they are slow, and this target mainly tests how scripts are read.
    let is_long = |word: &str| word.bytes().filter(u8::is_ascii_digit).count() > 3;
    if text.split_whitespace().any(is_long) || text.matches("pass").count() > 3 {
        return;
    }
    if let Err(error) = script::run("fuzz", text) {
        assert!((1..=text.lines().count()).contains(&error.line), "{error}");
        assert!(!error.what.is_empty());
    }
}
