//! Tests how a state machine with sessions handles each command, and compares it with a model that never
//! deletes anything.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use raft_actor::{
    error::SessionError,
    sessions::{
        ALL_ANSWER_BYTES_MAX, SessionCommand, SessionId, SessionLimits, SessionOutput, SessionTable, Sessions,
    },
    state_machine::{Position, StateMachine},
    types::{ClusterTime, LogId, LogIndex, Term},
};

use crate::support::Journal;

pub(super) type Command = SessionCommand<u64>;
pub(super) type Output = SessionOutput<u64>;

/// A state machine with sessions, the index of the last command that was applied to it, and the time of the
/// next one.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) sessions: Sessions<Journal>,
    pub(super) last: u64,
    time: ClusterTime,
}

impl Machine {
    pub(super) fn apply(&mut self, command: Command) -> Output {
        self.last += 1;
        let at = Position::new(LogId::new(Term(1), LogIndex(self.last))).with_time(self.time);
        self.sessions.apply(at, command)
    }

    pub(super) fn wait(&mut self, millis: u64) {
        self.time = self.time.after(Duration::from_millis(millis));
    }

    pub(super) fn open(&mut self, limits: SessionLimits) -> SessionId {
        match self.apply(SessionCommand::Open(limits)) {
            SessionOutput::Opened(session) => session,
            other => panic!("a session can always be opened: {other:?}"),
        }
    }

    pub(super) fn write(
        &mut self,
        session: SessionId,
        sequence: u64,
        lowest_awaited: u64,
        command: u64,
    ) -> Output {
        self.apply(SessionCommand::InSession { session, sequence, lowest_awaited, command })
    }

    pub(super) fn values(&self) -> &[u64] {
        &self.sessions.machine().values
    }
}

pub(super) fn rejected(error: SessionError) -> Output {
    SessionOutput::Refused(error)
}

#[test]
fn a_repeated_write_is_applied_once_and_gets_the_same_answer() {
    let mut machine = Machine::default();
    let session = machine.open(SessionLimits::default());
    assert_eq!(machine.write(session, 1, 1, 70), SessionOutput::Output(1));
    assert_eq!(machine.write(session, 2, 1, 71), SessionOutput::Output(2));
    assert_eq!(machine.write(session, 1, 1, 70), SessionOutput::Output(1), "the first answer is repeated");
    assert_eq!(machine.values(), [70, 71]);
}

#[test]
fn a_command_without_a_session_is_applied_each_time() {
    let mut machine = Machine::default();
    assert_eq!(machine.apply(SessionCommand::WithoutSession(5)), SessionOutput::Output(1));
    assert_eq!(machine.apply(SessionCommand::WithoutSession(5)), SessionOutput::Output(2));
}

#[test]
fn writes_of_a_session_may_arrive_in_any_order() {
    let mut machine = Machine::default();
    let session = machine.open(SessionLimits::default());
    for sequence in [3, 1, 2] {
        machine.write(session, sequence, 1, sequence);
    }
    for sequence in [1, 2, 3] {
        machine.write(session, sequence, 1, sequence);
    }
    assert_eq!(machine.values(), [3, 1, 2]);
}

#[test]
fn two_sessions_may_use_the_same_sequence() {
    let mut machine = Machine::default();
    let (one, other) = (machine.open(SessionLimits::default()), machine.open(SessionLimits::default()));
    assert_ne!(one, other);
    machine.write(one, 1, 1, 10);
    machine.write(other, 1, 1, 11);
    assert_eq!(machine.values(), [10, 11]);
}

