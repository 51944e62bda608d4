//! Limits what the bytes of a request become. The same rules cover every format.
//!
//! Only requests are limited. An entry in a log must decode whatever the limits are.

mod metered;

use std::{cell::Cell, rc::Rc};

use actix_web::HttpRequest;
use raft_actor_protocol::{ApiError, error::ErrorKind};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use self::metered::Metered;
use super::{
    Failure,
    uploads::{GROWTH_MAX, Upload},
};
use crate::server::guard::BodyBytesMax;

/// A small `body_bytes_max` does not lower the budget below this.
const BYTES_MIN: usize = 64 << 20;

/// Deeper values could overflow the stack of a thread.
const DEPTH_MAX: usize = 256;

/// The memory that a request has left. The items of a batch share it.
#[derive(Clone)]
pub(super) struct Budget {
    left: Rc<Cell<usize>>,
    follows_setting: bool,
    upload: Option<Upload>,
}

impl Budget {
    pub(super) fn of(request: &HttpRequest, body_bytes: usize) -> Budget {
        Budget::new(request.app_data().copied(), body_bytes, None)
    }

    /// Also waits until the node has memory for the request.
    pub(super) async fn reserved_for(request: &HttpRequest, body_bytes: usize) -> Result<Budget, ApiError> {
        let upload = Upload::is_needed(body_bytes).then(|| Upload::of(request)).flatten();
        if let Some(upload) = &upload {
            // The box keeps the future of a small request small.
            Box::pin(upload.reserve(body_bytes)).await?;
        }
        Ok(Budget::new(request.app_data().copied(), body_bytes, upload))
    }

    pub(super) fn new(setting: Option<BodyBytesMax>, body_bytes: usize, upload: Option<Upload>) -> Budget {
        // An application can give a route a higher limit for bodies, which only the body reveals.
        let largest_body = setting.unwrap_or(BodyBytesMax::DEFAULT).0.max(body_bytes);
        let bytes = largest_body.saturating_mul(GROWTH_MAX).max(BYTES_MIN);
        Budget { left: Rc::new(Cell::new(bytes)), follows_setting: setting.is_some(), upload }
    }

    /// Runs `decode`, which decodes a [`Limited`] value once or several times.
    pub(super) fn spend_on<T>(
        &self,
        body_bytes: usize,
        decode: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.begin();
        let decoded = decode();
        self.end(body_bytes).and(decoded)
    }

    fn begin(&self) {
        METER.with(|meter| {
            meter.limit.set(self.left.get());
            meter.spent.set(0);
            meter.spent_max.set(0);
            meter.excess.set(None);
            meter.accepts_whole_floats.set(false);
        });
    }

    fn end(&self, body_bytes: usize) -> Result<(), Failure> {
        let (left, (spent, excess)) = (
            self.left.get(),
            METER.with(|meter| (meter.spent.get().max(meter.spent_max.get()), meter.excess.get())),
        );
        // A refused item leaves half to the others. So it does not fail them, and the work stays limited.
        self.left.set(left - spent.min(if excess.is_some() { left / 2 } else { left }));
        self.upload.iter().for_each(|upload| upload.settle(body_bytes, left - self.left.get()));
        let remedy = if self.follows_setting { ", or raise `body_bytes_max` on every node" } else { "" };
        let error = match excess {
            None => return Ok(()),
            Some(Excess::Depth) => ApiError::new(
                ErrorKind::Invalid,
                format!("cannot read the request: the value is nested more than {DEPTH_MAX} levels deep"),
            ),
            Some(Excess::Memory) => ApiError::new(
                ErrorKind::TooLarge,
                format!("the values of the request need more than {left} bytes of memory; split it{remedy}"),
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
    /// The size of the current item. Its collection or its struct has paid for it.
    item_bytes: Cell<usize>,
    /// By [`Level`].
    depths: [Cell<usize>; 2],
    /// postcard drops the text of an error, and a type can ignore one.
    excess: Cell<Option<Excess>>,
    accepts_whole_floats: Cell<bool>,
}

thread_local! {
    /// `Deserialize` has no parameter for this.
    static METER: Meter = const {
        Meter {
            limit: Cell::new(0),
            spent: Cell::new(0),
            spent_max: Cell::new(0),
            item_bytes: Cell::new(0),
            depths: [const { Cell::new(0) }; 2],
            excess: Cell::new(None),
            accepts_whole_floats: Cell::new(false),
        }
    };
}

/// Lets an integer be spelled `2.0`, for the rest of [`Budget::spend_on`].
pub(super) fn accept_whole_floats() {
    METER.with(|meter| meter.accepts_whole_floats.set(true));
}

/// The checks of a request decode it several times, and keep one result.
fn restart() {
    METER.with(|meter| {
        meter.spent_max.update(|most| most.max(meter.spent.take()));
        meter.item_bytes.set(0);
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
