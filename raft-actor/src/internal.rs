//! Items that only connect the crates of the framework. Any release can change them.

pub use crate::{error::wording::*, status::problems::*};
