//! What the macros of this crate and the example need. Any release can change it.

pub use crate::{parts::HttpHost, witness::start_witness};

/// What `apply` returns: the outputs `O` themselves, or a `Result` of them.
pub trait Applied<O> {
    /// The same for the output of one command.
    type Of<T>;

    /// Puts that output into its variant.
    fn wrap<T>(variant: fn(T) -> O, own: Self::Of<T>) -> Self;
}

impl<O> Applied<O> for O {
    type Of<T> = T;

    fn wrap<T>(variant: fn(T) -> O, own: T) -> O {
        variant(own)
    }
}

impl<O, E> Applied<O> for Result<O, E> {
    type Of<T> = Result<T, E>;

    fn wrap<T>(variant: fn(T) -> O, own: Result<T, E>) -> Result<O, E> {
        own.map(variant)
    }
}

/// Lets `commands!` ask an output of any type whether it is an `Err`. The inherent method comes first.
pub struct OwnOutput<'a, T>(pub &'a T);

impl<T, E> OwnOutput<'_, Result<T, E>> {
    /// See [`Result::is_err`].
    pub fn is_err(&self) -> bool {
        self.0.is_err()
    }
}

/// The method for all other types.
pub trait NoResult {
    /// Returns `false`.
    fn is_err(&self) -> bool {
        false
    }
}

impl<T> NoResult for OwnOutput<'_, T> {}