#[test]
fn acknowledged_writes_are_forgotten_and_never_applied_again() {
    let mut machine = Machine::default();
    let session = machine.open(SessionLimits::default());
    for sequence in 1..=5 {
        machine.write(session, sequence, 1, sequence);
    }
    assert_eq!(machine.sessions.table().answers(), 5);
    machine.write(session, 6, 5, 6);
    assert_eq!(machine.sessions.table().answers(), 2, "only the answers of 5 and 6 are kept");
    assert_eq!(machine.write(session, 4, 1, 4), rejected(SessionError::Forgotten));
    assert_eq!(machine.write(session, 5, 1, 5), SessionOutput::Output(5), "the answer is kept");
    assert_eq!(machine.values(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn writes_in_an_unknown_session_are_rejected() {
    let mut machine = Machine::default();
    assert_eq!(machine.write(SessionId(7), 1, 1, 10), rejected(SessionError::SessionExpired));
    assert!(machine.values().is_empty());
}

#[test]
fn a_new_session_replaces_the_least_recently_used_one() {
    let mut machine = Machine::default();
    let limits = SessionLimits::default().with_sessions_max(2);
    let (one, other) = (machine.open(limits), machine.open(limits));
    machine.write(one, 1, 1, 10);
    let third = machine.open(limits);
    assert_eq!(machine.write(other, 1, 1, 11), rejected(SessionError::SessionExpired));
    assert_eq!(machine.write(one, 1, 1, 10), SessionOutput::Output(1));
    assert_eq!(machine.write(third, 1, 1, 12), SessionOutput::Output(2));
    assert_eq!(machine.sessions.table().len(), 2);
}

#[test]
fn unused_sessions_are_replaced_first() {
    let mut machine = Machine::default();
    let limits = SessionLimits::default().with_sessions_max(10);
    let used = machine.open(limits);
    machine.write(used, 1, 1, 10);
    let opened: Vec<SessionId> = (0..1000).map(|_| machine.open(limits)).collect();
    assert_eq!(machine.write(used, 2, 1, 11), SessionOutput::Output(2));
    assert_eq!(machine.sessions.table().len(), 10);
    assert!(machine.sessions.table().contains(opened[999]));
}

#[test]
fn a_new_session_is_rejected_while_all_others_are_in_use() {
    let mut machine = Machine::default();
    let limits = SessionLimits::default().with_sessions_max(10);
    let sessions: Vec<SessionId> = (0..10).map(|_| machine.open(limits)).collect();
    for session in &sessions {
        machine.write(*session, 1, 1, 1);
    }
    assert_eq!(machine.apply(SessionCommand::Open(limits)), rejected(SessionError::TooManySessions));
    assert!(sessions.iter().all(|session| machine.sessions.table().contains(*session)));
    for sequence in 2..20 {
        machine.write(sessions[1], sequence, sequence, 1);
    }
    let new = machine.open(limits);
    assert!(machine.sessions.table().contains(new));
    assert!(!machine.sessions.table().contains(sessions[0]), "the least recently used session was replaced");
}

#[test]
fn clients_that_open_a_session_for_a_single_write_are_never_rejected() {
    let mut machine = Machine::default();
    let limits = SessionLimits::default().with_sessions_max(10);
    for _ in 0..100 {
        let session = machine.open(limits);
        machine.write(session, 1, 1, 1);
    }
}

#[test]
fn a_retry_learns_that_a_write_with_a_large_answer_was_applied() {
    let mut machine = Machine::default();
    let session = machine.open(SessionLimits::default().with_answer_bytes_max(1));
    for value in 1..200 {
        machine.apply(SessionCommand::WithoutSession(value));
    }
    // From 128 on, an encoded answer takes two bytes.
    assert_eq!(machine.write(session, 1, 1, 70), SessionOutput::Output(200));
    assert_eq!(machine.write(session, 1, 1, 70), rejected(SessionError::AnswerGone));
    assert_eq!(machine.values().len(), 200, "the write was applied once");
    assert_eq!(machine.write(session, 2, 1, 71), SessionOutput::Output(201), "the session still works");
}

/// Returns as many bytes as the command requests.
#[derive(Default)]
struct LargeAnswers;

impl StateMachine for LargeAnswers {
    type Command = u32;
    type Output = Bytes;

    fn apply(&mut self, _: Position, bytes: u32) -> Bytes {
        vec![7; bytes as usize].into()
    }
}

#[test]
fn the_total_size_of_all_answers_is_limited() {
    let mut sessions = Sessions::new(LargeAnswers);
    let mut last = 0;
    let mut apply = |command| {
        last += 1;
        sessions.apply(Position::new(LogId::new(Term(1), LogIndex(last))), command)
    };
    let bytes = 1 << 20;
    let count = 2 * (ALL_ANSWER_BYTES_MAX >> 20);
    let opened = (0..count).map(|_| match apply(SessionCommand::Open(SessionLimits::default())) {
        SessionOutput::Opened(session) => session,
        other => panic!("a session can always be opened: {other:?}"),
    });
    let opened: Vec<SessionId> = opened.collect();
    let write =
        |session, command| SessionCommand::InSession { session, sequence: 1, lowest_awaited: 1, command };
    // The length of each answer takes another three bytes.
    opened.iter().for_each(|session| drop(apply(write(*session, bytes - 3))));
    let again = |session| SessionCommand::InSession { session, sequence: 1, lowest_awaited: 1, command: 0 };
    let first = apply(again(opened[0]));
    assert_eq!(
        first,
        SessionOutput::Refused(SessionError::Forgotten),
        "the least recently used session was replaced"
    );
    let newest = apply(again(opened[opened.len() - 1]));
    assert!(matches!(newest, SessionOutput::Output(answer) if answer.len() as u32 == bytes - 3));
    let mut written = Vec::new();
    sessions.table().write_to(&mut written).expect("the table can be written");
    assert!(written.len() as u64 <= ALL_ANSWER_BYTES_MAX, "{} bytes", written.len());
    assert_eq!(
        &SessionTable::read_from(&mut written.as_slice()).expect("the table can be read"),
        sessions.table()
    );
}

#[test]
fn a_limit_of_zero_sessions_keeps_the_newest_one() {
    let mut machine = Machine::default();
    let limits = SessionLimits::default().with_sessions_max(0);
    let (one, other) = (machine.open(limits), machine.open(limits));
    assert!(!machine.sessions.table().contains(one) && machine.sessions.table().contains(other));
}

#[test]
fn a_session_expires_if_it_is_not_used_for_too_long() {
    let mut machine = Machine::default();
    let limits = SessionLimits::default().with_idle_max(Duration::from_millis(10));
    let (one, other) = (machine.open(limits), machine.open(limits));
    let patient = machine.open(limits.with_idle_max(Duration::from_millis(19)));
    machine.wait(9);
    assert_eq!(machine.write(one, 1, 1, 10), SessionOutput::Output(1));
    machine.wait(10);
    assert_eq!(machine.write(other, 1, 1, 11), rejected(SessionError::SessionExpired));
    assert_eq!(machine.write(patient, 1, 1, 12), SessionOutput::Output(2));
    assert_eq!(machine.write(one, 1, 1, 10), SessionOutput::Output(1), "the session was used 10 ms ago");
    assert_eq!(machine.sessions.table().len(), 2);
}

#[test]
fn a_write_too_far_ahead_is_rejected_until_earlier_answers_are_acknowledged() {
    let mut machine = Machine::default();
    let session = machine.open(SessionLimits::default().with_answers_max(3));
    for sequence in 1..=3 {
        machine.write(session, sequence, 1, sequence);
    }
    assert_eq!(machine.write(session, 4, 1, 4), rejected(SessionError::TooFarAhead));
    assert_eq!(machine.write(session, 4, 2, 4), SessionOutput::Output(4));
    assert_eq!(machine.sessions.table().answers(), 3);
}

#[test]
fn a_full_session_accepts_only_its_lowest_write() {
    let mut machine = Machine::default();
    let session = machine.open(SessionLimits::default().with_answer_bytes_max(2));
    machine.write(session, 2, 1, 2);
    machine.write(session, 3, 1, 3);
    assert_eq!(machine.write(session, 4, 1, 4), rejected(SessionError::TooFarAhead));
    assert_eq!(machine.write(session, 1, 1, 1), SessionOutput::Output(3), "the session continues");
    assert_eq!(machine.write(session, 4, 4, 4), SessionOutput::Output(4));
}

#[test]
fn sessions_add_one_byte_to_a_command_without_a_session() {
    let plain = postcard::to_vec(&300_u64).expect("the command can be encoded");
    let wrapped =
        postcard::to_vec(&SessionCommand::WithoutSession(300_u64)).expect("the command can be encoded");
    assert_eq!(wrapped.len(), plain.len() + 1);
}

#[test]
fn the_table_can_be_written_and_read_back() {
    let mut machine = Machine::default();
    let session = machine.open(SessionLimits::default());
    machine.write(session, 1, 1, 10);
    let mut written = Vec::new();
    machine.sessions.table().write_to(&mut written).expect("the table can be written");
    written.extend(b"what follows");
    let mut rest = written.as_slice();
    let read = SessionTable::read_from(&mut rest).expect("the table can be read");
    assert_eq!((&read, rest), (machine.sessions.table(), b"what follows".as_slice()));
}

#[test]
fn an_incomplete_or_damaged_table_is_rejected() {
    let mut machine = Machine::default();
    let session = machine.open(SessionLimits::default());
    machine.write(session, 1, 1, 10);
    let mut written = Vec::new();
    machine.sessions.table().write_to(&mut written).expect("the table can be written");
    for length in 0..written.len() {
        assert!(
            SessionTable::read_from(&mut &written[..length]).is_err(),
            "a table that is cut off at {length} is rejected"
        );
    }
    let endless = [u64::MAX.to_le_bytes().as_slice(), &[1; 40]].concat();
    assert!(SessionTable::read_from(&mut endless.as_slice()).is_err());
    let nonsense = [10_u64.to_le_bytes().as_slice(), &[255; 10]].concat();
    assert!(SessionTable::read_from(&mut nonsense.as_slice()).is_err());
}

/// A model of sessions that ignores memory use: it keeps every applied write in a list.
#[derive(Default)]
struct ListModel {
    open: Vec<OpenSession>,
    lowest: Vec<(u64, u64)>,
    /// The session, sequence number and answer of each applied write.
    applied: Vec<(u64, u64, u64)>,
    values: Vec<u64>,
}

struct OpenSession {
    id: u64,
    limits: SessionLimits,
    last_use: u64,
    used_at: ClusterTime,
}

impl OpenSession {
    /// Sessions end in this order if there are too many.
    fn expiry(&self) -> (ClusterTime, u64) {
        (self.used_at.after(self.limits.idle_max), self.last_use)
    }
}

impl ListModel {
    fn lowest(&self, session: u64) -> u64 {
        self.lowest.iter().filter(|(of, _)| *of == session).map(|(_, lowest)| *lowest).max().unwrap_or(0)
    }

    fn open(&mut self, index: u64, now: ClusterTime, limits: SessionLimits) -> Output {
        let sessions_max = limits.sessions_max.max(1);
        while self.open.len() as u64 >= sessions_max {
            let expiry = |session: &&OpenSession| session.expiry();
            let unused = self.open.iter().filter(|session| session.id == session.last_use).min_by_key(expiry);
            let first = self.open.iter().min_by_key(expiry).expect("there are sessions");
            if unused.is_none() && index - first.last_use < 2 * (sessions_max - 1) {
                return rejected(SessionError::TooManySessions);
            }
            let ended = unused.unwrap_or(first).id;
            self.open.retain(|session| session.id != ended);
        }
        self.open.push(OpenSession { id: index, limits, last_use: index, used_at: now });
        SessionOutput::Opened(SessionId(index))
    }

    fn apply(&mut self, index: u64, now: ClusterTime, command: &Command) -> Output {
        if !matches!(command, SessionCommand::WithoutSession(_)) {
            self.open.retain(|session| now.since(session.used_at) <= session.limits.idle_max);
        }
        match command {
            SessionCommand::WithoutSession(value) => {
                self.values.push(*value);
                SessionOutput::Output(self.values.len() as u64)
            }
            SessionCommand::Open(limits) => self.open(index, now, *limits),
            SessionCommand::OpenNamed { .. } | SessionCommand::BuiltIn(_) => panic!("the model lacks this"),
            SessionCommand::InSession { session, sequence, lowest_awaited, command } => {
                let Some(open) = self.open.iter_mut().find(|open| open.id == session.0) else {
                    return rejected(SessionError::SessionExpired);
                };
                (open.last_use, open.used_at) = (index, now);
                let limits = open.limits;
                self.lowest.push((session.0, *lowest_awaited));
                let lowest = self.lowest(session.0);
                if *sequence < lowest {
                    return rejected(SessionError::Forgotten);
                }
                let of = |(id, number, _): &&(u64, u64, u64)| *id == session.0 && *number == *sequence;
                if let Some((_, _, answer)) = self.applied.iter().find(of) {
                    return SessionOutput::Output(*answer);
                }
                let in_flight = |(id, number, _): &&(u64, u64, u64)| *id == session.0 && *number >= lowest;
                let in_flight = self.applied.iter().filter(in_flight).count() as u64;
                if *sequence > lowest && in_flight >= limits.answers_max {
                    return rejected(SessionError::TooFarAhead);
                }
                self.values.push(*command);
                let answer = self.values.len() as u64;
                self.applied.push((session.0, *sequence, answer));
                SessionOutput::Output(answer)
            }
        }
    }
}

fn limits() -> impl Strategy<Value = SessionLimits> {
    (1_u64..5, 1_u64..6, 10_u64..50).prop_map(|(sessions_max, answers_max, idle_max)| {
        let limits = SessionLimits::default().with_idle_max(Duration::from_millis(idle_max));
        limits.with_sessions_max(sessions_max).with_answers_max(answers_max)
    })
}

/// A command of clients without names. A session's ID is the index of the entry that opened it, so small
/// random IDs often match a session.
fn unnamed_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        1 => any::<u64>().prop_map(SessionCommand::WithoutSession),
        2 => limits().prop_map(SessionCommand::Open),
        12 => (1_u64..25, 1_u64..9, 0_u64..4, any::<u64>()).prop_map(|(session, sequence, behind, command)| {
            let lowest_awaited = sequence.saturating_sub(behind);
            SessionCommand::InSession { session: SessionId(session), sequence, lowest_awaited, command }
        }),
    ]
}

/// A command of any client.
pub(super) fn command() -> impl Strategy<Value = Command> {
    let open = (0_u64..3, any::<u64>(), limits()).prop_map(|(name, client, limits)| {
        SessionCommand::OpenNamed { name: name.to_string(), client, limits }
    });
    prop_oneof![7 => unnamed_command(), 1 => open]
}

proptest! {
    #[test]
    fn sessions_behave_like_a_list_of_all_applied_writes(
        commands in proptest::collection::vec((0_u64..6, unnamed_command()), 0..120)
    ) {
        let mut machine = Machine::default();
        let mut model = ListModel::default();
        for (pause, command) in commands {
            machine.wait(pause);
            let expected = model.apply(machine.last + 1, machine.time, &command);
            prop_assert_eq!(machine.apply(command.clone()), expected, "{:?}", command);
        }
        prop_assert_eq!(machine.values(), &model.values);
        prop_assert_eq!(machine.sessions.table().len(), model.open.len());
    }
}
