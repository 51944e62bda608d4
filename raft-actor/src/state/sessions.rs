//! Sessions, which apply each write exactly once (thesis §6.3).
//!
//! If a client does not know the outcome of a write, it has to send the write again. Then the log may contain
//! this write twice, so the state machine itself must recognize repeated writes. For this, [`Sessions`] wraps
//! your state machine. The client opens a session and numbers its writes. `Sessions` applies each write once,
//! and stores its output. If a write with the same number arrives again, `Sessions` only returns the stored
//! output.
//!
//! The sessions are part of the replicated state. So they are the same on every node, and survive elections
//! and restarts.
//!
//! # What the cluster deletes, and when
//!
//! * An output, as soon as the client no longer needs it. Each write contains the lowest sequence number
//!   whose output the client still waits for. If the number of a write is too far above this lowest number,
//!   the write is rejected. This limits the memory of a session.
//! * An output that is larger than [`SessionLimits::answer_bytes_max`]. If the client repeats such a write,
//!   the reply is [`SessionError::AnswerGone`]: the write was applied, but its output is gone.
//! * The outputs that a command [erases](StateMachine::erased_outputs).
//! * The outputs of idle sessions, if all sessions together keep more than [`ALL_ANSWER_BYTES_MAX`].
//! * A session that was not used for [`SessionLimits::idle_max`]. The cluster measures this with
//!   [`Position::time`], so every node ends the same sessions.
//! * A session, if a new session would exceed [`SessionLimits::sessions_max`]. The cluster first ends
//!   sessions that were never used. If there are none, it ends the session that would expire first. If even
//!   this session was used within the last `2 * sessions_max` log entries or so, the new session is rejected
//!   instead. The cluster never ends a named session in this way. So that new sessions don't evict each
//!   other, a node lets the sessions of [`Client`](crate::client::Client)s and of the HTTP API exceed the
//!   limit by up to an eighth, and evicts idle ones in batches.
//!
//! With [`Encoding::MessagePack`], the size of an output can differ between builds, so it never decides
//! whether a write is applied. If the outputs exceed a limit, the node drops the oldest ones, and a repeated
//! write gets [`SessionError::AnswerGone`].
//!
//! Once a session has ended, its writes are rejected and never applied: the cluster no longer knows which of
//! these writes it had already applied.
//!
//! The limits are part of the command that opens a session. So all nodes use the same limits, even if their
//! settings differ.
//!
//! # Named sessions
//!
//! Some clients must continue after a restart. For example, a producer reads rows from a table, writes each
//! of them to the cluster, and then deletes the row. After a crash, it does not know which of the remaining
//! rows the cluster has already received. So it opens a session with a name
//! ([`Client::open_named`](crate::client::Client::open_named)), uses the ids of the rows as sequence numbers,
//! and after a crash repeats all rows that are left.
//!
//! * **Repeated writes.** The session keeps outputs even if the client has received them. It remembers the
//!   [`answers_max`](SessionLimits::answers_max) writes with the highest numbers. If the client repeats one
//!   of them, it receives the same output again. If the outputs need too much memory, the session deletes
//!   those with the lowest numbers. It still knows that these writes were applied, and replies
//!   [`SessionError::AnswerGone`].
//! * **Late writes.** Numbers can have gaps, and need not arrive in order. But once `answers_max` writes with
//!   higher numbers were applied, the session can reject a write with [`SessionError::Forgotten`]. So the
//!   client must delete a row before it has written that many later ones.
//! * **Two clients with the same name.** When a client opens the session, the session gets a new id. The
//!   writes of the previous client contain the old id, so they are rejected. So no write is applied twice.
//! * **Expiry.** If the session was not used for [`idle_max`](SessionLimits::idle_max), it ends, and the
//!   cluster forgets its writes. The next client with this name begins a new session.

pub use crate::state::exactly_once::{
    Sessions,
    command::{BuiltInCommand, SessionCommand, SessionId, SessionLimits, SessionOutput},
    session_table::{ALL_ANSWER_BYTES_MAX, SessionTable},
};
#[cfg(doc)]
use crate::{Encoding, Position, StateMachine, model::error::SessionError};
