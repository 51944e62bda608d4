//! The outboxes that a state declares by name.

use std::fmt;

use super::feed::FeedView;
use crate::model::types::ShardId;

/// An entry of [`StateMachine::OUTBOXES`](super::StateMachine::OUTBOXES). [`outbox!`](crate::outbox) creates
/// it.
pub struct NamedOutbox<S: ?Sized> {
    pub(super) name: &'static str,
    has_plain_keys: bool,
    view: fn(&S) -> FeedView<'_>,
    pub(super) acknowledge: fn(&mut S, u64),
}

impl<S: ?Sized> NamedOutbox<S> {
    /// This is public only for the macro.
    #[doc(hidden)]
    pub const fn new(
        name: &'static str,
        view: fn(&S) -> FeedView<'_>,
        acknowledge: fn(&mut S, u64),
    ) -> NamedOutbox<S> {
        NamedOutbox { name: outbox_name(name), has_plain_keys: false, view, acknowledge }
    }

    /// This is public only for the macro.
    #[doc(hidden)]
    pub const fn with_plain_keys(self) -> NamedOutbox<S> {
        NamedOutbox { has_plain_keys: true, ..self }
    }

    pub(super) fn view<'a>(&self, state: &'a S) -> FeedView<'a> {
        let view = (self.view)(state);
        if self.has_plain_keys { view } else { view.with_key_prefix(self.name) }
    }
}

impl<S: ?Sized> fmt::Debug for NamedOutbox<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NamedOutbox({})", self.name)
    }
}

/// Returns the idempotency key of an event. This is public only for `raft-service`.
pub fn event_key(prefix: Option<&str>, shard: Option<ShardId>, number: u64, origin: Option<u64>) -> String {
    let prefix = prefix.map(|name| format!("{name}-")).unwrap_or_default();
    let origin = origin.map(|origin| format!("-{origin:016x}")).unwrap_or_default();
    match shard {
        Some(shard) => format!("{prefix}{shard}-{number}{origin}"),
        None => format!("{prefix}{number}{origin}"),
    }
}

/// Panics unless a name suits headers and labels. This is public only for `raft-service`.
pub const fn outbox_name(name: &'static str) -> &'static str {
    let mut rest = name.as_bytes();
    while let [b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'-', later @ ..] = rest {
        rest = later;
    }
    assert!(rest.is_empty() && !name.is_empty(), "the name of an outbox needs ASCII letters, digits, _ or -");
    name
}

/// Names a field of the state that is an [`Outbox`](crate::Outbox), for
/// [`StateMachine::OUTBOXES`](crate::StateMachine::OUTBOXES).
///
/// The idempotency keys of its events begin with the name. If [`Node::deliver`](crate::Node::deliver) has
/// ever served the outbox, keep its keys with `outbox!("hooks" => hooks, plain_keys)`.
///
/// ```
/// use raft_actor::{NamedOutbox, Outbox, Position, StateMachine, outbox};
///
/// #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Shop {
///     mails: Outbox<String>,
///     charges: Outbox<u64>,
/// }
///
/// impl StateMachine for Shop {
///     type Command = u64;
///     type Output = bool;
///     const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("mails" => mails), outbox!("charges" => charges)];
///
///     fn apply(&mut self, at: Position, cents: u64) -> bool {
///         self.charges.push(at, cents).is_ok()
///     }
/// }
/// ```
#[macro_export]
macro_rules! outbox {
    ($name:expr => $($field:tt).+, plain_keys) => {
        $crate::outbox!($name => $($field).+).with_plain_keys()
    };
    ($name:expr => $($field:tt).+) => {
        $crate::NamedOutbox::<Self>::new(
            $name,
            |state| $crate::Outbox::view(&state.$($field).+),
            |state, number| $crate::Outbox::acknowledge(&mut state.$($field).+, number),
        )
    };
}
