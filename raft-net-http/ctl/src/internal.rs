//! Items that are public only for our examples and tests. Any release can change them.

pub use crate::{
    table::table,
    terminal::{Printable, wants_json},
};

pub mod dev {
    pub use crate::dev::{Plan, command, run};
}
