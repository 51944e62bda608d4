//! Limits what the bytes of a request become. The same rules cover every format.
//!
//! Only requests are limited. An entry in a log must decode whatever the limits are.

mod metered;

use std::{cell::Cell, rc::Rc};

use raft_actor_protocol::{ApiError, error::ErrorKind};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use self::metered::Metered;
use super::Failure;

/// The memory that the values of a request may need.
const BYTES_MAX: usize = 64 << 20;

/// A larger `body_bytes_max` raises the limit to this multiple of the body.
const GROWTH_MAX: usize = 32;

/// Deeper values could overflow the stack of a thread.
const DEPTH_MAX: usize = 256;

/// The memory that a request has left. The items of a batch share it.
#[derive(Clone)]
pub(super) struct Budget(Rc<Cell<usize>>);

impl Budget {
    pub(super) fn for_body(bytes: usize) -> Budget {
        Budget(Rc::new(Cell::new(BYTES_MAX.max(bytes.saturating_mul(GROWTH_MAX)))))
    }

    /// Runs `decode`, which decodes a [`Limited`] value once or several times.
    pub(super) fn spend_on<T>(&self, decode: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
        self.begin();
        let decoded = decode();
        self.end().and(decoded)
    }

    fn begin(&self) {
        METER.with(|meter| {
            meter.limit.set(self.0.get());
            meter.spent.set(0);
            meter.spent_max.set(0);
            meter.excess.set(None);
        });
    }

    fn end(&self) -> Result<(), Failure> {
        let (left, (spent, excess)) = (
            self.0.get(),
            METER.with(|meter| (meter.spent.get().max(meter.spent_max.get()), meter.excess.get())),
        );
        // A refused item leaves half to the others. So it does not fail them, and the work stays limited.
        self.0.set(left - spent.min(if excess.is_some() { left / 2 } else { left }));
        let error = match excess {
            None => return Ok(()),
            Some(Excess::Depth) => ApiError::new(
                ErrorKind::Invalid,
                format!("cannot read the request: the value is nested more than {DEPTH_MAX} levels deep"),
            ),
            Some(Excess::Memory) => ApiError::new(
                ErrorKind::TooLarge,
                format!("the values of the request need more than {left} bytes of memory; split it"),
            ),
        };
        Err(error.into())
    }
}

/// A value that is encoded like `T`, and is decoded within the budget of [`Budget::spend_on`].
pub(super) struct Limited<T>(pub(super) T);

impl<T: Serialize> Serialize for Limited<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Limited<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Limited<T>, D::Error> {
        restart();
        T::deserialize(Metered(deserializer)).map(Limited)
    }
}

#[derive(Clone, Copy)]
enum Excess {
    Depth,
    Memory,
}

/// A step into a value.
#[derive(Clone, Copy)]
enum Level {
    /// A field, an element, or the content of a variant.
    Item,
    /// The content of a `Some` or a newtype. It takes no input, so a type can recurse there without end.
    Wrapper,
}

struct Meter {
    limit: Cell<usize>,
    spent: Cell<usize>,
    /// The most that an earlier pass has spent.
    spent_max: Cell<usize>,
    /// By [`Level`].
    depths: [Cell<usize>; 2],
    /// postcard drops the text of an error, and a type can ignore one.
    excess: Cell<Option<Excess>>,
}

thread_local! {
    /// `Deserialize` has no parameter for this.
    static METER: Meter = const {
        Meter {
            limit: Cell::new(0),
            spent: Cell::new(0),
            spent_max: Cell::new(0),
            depths: [const { Cell::new(0) }; 2],
            excess: Cell::new(None),
        }
    };
}

/// The checks of a request decode it several times, and keep one result.
fn restart() {
    METER.with(|meter| {
        meter.spent_max.update(|most| most.max(meter.spent.take()));
        meter.depths.iter().for_each(|depth| depth.set(0));
    });
}

/// Counts memory. Returns whether the request is still within its limits.
fn spend(bytes: usize) -> bool {
    METER.with(|meter| {
        meter.spent.set(meter.spent.get().saturating_add(bytes));
        if meter.spent.get() > meter.limit.get() {
            meter.excess.set(Some(Excess::Memory));
        }
        meter.excess.get().is_none()
    })
}

/// Does the same as [`spend`] for a step into a value. Call [`leave`] afterwards.
fn enter(level: Level, bytes: usize) -> bool {
    METER.with(|meter| {
        let depth = &meter.depths[level as usize];
        depth.set(depth.get() + 1);
        // Each item can have an `Option` and a newtype around it.
        if depth.get() > DEPTH_MAX * (1 + level as usize) {
            meter.excess.set(Some(Excess::Depth));
        }
    });
    spend(bytes)
}

fn leave(level: Level) {
    METER.with(|meter| meter.depths[level as usize].update(|depth| depth.saturating_sub(1)));
}

fn exceeded<E: Error>() -> E {
    E::custom("the request exceeds its budget")
}
