//! What the macros of this crate need. Any release can change it.

pub use crate::call::Applied;
