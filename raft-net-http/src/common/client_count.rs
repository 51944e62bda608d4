//! What a server reports about its client connections.

use std::fmt::Debug;

pub(crate) trait ClientCount: Debug + Send + Sync {
    /// Returns the number of connections, and the most that the application's callers can have.
    fn count(&self) -> (u64, u64);

    /// Returns a message if the server refuses clients, or has just done so.
    fn notice(&self) -> Option<String>;
}
